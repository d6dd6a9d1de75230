package packages

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// A majorLayout has the paths of one kind of installation.
type majorLayout struct {
	name, bin, data, unit, user, superuser string
	newBin, newData                        string // what pgproxy upgrade prepare chooses
}

var majorLayouts = []majorLayout{
	{"Debian", "/usr/lib/postgresql/15/bin", "/var/lib/postgresql/15/main", "", "postgres", "postgres", "/usr/lib/postgresql/17/bin", "/var/lib/postgresql/17/main"},
	{"PGDG", "/usr/pgsql-15/bin", "/var/lib/pgsql/15/data", "postgresql-15", "postgres", "postgres", "/usr/pgsql-17/bin", "/var/lib/pgsql/17/data"},
	{"Red Hat", "/usr/bin", "/var/lib/pgsql/data", "postgresql", "postgres", "postgres", "/usr/pgsql-17/bin", "/var/lib/pgsql/data-17"},
	{"own build", "/usr/local/db15/bin", "/usr/local/db/data", "engine", "dbadmin", "dbroot", "/usr/local/db17/bin", "/usr/local/db/data-17"},
}

// layoutFunctions imitate the installation of a version outside Debian's layout.
const layoutFunctions = `programs() { mkdir -p $2; ln -sf /usr/lib/postgresql/$1/bin/* $2; }
	unit() { printf '[Service]\nUser=%s\nEnvironment=PGDATA=%s\nExecStart=%s/postgres -D ${PGDATA}\nKillSignal=SIGINT\nKillMode=mixed\nRestart=on-failure\n[Install]\nWantedBy=multi-user.target\n' \
		$user $3 $2 >/usr/lib/systemd/system/$1.service; install -d -o $user -m 700 $(dirname $3) $3; systemctl daemon-reload; }
	cd /
	`

// newLayoutSite sets up two servers of PostgreSQL 15 and a witness, and installs version 17. The servers have group access, a
// linked pg_wal, and a table in a tablespace.
func newLayoutSite(t *testing.T, y majorLayout) *majorSite {
	s := bootMajorSite(t, 15, true)
	script := func(m *machine, text string) {
		m.follow("", fmt.Sprintf("user=%s bin=%s data=%s\n", y.user, y.bin, y.data)+layoutFunctions+text)
	}
	s.onServers(func(m *machine) {
		script(m, "pg_dropcluster --stop 15 main; id $user || useradd -m $user; install -d -o $user -m 750 /srv/db /srv/db/wal /srv/db/space")
		switch first := m == s.hosts["h1"]; {
		case y.unit != "":
			script(m, "systemctl stop postgresql; chmod 1777 /run/postgresql; programs 15 $bin; unit "+y.unit+" $bin $data")
			if first {
				script(m, fmt.Sprintf(`sudo -u $user $bin/initdb -N -g -X /srv/db/wal -D $data -U %s --locale C.UTF-8 --auth-local trust --auth-host scram-sha-256
					echo 'logging_collector = on' >>$data/postgresql.conf; systemctl enable --now %s`, y.superuser, y.unit))
			}
		case first:
			script(m, "pg_createcluster --start 15 main -- -g -X /srv/db/wal")
		default:
			script(m, "pg_createcluster 15 main")
		}
	})
	h1 := s.hosts["h1"]
	psql := fmt.Sprintf("cd /; sudo -u %s %s/psql -Xq -v ON_ERROR_STOP=1 -U %s postgres", y.user, y.bin, y.superuser)
	h1.wait("the server runs", "", psql+" -c SELECT")
	h1.runWithInput(`CREATE ROLE app LOGIN PASSWORD '`+password+`'; CREATE DATABASE app OWNER app; CREATE TABLESPACE space OWNER app LOCATION '/srv/db/space';
		\c app
		SET ROLE app; CREATE TABLE log (client text) TABLESPACE space; INSERT INTO log VALUES ('before')`, psql)
	s.found("watchdog: {lease: 4s}\nhealth: {timeout: 4s}\n") // The rehearsal keeps all CPUs busy.
	s.onServers(func(m *machine) {
		m.installVersion(17)
		if y.unit != "" {
			script(m, "pg_dropcluster --stop 17 main; programs 17 "+y.newBin)
		}
		if strings.HasPrefix(y.newBin, "/usr/pgsql") {
			script(m, "unit postgresql-17 "+y.newBin+" /var/lib/pgsql/17/data")
		}
	})
	return s
}

// eachLayout runs a test for each layout.
func eachLayout(t *testing.T, test func(t *testing.T, y majorLayout)) {
	pgtest.Long(t)
	t.Parallel()
	for _, y := range majorLayouts {
		t.Run(y.name, func(t *testing.T) {
			t.Parallel()
			test(t, y)
		})
	}
}

