package packages

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// shortHold makes statements fail sooner than any upgrade ends, unless the upgrade extends their wait. Every login
// needs a server.
const shortHold = "hold: {timeout: 4s, drain: 4s}\nauth: {cache: 0s}\n"

// withClients runs an upgrade while applications work, and checks that they see no error and lose no row.
func (s *majorSite) withClients(upgrade func()) {
	s.t.Helper()
	w, stop := startWriter(s.t, s.client), s.startApplications()
	upgrade()
	stop()
	s.t.Logf("the longest gap between two writes was %v", w.stop())
	if len(w.failures()) > 0 {
		s.t.Errorf("the writer got errors: %v", w.failures())
	}
}

// lateExecStop is a drop-in that stops any server that starts in the three seconds after the unit's own has exited.
const lateExecStop = `[Service]
ExecStop=
ExecStop=-/usr/bin/timeout 3 /bin/sh -c 'while sleep 0.01; do read pid </var/lib/postgresql/13/main/postmaster.pid && kill -INT $$pid; done'
`

// TestMajorFrom13 upgrades a cluster that has a removed setting, settings of single hosts, a logical slot and an
// archive in a directory. The primary still runs in Debian's unit, whose ExecStop is as late as on a busy host.
func TestMajorFrom13(t *testing.T) {
	eachShape(t, func(t *testing.T, witness bool) {
		s := newMajorSite(t, 13, witness, shortHold, func(h1 *machine) {
			h1.follow("", `pg_conftool 13 main set vacuum_defer_cleanup_age 0; pg_conftool 13 main set wal_level logical
				pg_conftool 13 main set archive_mode on; pg_conftool 13 main set archive_command 'cp %p /tmp/13-%f'; pg_ctlcluster 13 main restart`)
			h1.sql("postgres", "SET password_encryption = 'scram-sha-256'; ALTER ROLE app PASSWORD '"+password+"'") // The default of 13 is md5.
		})
		h1, h2 := s.hosts["h1"], s.hosts["h2"]
		h1.moveToOwnUnit()
		s.awaitHealthy() // The standbys reconnect only after wal_retrieve_retry_interval.
		h1.sql("app", "SELECT pg_create_logical_replication_slot('feed', 'pgoutput'); CREATE TABLE big AS SELECT generate_series(1, 10000) n")
		h1.sql("postgres", "ALTER SYSTEM SET work_mem = '5MB'")
		h2.sql("postgres", "ALTER SYSTEM SET work_mem = '6MB'")
		s.refuse("17", "h2: the host is not prepared")
		s.onServers(func(m *machine) { m.installVersion(17) })
		s.prepare(17, "")
		s.refuse("17", "loses the logical slots feed", "must not use the old WAL archive")
		const archive = "--set archive_command='cp %p /tmp/17-%f'"
		s.prepare(17, archive)
		s.refuse("17 --lose-slots", `unrecognized configuration parameter "vacuum_defer_cleanup_age"`)
		s.prepare(17, archive+" --unset vacuum_defer_cleanup_age")
		h2.run("echo 'host app intruder all reject' >>/etc/postgresql/13/main/pg_hba.conf")
		s.refuse("17 --lose-slots", "h2: the server's configuration has changed")
		s.prepare(17, archive+" --unset vacuum_defer_cleanup_age")
		h1.runWithInput(lateExecStop, "mkdir -p /etc/systemd/system/postgresql@13-main.service.d && cat >/etc/systemd/system/postgresql@13-main.service.d/late.conf")
		h1.run("systemctl daemon-reload && systemctl is-active postgresql@13-main && systemctl reload postgresql")
		s.withClients(func() { s.succeed(17, "--lose-slots") })

		h1.wait("the losses are reported", "", "pgproxy status | tee status; grep -q 'take a new base backup' status && grep -q feed status")
		h1.sql("app", "SELECT pg_switch_wal()")
		h1.wait("the new version archives", "", "ls /tmp/17-00000001*")
		if got := h1.sql("app", "SHOW work_mem; SELECT count(*) FROM pg_stats WHERE tablename = 'big'") + h2.sql("app", "SHOW work_mem"); got != "5MB\n1\n6MB\n" {
			t.Errorf("h1's work_mem, its statistics and h2's work_mem are %q, want 5MB, 1 and 6MB", got)
		}
		h2.run("grep intruder /etc/postgresql/17/main/pg_hba.conf && test -e /var/lib/postgresql/13/main/PG_VERSION")
		// A member that restarts before finish still has the old paths in its file.
		h2.run("systemctl restart pgproxy")
		s.checkAndFailOver()
		s.finish()
	})
}

