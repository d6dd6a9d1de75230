package packages

import (
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// archiveTo returns an archive_command that refuses to overwrite a file.
func archiveTo(dir string) string { return "test ! -e " + dir + "/%f && cp %p " + dir + "/%f" }

// newArchivingSite sets up a cluster of version 15 with a shared archive_command, and installs version 17.
func newArchivingSite(t *testing.T) *majorSite {
	s := newMajorSite(t, 15, false, "", func(h1 *machine) {
		h1.run("pg_conftool 15 main set archive_mode on; pg_conftool 15 main set archive_command true; pg_ctlcluster 15 main restart")
	})
	s.onServers(func(m *machine) {
		m.installVersion(17)
		m.run("install -d -o postgres /tmp/15 /tmp/17; pg_conftool 15 main remove archive_command")
	})
	s.hosts["h1"].run("pgproxy config set 'postgresql.archive_command=" + archiveTo("/tmp/15") + "'")
	return s
}

// awaitArchived waits until the primary has archived a new segment to dir.
func (m *machine) awaitArchived(dir string) {
	m.t.Helper()
	m.sql("app", "INSERT INTO log VALUES ('archived')")
	m.wait("the segment is archived", "", "ls "+dir+"/"+m.sql("app", "SELECT pg_walfile_name(pg_switch_wal())"))
}

// refuseFinish checks that pgproxy upgrade finish is refused for the given reasons.
func (s *majorSite) refuseFinish(m *machine, reasons ...string) {
	s.t.Helper()
	m.wait("a standby streams", "", "pgproxy status | grep ' up  *standby .*streaming'")
	out, err := m.try("", "pgproxy upgrade finish --yes 2>&1")
	if err == nil {
		s.t.Fatalf("finish has succeeded, want it refused:\n%s", out)
	}
	s.contains("the refusal", out, reasons...)
}

// TestMajorSharedSettings upgrades a cluster whose archive, a path and a removed setting are shared. The old archive fails
// from just before the upgrade.
func TestMajorSharedSettings(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	s := newArchivingSite(t)
	h1, h2 := s.hosts["h1"], s.hosts["h2"]
	s.onServers(func(m *machine) {
		m.run("install -o postgres -m 644 /etc/ssl/certs/ssl-cert-snakeoil.pem /etc/postgresql/15/main/root.crt")
	})
	s.contains("the output of config unset", h1.run("pgproxy config unset postgresql.archive_command 2>&1"), "stop WAL archiving")
	h1.run("pgproxy config set 'postgresql.archive_command=" + archiveTo("/tmp/15") + "' postgresql.ssl_ca_file=/etc/postgresql/15/main/root.crt postgresql.vacuum_defer_cleanup_age=0")
	h1.awaitArchived("/tmp/15")
	options := "--unset vacuum_defer_cleanup_age --before-archiving 'ls /tmp/15 >/tmp/17/before' --set archive_command='" + archiveTo("/tmp/17") + "'"
	s.prepare(17, options)
	h2.run("pgproxy upgrade prepare 17 --yes " + strings.ReplaceAll(options, "/tmp/17", "/tmp/other"))
	s.awaitHealthy()
	s.refuse("17", "different values of the shared postgresql.archive_command")
	h2.run("pgproxy upgrade prepare 17 --yes " + options)

	h1.sql("app", "INSERT INTO log VALUES ('last')")
	last := strings.TrimSpace(h1.sql("app", "SELECT pg_walfile_name(pg_current_wal_insert_lsn())"))
	h1.run("chmod 500 /tmp/15")
	out, err := s.upgrade("h3", "17", func(line string) bool {
		if strings.Contains(line, "running pg_upgrade") {
			s.contains("the shared settings before the commit", h2.run("cat /var/lib/pgproxy/shared.yaml"), "/tmp/15", "vacuum_defer_cleanup_age")
		}
		return true
	})
	if t.Logf("pgproxy upgrade:\n%s", out); err != nil {
		t.Fatal(err)
	}
	s.version = 17
	s.awaitStreaming()
	h1.wait("the old archive's failure is reported", "", "pgproxy status | grep 'last WAL of PostgreSQL 15'")
	s.refuseFinish(h1, "--lose-wal")
	s.contains("the plan of finish", h1.run("pgproxy upgrade finish --lose-wal --dry-run"), "Give up the unarchived WAL")
	h1.run("test ! -e /tmp/17/before && chmod 700 /tmp/15")
	h1.awaitArchived("/tmp/17")
	h1.run("! ls /var/lib/postgresql/15/main/pg_wal/archive_status/*.ready && ls /tmp/15 | diff - /tmp/17/before && ls /tmp/15/" + last)
	s.onServers(func(m *machine) {
		m.wait("the server has its archive_command", "", locally("app", "SHOW archive_command")+" | grep /tmp/17")
		if got, want := m.sql("postgres", "SHOW ssl_ca_file; SHOW archive_command"), "/etc/postgresql/17/main/root.crt\n"+archiveTo("/tmp/17")+"\n"; got != want {
			t.Errorf("a server has the settings %q, want %q", got, want)
		}
	})
	if events := h1.run("pgproxy events"); strings.Contains(events, "reversed") {
		t.Errorf("an agent has reversed a converted setting:\n%s", events)
	}

	h1.run("pgproxy config set postgresql.ssl_crl_dir=/etc/postgresql/15/main")
	s.refuseFinish(h2, "the shared postgresql.ssl_crl_dir needs /etc/postgresql/15/main")
	h1.run("pgproxy config unset postgresql.ssl_crl_dir")
	h1.sql("postgres", "ALTER ROLE app IN DATABASE app SET dynamic_library_path = '$libdir:/var/lib/postgresql/15/main/lib'")
	s.refuseFinish(h1, "the setting dynamic_library_path of the role app in the database app needs /var/lib/postgresql/15/main")
	h1.sql("postgres", "ALTER ROLE app IN DATABASE app RESET dynamic_library_path")
	s.finish()
	s.checkAndFailOver()
}

// TestMajorSwitchoverBeforeArchiving changes the primary while the old archive still fails. The command must run once, on
// the new primary, and after the old version's last WAL is archived.
func TestMajorSwitchoverBeforeArchiving(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	s := newArchivingSite(t)
	h1, h2, h3 := s.hosts["h1"], s.hosts["h2"], s.hosts["h3"]
	s.prepare(17, "--before-archiving 'mkdir /tmp/17/before' --set archive_command='"+archiveTo("/tmp/17")+"'")
	s.awaitHealthy()
	h1.sql("app", "INSERT INTO log VALUES ('last')")
	h1.run("chmod 500 /tmp/15")
	if out, err := s.upgrade("h3", "17", func(string) bool { return true }); err != nil {
		t.Fatalf("pgproxy upgrade: %v\n%s", err, out)
	}
	s.version = 17
	s.awaitStreaming()
	h1.run("pgproxy promote h2")
	h2.wait("the command waits for the old WAL", "", "echo $(pgproxy status) | tee /dev/stderr | grep 'waits until h1 has archived'")
	h2.run("! ls /tmp/17 | grep .")
	h1.run("chmod 700 /tmp/15")
	h2.awaitArchived("/tmp/17")
	h2.run("ls /tmp/17/before")
	for _, m := range []*machine{h1, h3} {
		m.wait("the standby has its archive_command", "", locally("app", "SHOW archive_command")+" | grep /tmp/17")
		m.run("! ls /tmp/17/before")
	}
	s.finish()
}

// slowBackups makes the base backups of version 17 crawl while the file /var/lib/postgresql/slow exists.
const slowBackups = `cd /usr/lib/postgresql; real=$(realpath 17); rm 17; cp -as $real 17; rm 17/bin/pg_basebackup
	printf '#!/bin/sh\nexec %s/bin/pg_basebackup $(cat /var/lib/postgresql/slow 2>/dev/null) "$@"\n' $real >17/bin/pg_basebackup
	chmod 755 17/bin/pg_basebackup; echo --max-rate=32k >/var/lib/postgresql/slow`

// TestMajorReturn loses the primary's host while the first standby is being rebuilt, and follows the manual back to the
// old version. A second upgrade then succeeds, but has to give up the old version's last WAL.
func TestMajorReturn(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	s := newArchivingSite(t)
	h1, h2, h3 := s.hosts["h1"], s.hosts["h2"], s.hosts["h3"]
	p := readProcedure(t, "upgrades.md", "Returning to the old version")
	back := strings.TrimSpace(p.step(1)) + " --yes"
	h1.run("pgproxy config set failover.synchronous=strict")
	h1.sql("app", "INSERT INTO log VALUES ('before')")
	h2.follow("", slowBackups)
	s.prepare(17, "--before-archiving true --set archive_command='"+archiveTo("/tmp/17")+"'")
	s.awaitHealthy()
	out, _ := s.upgrade("h3", "17 --suspend-strict", func(line string) bool { return !strings.Contains(line, "rebuild: 0%") })
	s.contains("the output", out, "Rebuild h2 from it, which restores failover", "Each standby must copy about", "rebuild: 0%")
	h3.wait("a client writes to the new version", "", through("app", "app", "INSERT INTO log VALUES (17)"))
	h2.wait("the copy has begun", "", "ls /var/lib/postgresql/17/main.pgproxy-new/pg_wal")
	h3.wait("h3 waits for h2", "", "echo $(pgproxy status) | tee /dev/stderr | grep 'will be rebuilt after h2'")
	refused := func(command, reason string) {
		t.Helper()
		out, _ := h3.try("", command+" 2>&1")
		s.contains("the output of "+command, out, reason)
	}
	refused(back, "its host is running")

	if err := s.nets["h1"].Cut(); err != nil {
		t.Fatal(err)
	}
	h1.run("mv /etc/pgproxy/pgproxy.yaml away.yaml; setpriv --reuid postgres sh -c 'kill -9 -1'")
	h3.wait("status names the way back", "", "echo $(pgproxy status) | tee /dev/stderr | grep 'returning to the old version'")
	refused("pgproxy promote h2 --accept-loss --yes", "--host-is-off")
	h3.follow("", back)
	h3.wait("a client writes to the old version", "", through("app", "app", "INSERT INTO log VALUES (15)"))
	if got := h2.sql("app", "SELECT string_agg(DISTINCT client, ' ' ORDER BY client) FROM log"); got != "15 before\n" {
		t.Errorf("the rows are %q, want 15 and before", got)
	}
	h2.awaitArchived("/tmp/15")
	h3.wait("h3 streams", "", "pgproxy status | grep '^h3 .* up  *standby .*streaming'")
	s.contains("the history", h3.run("pgproxy history"), "without the commits since the upgrade", "unlogged tables")

	h1.run("pg_ctlcluster 17 main start")
	if err := s.nets["h1"].Heal(); err != nil {
		t.Fatal(err)
	}
	h1.run("mv away.yaml /etc/pgproxy/pgproxy.yaml; systemctl restart pgproxy")
	h3.wait("h1 is in quarantine", "", `s=$(pgproxy status); echo "$s"; echo "$s" | grep '^h1 .* quarantine' && echo $s | grep 'pgproxy recover h1'`)
	h1.run("test ! -e /var/lib/postgresql/17/main/postmaster.pid && pg_ctlcluster 17 main start")
	h1.wait("the discarded commit can be read", "", locally("app", "TABLE log")+" | grep -x 17")
	h3.follow("", strings.TrimSpace(p.step(3))+" --yes")
	s.awaitHealthy()
	h1.run("ls /var/lib/postgresql/15/main.pgproxy-rollback-*/PG_VERSION /var/lib/postgresql/17/main.pgproxy-rollback-*/PG_VERSION")
	t.Logf("pgproxy events:\n%s", h3.run("pgproxy events; pgproxy history"))

	h2.run("rm /var/lib/postgresql/slow")
	h2.awaitArchived("/tmp/15")
	h2.run("chmod 500 /tmp/15")
	h2.sql("app", "INSERT INTO log VALUES ('last')")
	out, err := s.upgrade("h3", "17 --suspend-strict", nil)
	if t.Logf("the second upgrade:\n%s", out); err != nil {
		t.Fatal(err)
	}
	complete := make(map[string]bool) // by server
	for _, m := range regexp.MustCompile(`(h\d)\W+rebuild: (\d+)%`).FindAllStringSubmatch(out, -1) {
		if complete[m[1]] {
			t.Errorf("the progress of %s is %s%% after 100%%, want no further line", m[1], m[2])
		}
		complete[m[1]] = m[2] == "100"
	}
	s.version = 17
	s.awaitStreaming()
	s.refuseFinish(h2, "--lose-wal")
	h2.run("pgproxy upgrade finish --lose-wal --yes")
	h2.awaitArchived("/tmp/17")
	s.finish()
}
