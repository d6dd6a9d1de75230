package packages

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// notLinked begins the event's reason for a standby that is rebuilt in spite of --link-standby.
const notLinked = "its table files cannot be kept"

// digests returns a script that prints digests of the rows, first through the tables and then through the indexes. Each
// argument is a table and a condition on its key.
func digests(tables ...string) string {
	var rows string
	for _, table := range tables {
		rows += "SELECT count(*), sum(hashtext(t::text)) FROM " + strings.Replace(table, " ", " t WHERE ", 1) + ";"
	}
	return "SET enable_indexscan = off; SET enable_bitmapscan = off;" + rows + "RESET enable_indexscan; SET enable_seqscan = off;" + rows
}

// awaitRows waits until a script prints want on m.
func (m *machine) awaitRows(script, want string) {
	m.t.Helper()
	await.Until(m.t, "the server has the expected rows", func(context.Context) error { return await.Equal(m.psql(script), want) })
}

// checkLinked checks whether h2 has kept the files of a table, and that the events say so if it has not. An empty
// reason means that it must have kept them.
func (s *majorSite) checkLinked(inodeBefore, table, reason string) {
	s.t.Helper()
	events := s.hosts["h3"].run("pgproxy events")
	kept, told := s.hosts["h2"].inode(table) == inodeBefore, strings.Contains(events, notLinked)
	if kept != (reason == "") || told == kept || !strings.Contains(events, reason) {
		s.t.Errorf("h2 has kept its files: %t, want the reason %q against that in the events:\n%s", kept, reason, events)
	}
}

// inode identifies the first file of a table. The time of its creation distinguishes a reused number.
func (m *machine) inode(table string) string {
	m.t.Helper()
	return m.run("stat -c '%i %w' " + m.psql("SELECT current_setting('data_directory') || '/' || pg_relation_filepath('"+table+"')"))
}