// psql runs a script in the database app, in any layout.
func (m *machine) psql(script string) string {
	m.t.Helper()
	return m.runWithInput(script, "pgproxy server psql -XqAt -v ON_ERROR_STOP=1 app")
}

// TestMajorLayouts upgrades each layout at the second attempt, after a rollback that has promoted the standby.
func TestMajorLayouts(t *testing.T) {
	eachLayout(t, func(t *testing.T, y majorLayout) {
		s := newLayoutSite(t, y)
		h1, h2 := s.hosts["h1"], s.hosts["h2"]
		h1.psql(poison + `; CREATE EXTENSION pg_trgm VERSION '1.5'; CREATE FUNCTION unqualified(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN
			RETURN similarity(n::text, n::text); END'; CREATE TABLE people AS SELECT 1 n; CREATE INDEX ON people (unqualified(n))`)
		s.prepare(17, "")
		out, _ := s.upgrade("h3", "17", nil)
		if !strings.Contains(out, "rolled back to PostgreSQL 15") {
			t.Fatalf("got\n%swant a rollback", out)
		}
		s.awaitHealthy()
		h1.run("ls " + y.data + ".pgproxy-rollback-*/pg_tblspc/*/PG_15_* /srv/db/wal.pgproxy-rollback-*/archive_status")
		h2.psql("DROP TABLE poisoned")
		s.contains("the output", s.succeed(17, ""), "warning: the table public.people in the database app", "to do: in the database app, update extensions")
		s.onServers(func(m *machine) {
			m.run("pgproxy upgrade finish --yes")
			got := m.run(fmt.Sprintf(`eval "$(pgproxy server layout)"; echo $PG_BIN $PG_DATA $(stat -c %%a $PG_DATA) $(readlink $PG_DATA/pg_wal)
				cd /srv/db; echo $(ls -d * space/* %s* %s.* 2>/dev/null | grep -v -e before-join -e pgproxy-old -e "^$PG_DATA$" | sed 's/_17_.*/_17/')`, y.data, y.newData))
			if want := fmt.Sprintf("%s %s 750 /srv/db/wal-17\nspace space/PG_17 wal-17\n", y.newBin, y.newData); got != want {
				t.Errorf("after finish, the paths and directories are\n%swant\n%s", got, want)
			}
			if out := m.run("pgproxy reload"); strings.Contains(out, "restart") {
				t.Errorf("after finish, want no need for a restart:\n%s", out)
			}
			switch y.name {
			case "Debian":
				s.contains("the server log", m.run("cd /; sudo -u postgres readlink /proc/$(head -n 1 "+y.newData+"/postmaster.pid)/fd/2"), "postgresql-17-main.log")
			case "PGDG":
				s.contains("the new unit", m.run("systemctl show -p Restart postgresql-17"), "Restart=no")
			}
		})
		s.failOver(y.newData)
		s.contains("the rows", h2.psql("TABLE log"), "before")
	})
}

// TestMajorByHand follows the manual's procedure for the installations that pgproxy upgrade refuses.
func TestMajorByHand(t *testing.T) {
	eachLayout(t, func(t *testing.T, y majorLayout) {
		s := newLayoutSite(t, y)
		h1, h2 := s.hosts["h1"], s.hosts["h2"]
		p := readProcedure(t, "upgrades.md", "Major upgrade by hand")
		variables, debianOnly := p.step(2), p.step(6)
		if y.unit == "" {
			s.onServers(func(m *machine) { m.follow("", p.step(1)) })
		} else {
			p.step(1)
			debianOnly = ""
			variables = p.step(2, "/etc/postgresql/17/main", y.newData, "/usr/lib/postgresql/17/bin", y.newBin, "/var/lib/postgresql/17/main", y.newData)
		}
		pause, stop, _ := strings.Cut(p.step(3), "\n")
		h1.follow("", pause)
		s.all(func(_ string, m *machine) { m.follow("", stop) })
		h1.follow("", p.step(4))
		h2.follow("", p.step(4))
		h1.follow("", variables+p.step(5)+debianOnly+p.step(7)+p.step(8))
		h2.follow("", variables+p.step(5)+debianOnly+p.step(7))
		s.all(func(_ string, m *machine) { m.follow("", p.step(9)) })
		h1.wait("the new identifier is reported", "", "pgproxy status | grep 'system identifier'")
		h1.follow("", p.step(10))
		s.version = 17
		s.awaitHealthy()
		s.onServers(func(m *machine) {
			if m.follow("", strings.TrimSpace(p.step(11))+" --yes"); y.name == "PGDG" {
				s.contains("the new unit", m.run("systemctl show -p Restart postgresql-17"), "Restart=no")
			}
		})
		s.failOver(y.newData)
		s.contains("the rows", h2.psql("TABLE log"), "before")
	})
}
