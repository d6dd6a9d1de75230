package conversion

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// addStandby returns a host with a streaming standby of h. The directory space of h has a counterpart there.
func (h *host) addStandby(name string) *host {
	h.t.Helper()
	root, plan, inner := filepath.Join(h.root, name), *h.Plan, *h.Host
	plan.Old.Data, plan.New.Data, inner.Plan = root+"/data", root+"/new", &plan
	s := &host{t: h.t, root: root, Host: &inner}
	h.t.Cleanup(func() {
		for _, data := range []string{s.Old.Data, s.New.Data} {
			must(h.t, h.Stop(context.Background(), data))
		}
	})
	h.run(h.Old.Bin+"/pg_basebackup", "-D", s.Old.Data, "-RN", "-c", "fast", "-T", h.root+"/space="+root+"/space")
	s.run("sh", "-c", `echo "unix_socket_directories = '$PWD'" >>data/postgresql.conf`)
	s.start(s.Old)
	return s
}

// await waits until a query returns true.
func (h *host) await(query string) {
	h.t.Helper()
	await.Until(h.t, query, func(context.Context) error { return await.Equal(h.sql("postgres", query), "t") })
}

func (h *host) awaitReplay(primary *host) {
	h.t.Helper()
	h.await(fmt.Sprintf("SELECT pg_last_wal_replay_lsn() >= '%s'", primary.sql("postgres", "SELECT pg_current_wal_flush_lsn()")))
}

// shutDown stops a standby once it has replayed all WAL that it has received.
func (h *host) shutDown(mode string) {
	h.t.Helper()
	h.await("SELECT pg_is_wal_replay_paused() OR pg_last_wal_replay_lsn() >= pg_last_wal_receive_lsn()")
	h.run(h.Old.Bin+"/pg_ctl", "stop", "-m", mode, "-D", h.Old.Data)
}

// upgradeForStandby converts the stopped primary and starts it. It returns the bundle and the new system identifier.
func (h *host) upgradeForStandby() ([]byte, uint64) {
	h.t.Helper()
	h.StandbySlot = "standby"
	must(h.t, h.Link(h.t.Context()))
	id, _, err := h.Verify(h.t.Context())
	must(h.t, err)
	must(h.t, h.Install())
	h.start(h.New)
	bundle, err := os.ReadFile(filepath.Join(h.New.Data, pgupgrade.Bundle))
	must(h.t, err)
	return bundle, id
}

// unpack builds the new data directory of a standby, and replaces that of an earlier call.
func (h *host) unpack(bundle []byte, id uint64, outside map[string]string) (checkpoint string, err error) {
	h.run("rm", "-rf", "new", "new-space", "new-wal")
	return h.Unpack(h.t.Context(), bytes.NewReader(bundle), id, pgupgrade.Destination{Data: h.New.Data, Outside: outside})
}

// stock has each kind of file that pg_upgrade links or creates. The two VACUUM FULL change file numbers.
const stock = `CREATE TABLE items (n int PRIMARY KEY, v text); INSERT INTO items SELECT n, n FROM generate_series(1, 10000) n; VACUUM FULL items;
	CREATE TABLE far (n serial PRIMARY KEY USING INDEX TABLESPACE space, v text) TABLESPACE space;
	INSERT INTO far (v) SELECT string_agg(md5(n::text), '') FROM generate_series(1, 1000) n;
	CREATE UNLOGGED TABLE carts (n serial PRIMARY KEY, v text); INSERT INTO carts (v) VALUES ('one');
	CREATE TABLE wide (n int PRIMARY KEY, v text) WITH (fillfactor = 10); CREATE TABLE empty (n int);
	SELECT lo_from_bytea(4711, 'large'); VACUUM FULL pg_largeobject; VACUUM`

// changeStock updates and reads rows. Without the read, the first WAL of the new version would repair a standby's pages.
const changeStock = `UPDATE items SET v = v || '+' WHERE n <= 1000; UPDATE wide SET v = v || '+' WHERE n % 1000 = 0; INSERT INTO far (v) VALUES ('more');
	SELECT lo_put(4711, length(lo_get(4711)), '+'); SELECT count(*) FROM items, far; SELECT count(*) FROM wide`