// checkpointer returns the process ID of the server's checkpointer.
func (m *machine) checkpointer() string {
	m.t.Helper()
	return strings.TrimSpace(m.psql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'"))
}

// TestMajorLinkTime upgrades three servers under pgbench, of which h2 is linked and h3 is rebuilt, and fails over to h2.
// On an idle machine, it prints the figures of docs/upgrades.md.
func TestMajorLinkTime(t *testing.T) {
	pgtest.Long(t)
	for name, fillFactor := range map[string]int{"200 MB": 100, "2 GB": 10} {
		t.Run(name, func(t *testing.T) {
			s := newMajorSite(t, 15, false, "watchdog: {lease: 4s}\nhealth: {timeout: 4s}\n", func(h1 *machine) {
				h1.run(fmt.Sprintf("cd /; sudo -u postgres PGOPTIONS=--role=app pgbench -i -I dtGvp -s 15 -F %d app", fillFactor))
			})
			h1, h2, h3 := s.hosts["h1"], s.hosts["h2"], s.hosts["h3"]
			s.onServers(func(m *machine) { m.installVersion(18) })
			s.prepare(18, "")
			inode := h2.inode("pgbench_accounts")
			stop := s.startApplication(s.client.Command(t.Context(), realOtherVersions()+"/18/bin/pgbench", "-n", "-T", "3600", "-R", "50", "-c", "2",
				"host=10.77.0.100 port=9999 user=app dbname=app password="+password), true)
			var commit time.Time
			var streams []time.Time
			out, err := s.upgrade("h3", "18 --link-standby", func(line string) bool {
				if strings.Contains(line, committed) {
					commit = time.Now()
				} else if strings.Contains(line, "it streams") {
					streams = append(streams, time.Now())
				}
				return true
			})
			if t.Logf("pgproxy upgrade:\n%s", out); err != nil || len(streams) != 2 {
				t.Fatalf("%d standbys stream, want 2 (%v)\n%s", len(streams), err, h2.run("journalctl -n 60 --no-pager -u pgproxy"))
			}
			linked := streams[0].Sub(commit)
			if t.Logf("%s: h2 streams %v after the commit, and the rebuild of h3 takes %v", name, linked, streams[1].Sub(streams[0])); linked > time.Minute {
				t.Errorf("h2 streams %v after the commit, want at most a minute", linked)
			}
			s.version = 18
			s.awaitStreaming()
			stop()
			s.contains("the plan", out, "Link h2")
			s.checkLinked(inode, "pgbench_accounts", "")
			s.finish()
			h1.run("! ls -d /var/lib/postgresql/18/main/pgsql_tmp.pgproxy")

			rows := digests("pgbench_accounts aid > 0", "pgbench_tellers tid > 0", "pgbench_branches bid > 0", "pgbench_history true")
			want := h1.psql(rows)
			h2.awaitRows(rows, want)
			h3.run("pgproxy detach h3")
			inode = h1.inode("pgbench_accounts")
			h1.run("kill -9 $(head -n 1 /var/lib/postgresql/18/main/postmaster.pid)")
			h3.wait("h1 streams from h2", "", "pgproxy status | grep '^h1 .* up  *standby .*streaming'")
			h2.awaitRows(rows, want)
			h1.awaitRows(rows, want)
			if log := h1.run("journalctl --no-pager -u pgproxy"); h1.inode("pgbench_accounts") != inode || !strings.Contains(log, "rewind from h2") {
				t.Errorf("h1 was not rewound:\n%s", log)
			}
		})
	}
}

// A linkSite has two servers of PostgreSQL 15 that are prepared for version 17, with a table in a tablespace.
type linkSite struct {
	*majorSite
	majorLayout
	h1, h2, h3 *machine
	inode      string // of the table on h2
}

var itemRows = digests("items n > 0")

func newLinkSite(t *testing.T, y majorLayout) *linkSite {
	t.Parallel()
	s := &linkSite{majorSite: newLayoutSite(t, y), majorLayout: y}
	s.h1, s.h2, s.h3 = s.hosts["h1"], s.hosts["h2"], s.hosts["h3"]
	s.h1.psql("CREATE TABLE items (n int PRIMARY KEY, v text) TABLESPACE space; INSERT INTO items SELECT n, n FROM generate_series(1, 10000) n")
	s.h2.wait("h2 has the table", "", "pgproxy server psql -c 'TABLE items LIMIT 0' app")
	s.inode = s.h2.inode("items")
	s.prepare(17, "")
	t.Cleanup(func() {
		if t.Failed() {
			out, _ := s.h2.try("", "pgproxy status; pgproxy events; journalctl -n 80 --no-pager -u pgproxy")
			t.Logf("h2:\n%s", out)
		}
	})
	return s
}

// change updates rows and reads them, and returns the result of itemRows. Without the read, the first WAL of the new
// version would repair a standby's pages.
func (s *linkSite) change() string {
	return s.h1.psql("SET synchronous_commit = local; UPDATE items SET v = v || '+' WHERE n <= 1000;" + itemRows)
}

// background starts a script, and returns a function that waits for its success. await in the script waits for a condition,
// and crash kills pgproxy and waits for its next start.
func (s *linkSite) background(m *machine, script string) (wait func()) {
	const functions = `await() { until eval "$1" >/dev/null 2>&1; do sleep 0.02; done; }
		find_pid() { await 'pid=$(systemctl show -P MainPID pgproxy); [ $pid != 0 ] && [ $pid != "$dead" ]'; }
		crash() { kill -9 $pid; dead=$pid; find_pid; }
		find_pid
		`
	ctx, cancel := context.WithTimeout(s.t.Context(), upgradePatience)
	shell := m.command(ctx, fmt.Sprintf("old=%s new=%s\n", s.data, s.newData)+functions+script)
	if err := shell.Start(); err != nil {
		s.t.Fatal(err)
	}
	return func() {
		s.t.Helper()
		defer cancel()
		if err := shell.Wait(); err != nil {
			s.t.Fatalf("%s: %v", script, err)
		}
	}
}

// link runs the upgrade, and calls fault when the command prints a line that contains phase.
func (s *linkSite) link(phase string, fault func()) string {
	s.t.Helper()
	out, _ := s.upgrade("h3", "17 --link-standby", func(line string) bool {
		if fault != nil && strings.Contains(line, phase) {
			fault()
			fault = nil
		}
		return true
	})
	if s.t.Logf("pgproxy upgrade:\n%s", out); fault != nil {
		s.t.Fatalf("the upgrade has not reached %q", phase)
	}
	return out
}

// commit runs the upgrade until it is committed, and calls fault when the conversion begins.
func (s *linkSite) commit(fault func()) {
	s.t.Helper()
	reached := false
	out, _ := s.upgrade("h3", "17 --link-standby", func(line string) bool {
		if strings.Contains(line, converts) {
			fault()
		}
		reached = reached || strings.Contains(line, committed)
		return !strings.Contains(line, committed)
	})
	if !reached {
		s.t.Fatalf("the upgrade was not committed:\n%s", out)
	}
}

// check waits until h2 streams, and compares its rows before and after a failover.
func (s *linkSite) check(rows, reason string) {
	s.t.Helper()
	s.version = 17
	s.awaitStreaming()
	s.checkLinked(s.inode, "items", reason)
	s.h2.awaitRows(itemRows, rows)
	s.onServers(func(m *machine) {
		m.wait("a standby streams", "", "pgproxy status | grep ' up  *standby .*streaming'")
		m.run("pgproxy upgrade finish --yes")
	})
	s.failOver(s.newData)
	s.h2.awaitRows(itemRows, rows)
}

// TestMajorLinkFaults disturbs an upgrade with --link-standby. The standby is linked or rebuilt, and no row differs.
func TestMajorLinkFaults(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	debian, pgdg, redHat, ownBuild := majorLayouts[0], majorLayouts[1], majorLayouts[2], majorLayouts[3]

	t.Run("lagging standby", func(t *testing.T) {
		s, rows := newLinkSite(t, debian), ""
		// The command would refuse a standby that lags already. The primary's checkpoint waits until the rows have changed.
		checkpointer := s.h1.checkpointer()
		s.link("upgrade begins", func() {
			s.h1.run("kill -STOP " + checkpointer) // while the agent runs initdb
			s.h2.psql("SELECT pg_wal_replay_pause()")
			rows = s.change()
			s.h1.run("kill -CONT " + checkpointer)
		})
		s.check(rows, "the standby's last checkpoint")
	})
	t.Run("killed standby", func(t *testing.T) {
		s := newLinkSite(t, pgdg)
		rows := s.change()
		// The frozen checkpointer keeps the shutdown from completing before the kill.
		wait := s.background(s.h2, `await 'test -e /tmp/converts'; server=$(head -n 1 $old/postmaster.pid)
			checkpointer=`+s.h2.checkpointer()+`; kill -STOP $checkpointer
			await 'grep stopping $old/postmaster.pid'; kill -9 $server $checkpointer`)
		s.link(converts, func() { s.h2.run("touch /tmp/converts") })
		wait()
		s.check(rows, "has not shut down in order")
	})
	t.Run("truncated bundle", func(t *testing.T) {
		s := newLinkSite(t, redHat)
		rows := s.change()
		wait := s.background(s.h1, `bundle=$new.pgproxy-upgrade/pgsql_tmp.pgproxy/bundle; await 'test -e $bundle'; truncate -s -100000 $bundle`)
		s.link("", nil)
		wait()
		s.check(rows, "unexpected EOF")
	})
	t.Run("dropped slot", func(t *testing.T) {
		s := newLinkSite(t, debian)
		rows := s.change()
		wait := s.background(s.h2, `await 'test -e /tmp/converts'; kill -STOP $pid; await 'test -e /tmp/dropped'; kill -CONT $pid`)
		s.commit(func() { s.h2.run("touch /tmp/converts") })
		s.h1.wait("the slot is dropped", "", locally("app", "SELECT pg_drop_replication_slot('pgproxy_h2')"))
		s.h2.run("touch /tmp/dropped")
		wait()
		s.check(rows, "has not kept the WAL")
	})
	t.Run("linked server does not start", func(t *testing.T) {
		s := newLinkSite(t, debian)
		rows := s.change()
		const conf = " /etc/postgresql/17/main/postgresql.conf"
		s.commit(func() { s.h2.run("echo unknown = 1 >>" + conf) })
		s.h2.wait("the standby is linked", "", "ls "+s.data+"/global/pg_control.old "+s.newData+"/PG_VERSION")
		// The agent would fall back by itself after five minutes. The command waits until the server streams.
		s.h2.run("timeout 5 pgproxy recover h2 --from-primary --yes; true")
		s.h2.wait("the linked directories are kept next to the base backup", "", "ls "+s.newData+"/backup_label "+s.newData+".pgproxy-old/global/pg_control")
		s.h2.run("stat -c '%i %w' /srv/db/space.pgproxy-old/PG_17_*/*/* | grep -xF '" + strings.TrimSpace(s.inode) + "'")
		s.h2.run("sed -i /^unknown/d" + conf)
		s.version = 17
		s.awaitStreaming()
		s.h2.awaitRows(itemRows, rows)
	})
	t.Run("killed agents", func(t *testing.T) {
		s := newLinkSite(t, ownBuild)
		s.change()
		wait := s.background(s.h1, `await 'test -e $new.pgproxy-upgrade/pgsql_tmp.pgproxy'; crash`)
		s.contains("the output", s.link("", nil), "rolled back to PostgreSQL 15")
		wait()
		s.awaitHealthy()
		if s.primary() != "h1" { // The rollback has promoted h2.
			s.h3.run("pgproxy promote h1 --yes")
			s.awaitHealthy()
		}
		rows := s.change()
		waitPrimary := s.background(s.h1, `await 'test -e $new/PG_VERSION'; crash`)
		wait = s.background(s.h2, `await '! grep -E "^(ready|standby)" $old/postmaster.pid'; crash
			await 'test -e $new.pgproxy-new -o -e $new'; crash
			await 'test -e $old/global/pg_control.old'; crash
			await 'test -e $new/postmaster.pid'; crash`)
		s.link("", nil)
		waitPrimary()
		wait()
		s.check(rows, "")
	})
	t.Run("lost primary", func(t *testing.T) {
		s := newLinkSite(t, debian)
		rows := s.change()
		wait := s.background(s.h2, `await 'test -e $old/global/pg_control.old'; kill -STOP $pid`)
		s.commit(func() {})
		wait()
		if err := s.nets["h1"].Cut(); err != nil {
			t.Fatal(err)
		}
		s.h1.run("mv /etc/pgproxy/pgproxy.yaml away.yaml; setpriv --reuid postgres sh -c 'kill -9 -1'")
		s.h2.run("kill -CONT $(systemctl show -P MainPID pgproxy) && ! pg_ctlcluster 15 main start")
		s.h3.wait("status names the command", "", "echo $(pgproxy status) | tee /dev/stderr | grep 'pgproxy promote h2 --accept-loss'")
		out, _ := s.h3.try("", "pgproxy promote h2 --accept-loss --host-is-off --yes 2>&1")
		s.contains("the refusal of the way back", out, "omit --host-is-off")
		s.h3.follow("", "pgproxy promote h2 --accept-loss --yes")
		s.h3.wait("a client writes", "", through("app", "app", "INSERT INTO log VALUES (17)"))
		s.h2.awaitRows(itemRows+"SELECT current_setting('server_version_num')::int / 10000", rows+"17\n")
		s.checkLinked(s.inode, "items", "")
	})
}
