package packages

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// archiveTo returns an archive_command that refuses to overwrite a file.
func archiveTo(dir string) string { return "test ! -e " + dir + "/%f && cp %p " + dir + "/%f" }

// newArchivingSite sets up a cluster of version 15 with a shared archive_command, and installs version 17.
func newArchivingSite(t *testing.T, witness bool) *majorSite {
	s := newMajorSite(t, 15, witness, "", func(h1 *machine) {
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
	s := newArchivingSite(t, false)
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

	var last string
	out, err := s.upgrade("h3", "17", func(line string) bool {
		if strings.Contains(line, "Existing backups") {
			last = strings.TrimSpace(h1.sql("app", "SELECT pg_walfile_name(pg_current_wal_insert_lsn())"))
		}
		if strings.Contains(line, "running pg_upgrade") {
			h1.run("chmod 500 /tmp/15")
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
	s.finish()
	s.checkAndFailOver()
}