// stockRows returns digests of the rows, first through the tables and then through the indexes.
func (h *host) stockRows() string {
	h.t.Helper()
	const rows = `SELECT count(*), sum(hashtext(n || v)) FROM items WHERE n > 0; SELECT count(*), sum(hashtext(n || v)) FROM far WHERE n > 0;
		SELECT count(*), sum(hashtext(n || v)) FROM wide WHERE n > 0; SELECT lo_get(4711); SELECT count(*) FROM empty;`
	return h.sql("stock", "SET enable_indexscan = off; SET enable_bitmapscan = off; "+rows+"RESET enable_indexscan; SET enable_seqscan = off; "+rows)
}

// TestLinkStandby links a standby after the new primary has taken writes and checkpoints, promotes it, and rewinds the primary.
func TestLinkStandby(t *testing.T) {
	for _, c := range []struct {
		from, to, wideRows int // Each row of wide fills a page, so 135,000 need a second segment.
		initdb             []string
	}{{13, 17, 1, nil}, {15, 18, 135_000, []string{"--data-checksums", "--allow-group-access"}}, {17, 18, 1, nil}, {18, 19, 1, nil}} {
		t.Run(fmt.Sprint(c.from, " to ", c.to), func(t *testing.T) {
			h := newHost(t, c.to, c.initdb...)
			if c.from != 15 {
				h.replaceOld(c.from, map[int]string{13: "13", 17: "17.10", 18: "18"}[c.from])
			}
			if c.from >= 17 { // pg_upgrade carries the slot over, but the standby must not get it.
				h.run("sh", "-c", "echo wal_level = logical >>data/postgresql.conf; "+h.Old.Bin+"/pg_ctl restart -D data -l server.log")
			}
			h.sql("postgres", "CREATE TABLESPACE space LOCATION '"+h.root+"/space'; CREATE DATABASE stock; CREATE DATABASE far TABLESPACE space")
			s := h.addStandby("standby")
			h.sql("far", "CREATE TABLE t AS SELECT 'far' v")
			h.sql("stock", fmt.Sprintf("%s; INSERT INTO wide SELECT n, repeat('x', 500) FROM generate_series(1, %d) n; %s", stock, c.wideRows, changeStock))
			must(t, h.Create(t.Context(), pgupgrade.Circumstances{}))
			if c.from >= 17 { // Create refuses a slot without a consumer.
				h.sql("stock", "SELECT pg_create_logical_replication_slot('feed', 'pgoutput')")
			}
			outside := map[string]string{"pg_wal": s.root + "/new-wal", "pg_tblspc/" + h.run("ls", "data/pg_tblspc"): s.root + "/new-space"}
			h.run(h.Old.Bin+"/pg_ctl", "stop", "-D", h.Old.Data)
			s.shutDown("fast")
			bundle, id := h.upgradeForStandby()
			if len(bundle) > 20<<20 {
				t.Errorf("the bundle has %d bytes, want only the catalogs", len(bundle))
			}
			h.sql("stock", "INSERT INTO far (v) VALUES ('new'); SELECT pg_switch_wal(); CHECKPOINT; SELECT pg_switch_wal(); CHECKPOINT")

			_, err := s.unpack(bundle, id, nil)
			h.contains("the error without the tablespace", err, "has been dropped")
			checkpoint, err := s.unpack(bundle, id, outside)
			must(t, err)
			h.await("SELECT restart_lsn <= '" + checkpoint + "' FROM pg_replication_slots WHERE slot_name = 'standby'")
			must(t, pgupgrade.Disable(s.Old.Data))
			must(t, pgupgrade.Disable(s.Old.Data))
			_, err = s.Unpack(t.Context(), bytes.NewReader(bundle), id, pgupgrade.Destination{Data: s.root + "/again"})
			h.contains("the error of a second attempt", err, "pg_control cannot be read")
			if c.wideRows > 1 {
				h.equal("the links of the second segment", s.run("sh", "-c", "stat -c %h new/base/*/*.1"), "2")
				h.equal("the modes", s.run("stat", "-c", "%a", "new/global", "new/PG_VERSION", "new-space"), "750\n640\n750")
			}
			s.run("sh", "-c", "cp data/*.conf data/standby.signal new; echo primary_slot_name = standby >>new/postgresql.conf; rm -r data space")
			s.start(s.New)
			s.awaitReplay(h)
			h.equal("the standby's rows", s.stockRows(), h.stockRows())
			h.sql("stock", "SELECT pg_create_physical_replication_slot('own', true)") // as the agent does, for a rewind
			h.sql("stock", changeStock+"; SET synchronous_commit = on; DELETE FROM items WHERE n > 9000; VACUUM")
			s.awaitReplay(h)
			s.sql("postgres", "SELECT pg_promote()")
			h.equal("the promoted standby's rows", s.stockRows(), h.stockRows())
			h.equal("the other data", s.sql("stock", `INSERT INTO carts (v) VALUES ('two'); SELECT v FROM carts; SELECT count(*) FROM pg_replication_slots;
				SELECT nextval('far_n_seq') > max(n) FROM far`)+s.sql("far", "TABLE t"), "two\n0\ntfar")
			s.run(s.New.Bin+"/pg_amcheck", "--install-missing", "--heapallindexed", "stock")
			if c.wideRows > 1 { // pg_rewind needs the checksums.
				h.sql("stock", changeStock)
				h.run(h.New.Bin+"/pg_ctl", "stop", "-D", h.New.Data)
				h.run(h.New.Bin+"/pg_rewind", "-NR", "-D", h.New.Data, "--source-server=dbname=postgres host="+s.root)
				h.run("sh", "-c", `echo "unix_socket_directories = '$PWD'" >>new/postgresql.conf; echo "primary_slot_name = ''" >>new/postgresql.conf`)
				h.start(h.New)
				h.awaitReplay(s)
				h.equal("the rewound primary's rows", h.stockRows(), s.stockRows())
			}
		})
	}
}

