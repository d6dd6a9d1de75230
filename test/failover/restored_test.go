package failover

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// restoreTest is a synchronous cluster of two servers and a witness, in which a server returns to earlier files.
type restoreTest struct {
	*testing.T
	c          *rig.Cluster
	h1, h2, w1 *rig.Host
}

func newRestoreTest(t *testing.T) restoreTest {
	in := start(t.Context(), t, rig.Options{Servers: 2, Witness: true, Sections: "failover: {synchronous: strict, start_wait: 20s}\n"})
	r := restoreTest{t, in.Cluster, in.Host("h1"), in.Host("h2"), in.Host("w1")}
	r.shows("events", "only the unique names")
	r.shows("events", "all commits are on a synchronous standby")
	return r
}

func (r restoreTest) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r restoreTest) run(args ...string) {
	r.Helper()
	_, err := r.w1.PCP(r.Context(), args...)
	r.must(err)
}

// shows waits until the output of a command contains want.
func (r restoreTest) shows(command, want string) {
	r.Helper()
	await.True(r, command+" shows "+want, func() bool {
		out, _ := r.w1.PCP(r.Context(), command, "-o", "json")
		return strings.Contains(out, want)
	}, sparingly)
}

func (r restoreTest) cutPower() {
	r.must(r.c.CutPower())
	for _, h := range r.c.Hosts {
		<-h.MemberEnded()
		await.True(r, h.Name+" is off", func() bool { return len(h.ServerProcesses()) == 0 })
	}
}

func (r restoreTest) boot(hosts ...*rig.Host) {
	for _, h := range hosts {
		r.must(h.StartMember())
	}
}

// write runs sql through pgproxy, as soon as that accepts a connection.
func (r restoreTest) write(sql string) error {
	var conn *pgx.Conn
	ctx, cancel := context.WithTimeout(r.Context(), startTimeout)
	defer cancel()
	await.True(r, "a client can write", func() bool {
		var err error
		if conn, err = pgx.ConnectConfig(ctx, r.c.ClientConfig(r.h2.IP, rig.ProxyPort, 5*time.Second)); err == nil {
			if _, err = conn.Exec(ctx, "SELECT txid_current()"); err != nil {
				conn.Close(ctx)
			}
		}
		return err == nil
	})
	defer conn.Close(ctx)
	_, err := conn.Exec(ctx, sql)
	return err
}

// snapshot copies the files of h during a power failure, which must change nothing, and then creates the table
// "later". The returned function cuts the power again and restores the copy.
func (r restoreTest) snapshot(h *rig.Host) (restore func()) {
	r.cutPower()
	saved := filepath.Join(r.c.Dir(), "snapshot")
	r.must(pgserver.CopyData(r.Context(), h.DataDir, saved))
	r.boot(r.c.Hosts...)
	r.must(r.write("CREATE TABLE later AS SELECT generate_series(1, 50000)"))
	if out, _ := r.w1.PCP(r.Context(), "events", "-o", "json"); strings.Contains(out, "lost WAL") {
		r.Fatalf("a power failure was taken for a restored disk:\n%s", out)
	}
	return func() {
		r.cutPower()
		r.must(h.DeleteData())
		r.must(os.Rename(saved, h.DataDir))
	}
}

// awaitRecorded waits until the Raft log has the end of h1's WAL in the given format. No command shows those positions.
func (r restoreTest) awaitRecorded(format string) {
	await.True(r, "the WAL position is recorded", func() bool {
		end, _ := r.h1.Query(r.Context(), "SELECT (pg_current_wal_flush_lsn() - '0/0')::text")
		log, _ := os.ReadFile(filepath.Join(r.w1.MemberDir, "raft.db"))
		return end != "" && strings.Contains(string(log), fmt.Sprintf(format, end))
	})
}

// TestRestoredPrimary checks that the standby replaces a restored primary, whichever program starts that.
func TestRestoredPrimary(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for _, starter := range []string{"agent", "host"} {
		t.Run(starter, func(t *testing.T) {
			r := newRestoreTest(t)
			r.snapshot(r.h1)()
			if starter == "host" {
				r.must(r.h1.StartServer(t.Context()))
			}
			r.boot(r.c.Hosts...)
			r.shows("events", "it has lost WAL that h2 received from it")
			r.must(r.write("INSERT INTO later VALUES (0)"))
			r.shows("history", "h1 came back without its old WAL")
		})
	}
}

// TestRestoredPrimaryThatHasRun lets the host start a restored primary, which writes more WAL than it has lost before
// any member runs.
func TestRestoredPrimaryThatHasRun(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	r := newRestoreTest(t)
	restore := r.snapshot(r.h1)
	r.awaitRecorded(`"replicated":%s`)
	r.awaitRecorded(`{"h2":%s}`) // The detection needs both marks, which have different sources.
	restore()
	r.must(r.h1.StartServer(t.Context()))
	_, err := r.h1.Query(t.Context(), "SELECT pg_logical_emit_message(false, '', repeat('x', 10000000))::text")
	r.must(err)
	r.boot(r.c.Hosts...)
	r.shows("status", "the new WAL of h1 may have damaged the standbys")
	await.True(t, "h2 has the missing rows", func() bool {
		n, _ := r.h2.QueryApp(t.Context(), "SELECT count(*)::text FROM pg_class WHERE relname = 'later'")
		return n == "1"
	})
	r.run("adopt", "h1")
	r.must(r.write("CREATE TABLE later ()"))
}

// TestAdoptRestoredPrimary keeps the restored data on purpose.
func TestAdoptRestoredPrimary(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	r := newRestoreTest(t)
	r.run("failover", "off")
	r.snapshot(r.h1)()
	r.boot(r.c.Hosts...)
	r.shows("status", "it has lost WAL, so it stays stopped; failover is off")
	r.run("adopt", "h1")
	r.must(r.write("CREATE TABLE later ()"))
	if n, err := r.h1.Query(t.Context(), "SELECT count(*)::text FROM pg_stat_replication WHERE sync_state = 'sync'"); n != "1" {
		t.Errorf("strict acknowledged a commit with %q synchronous standbys (%v), want 1", n, err)
	}
}

// TestRestoredStandby checks that even a new leader does not promote a restored standby by itself. The lost primary
// then returns as a new installation.
func TestRestoredStandby(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	r := newRestoreTest(t)
	restore := r.snapshot(r.h2)
	r.awaitRecorded(`{"h2":%s}`)
	restore()
	r.boot(r.h2, r.w1)
	r.shows("status", "h2 has lost WAL that it had flushed")
	r.run("promote", "h2", "--accept-loss")

	bin, err := pgserver.FindBinaries()
	r.must(err)
	configuration := map[string][]byte{"postgresql.conf": nil, "pg_hba.conf": nil}
	for name := range configuration {
		configuration[name], err = os.ReadFile(filepath.Join(r.h1.DataDir, name))
		r.must(err)
	}
	r.must(r.h1.DeleteData())
	if out, err := bin.Command(t.Context(), "initdb", "--no-sync", "-D", r.h1.DataDir).CombinedOutput(); err != nil {
		t.Fatalf("initdb: %v: %s", err, out)
	}
	for name, text := range configuration {
		r.must(os.WriteFile(filepath.Join(r.h1.DataDir, name), text, 0o600))
	}
	r.must(r.h1.StartServer(t.Context()))
	r.boot(r.h1)
	r.shows("status", "replace it with pgproxy recover h1")
	r.run("recover", "h1")
	r.must(r.write("CREATE TABLE later ()"))
	r.shows("history", "the old data of h1 is gone")
}