// TestMajorFrom15 upgrades a strict cluster in transaction mode, after refusals for its schema.
func TestMajorFrom15(t *testing.T) {
	eachShape(t, func(t *testing.T, witness bool) {
		s := newMajorSite(t, 15, witness, shortHold+"pool: {mode: transaction}\n", func(*machine) {})
		h1 := s.hosts["h1"]
		h1.run("pgproxy config set failover.synchronous=strict")
		s.onServers(func(m *machine) { m.installVersion(18) })
		s.prepare(18, "")
		s.awaitHealthy()
		s.refuse("18", "--suspend-strict")
		const options = "18 --suspend-strict"
		h1.sql("app", "CREATE EXTENSION adminpack")
		s.refuse(options, "h2: PostgreSQL 18 lacks the extension adminpack")
		h1.sql("app", "DROP EXTENSION adminpack; CREATE VIEW checkpoints AS SELECT checkpoints_timed FROM pg_stat_bgwriter")
		s.refuse(options, "checkpoints_timed does not exist")
		h1.sql("app", "DROP VIEW checkpoints")
		s.refuse(options+" --max-pause 1s", "but --max-pause is 1s")
		if out, err := s.upgrade("h2", options+" --dry-run", nil); err != nil || strings.Contains(out, "upgrade begins") {
			t.Fatalf("the dry run: %v\n%s", err, out)
		}
		s.withClients(func() { s.succeed(18, "--suspend-strict") })
		events := h1.run("pgproxy events")
		_, suspended, _ := strings.Cut(events, "suspended strict replication")
		if before, _, found := strings.Cut(suspended, "no longer suspended"); !found || !strings.Contains(before, "recovered") {
			t.Errorf("want strict replication to be suspended until a standby is rebuilt:\n%s", events)
		}
		s.awaitHealthy()
		s.finish()
		h1.run("systemctl restart pgproxy")
		s.awaitHealthy()
		s.checkAndFailOver()
	})
}