// TestLinkRefused checks each reason for which a standby's files may differ from the primary's.
func TestLinkRefused(t *testing.T) {
	h := newHost(t, 18)
	h.sql("postgres", "CREATE DATABASE stock")
	h.sql("stock", strings.NewReplacer(" USING INDEX TABLESPACE space", "", " TABLESPACE space", "").Replace(stock))
	good, lagging, killed, earlier := h.addStandby("good"), h.addStandby("lagging"), h.addStandby("killed"), h.addStandby("earlier")
	items := h.sql("stock", "SELECT pg_relation_filepath('items')")

	// The first attempt has too little time for the bundle, and is rolled back.
	h.stop()
	earlier.shutDown("fast")
	h.StandbySlot = "standby"
	must(t, h.Link(expiring{t.Context()}))
	unpacked, err := os.ReadFile(filepath.Join(h.New.Data+".pgproxy-upgrade", pgupgrade.Bundle))
	must(t, err)
	must(t, h.Undo(t.Context()))
	h.start(h.Old)

	for _, s := range []*host{good, lagging, killed} {
		s.awaitReplay(h)
	}
	lagging.sql("postgres", "SELECT pg_wal_replay_pause()")
	h.sql("stock", changeStock)
	h.stop()
	good.shutDown("fast")
	lagging.shutDown("fast")
	killed.shutDown("immediate")
	bundle, id := h.upgradeForStandby()
	refused := func(s *host, bundle []byte, id uint64, want string) {
		t.Helper()
		_, err := s.unpack(bundle, id, nil)
		h.contains("the error of "+filepath.Base(s.root), err, want)
	}
	refused(lagging, bundle, id, "the standby's last checkpoint is at")
	refused(earlier, bundle, id, "the standby's last checkpoint is at")
	refused(killed, bundle, id, "has not shut down in order")
	refused(good, bundle, id+1, "but the cluster has")
	refused(good, unpacked, id, "could not pack its catalogs: --max-pause")
	for _, length := range []int{0, 20, len(bundle) / 2, len(bundle) - 1} {
		refused(good, bundle[:length], id, "EOF")
	}
	damaged := bytes.Clone(bundle)
	damaged[len(damaged)-6]++
	refused(good, damaged, id, "invalid checksum")
	_, err = good.unpack(bundle, id, map[string]string{"pg_tblspc/99999": good.root + "/new-space"})
	h.contains("the error with a later tablespace", err, "lacks pg_tblspc/99999")
	_, err = good.unpack(bundle, id, nil)
	must(t, err)

	good.run("rm", "data/"+items)
	refused(good, bundle, id, "the standby lacks")
	good.run(h.Old.Bin+"/pg_checksums", "--enable", "-N", "-D", "data")
	refused(good, bundle, id, "data checksum version")
	good.run("sh", "-c", "rm -r data; "+h.Old.Bin+"/initdb -N data")
	refused(good, bundle, id, "the standby has the system identifier")
}

// expiring is a context that does not end, but whose deadline is always now.
type expiring struct{ context.Context }

func (expiring) Deadline() (time.Time, bool) { return time.Now().Add(time.Microsecond), true }