// TestMajorFrom17 upgrades a cluster with pgvector, a subscriber and pgBackRest.
func TestMajorFrom17(t *testing.T) {
	eachShape(t, func(t *testing.T, witness bool) {
		const pgbackrest = "cd /; sudo -u postgres pgbackrest --stanza=main "
		s := newMajorSite(t, 17, witness, shortHold, func(h1 *machine) {
			h1.follow("", `ln -s `+realOtherVersions()+`/18/bin/pgbackrest /usr/bin/; install -d -o postgres /var/lib/pgbackrest
				printf '[global]\nlog-level-file=off\nstart-fast=y\ncompress-type=lz4\n[main]\npg1-path=/var/lib/postgresql/17/main\n' >/etc/pgbackrest.conf
				echo 'host app all all scram-sha-256' >>/etc/postgresql/17/main/pg_hba.conf
				pg_conftool 17 main set wal_level logical; pg_conftool 17 main set archive_mode on
				pg_conftool 17 main set archive_command 'pgbackrest --stanza=main archive-push %p'; pg_ctlcluster 17 main restart
				`+pgbackrest+"stanza-create")
			h1.sql("app", `CREATE EXTENSION vector; CREATE ROLE feed LOGIN REPLICATION PASSWORD '`+password+`'; GRANT SELECT ON log TO feed;
				CREATE PUBLICATION feed FOR TABLE log; SET ROLE app;
				CREATE TABLE items AS SELECT n, ARRAY[n, 1]::vector(2) v FROM generate_series(1, 100) n; CREATE INDEX ON items USING hnsw (v vector_l2_ops)`)
		})
		h1, h3 := s.hosts["h1"], s.hosts["h3"]
		h3.run("pg_createcluster 15 subscriber -p 5440 --start")
		h3.sql("-h /run/postgresql -p 5440 postgres", `CREATE TABLE log (client text);
			CREATE SUBSCRIPTION feed CONNECTION 'host=10.77.0.100 port=9999 dbname=app user=feed password=`+password+`' PUBLICATION feed`)
		s.onServers(func(m *machine) { m.installVersion(18) })
		s.prepare(18, "--before-archiving 'pgbackrest --stanza=main stanza-upgrade'")
		s.withClients(func() { s.succeed(18, "") })

		rows := strings.TrimSpace(h1.sql("app", "SELECT count(*) FROM log"))
		h3.wait("the subscriber has all rows", "", "cd /; sudo -u postgres psql -XAt -h /run/postgresql -p 5440 -c 'SELECT count(*) FROM log' | grep -x "+rows)
		h1.wait("a standby serves a search", "", `psql -XqAt 'host=10.77.0.100 port=9999 user=app dbname=app' \
			-c "SELECT n FROM items ORDER BY v <-> '[7,1]' LIMIT 1" -c 'SHOW pgproxy_route' | tr '\n' ' ' | tee /dev/stderr | grep '^7 standby'`)

		h1.wait("the failing command is reported", "", "pgproxy status | grep before-archiving")
		if out, err := h1.try("", "pgproxy upgrade finish --yes"); err == nil {
			t.Errorf("finish does not wait for the command of --before-archiving:\n%s", out)
		}
		h1.run("sed -i s,/17/,/18/, /etc/pgbackrest.conf")
		h1.wait("the server archives", "", locally("app", "SHOW archive_command")+" | grep pgbackrest")
		h1.run(pgbackrest + "backup --type=full")
		s.awaitHealthy()
		h1.sql("app", "INSERT INTO log VALUES ('after the backup')")
		h1.follow("", pgbackrest+`check; restored=/var/lib/postgresql/restored
			`+pgbackrest+`restore --pg1-path=$restored --archive-mode=off
			sudo -u postgres sh -c "touch $restored/postgresql.conf; echo 'local all all peer' >$restored/pg_hba.conf"
			sudo -u postgres /usr/lib/postgresql/18/bin/pg_ctl start -D $restored -l $restored/log -o '-p 5441'`)
		h1.wait("the restored server has the last row", "", fmt.Sprintf(`cd /; sudo -u postgres psql -XAt -p 5441 app -c "SELECT count(*) - 1 FROM log" | grep -x %s`, rows))
		s.finish()
		s.checkAndFailOver()
	})
}

// TestMajorPause compares the pause with the plan. It needs an idle machine, and prints the figures of docs/upgrades.md.
func TestMajorPause(t *testing.T) {
	pgtest.Long(t)
	for name, script := range map[string]string{
		"1 GB":          "CREATE TABLE big AS SELECT n, repeat('x', 1000) FROM generate_series(1, 920000) n; ALTER TABLE big ADD PRIMARY KEY (n)",
		"tables":        `SELECT format('CREATE TABLE t%s (n int PRIMARY KEY, v text); INSERT INTO t%1$s VALUES (1)', i) FROM generate_series(1, 1000) i \gexec`,
		"large objects": `SELECT 'SELECT count(lo_from_bytea(0, ''x'')) FROM generate_series(1, 2000)' FROM generate_series(1, 250) \gexec`,
	} {
		t.Run(name, func(t *testing.T) {
			s := newMajorSite(t, 15, true, "", func(h1 *machine) { h1.sql("app", script) })
			s.onServers(func(m *machine) { m.installVersion(17) })
			s.prepare(17, "")
			w := startWriter(t, s.client)
			_, plan, _ := strings.Cut(s.succeed(17, ""), "Writes wait about ")
			var planned float64
			_, err := fmt.Sscan(plan, &planned)
			waited := w.stop().Seconds()
			if t.Logf("planned %.0f s, writes waited %.1f s, ratio %.2f", planned, waited, waited/planned); err != nil || waited > 2*planned || waited < planned/2 {
				t.Errorf("writes waited %.1f s, want the planned %.0f s within a factor of two (%v)", waited, planned, err)
			}
			if len(w.failures()) > 0 {
				t.Errorf("the writer got errors: %v", w.failures())
			}
		})
	}
}
