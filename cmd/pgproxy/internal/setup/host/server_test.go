package host

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
)

func TestCheckPrograms(t *testing.T) {
	s := &Server{BinDirectory: t.TempDir()}
	install := func(programs ...string) {
		for _, name := range programs {
			if err := os.WriteFile(filepath.Join(s.BinDirectory, name), nil, 0o700); err != nil {
				t.Fatal(err)
			}
		}
	}
	install("postgres", "pg_ctl", "pg_controldata", "pg_rewind", "pg_basebackup")
	setuptest.WantError(t, "without pg_waldump", s.CheckPrograms(), "cannot run pg_waldump")
	install("pg_waldump")
	setuptest.WantError(t, "with all programs", s.CheckPrograms(), "")
}

// hostWith returns a root directory with the given files.
func hostWith(t *testing.T, files map[string]string) string {
	t.Helper()
	root := t.TempDir()
	for name, content := range files {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestChooseOwnBuild(t *testing.T) {
	const unit, found = "etc/systemd/system/engine.service", "/srv/db /opt/db/bin engine.service"
	pgdata := func(unit string) string { return map[string]string{"variable.service": "/srv/db"}[unit] }
	for _, c := range []struct {
		files      map[string]string
		flag, want string
	}{
		{map[string]string{unit: "[Service]\nExecStart=/opt/db/bin/postgres -D /srv/db/\n"}, "", found},
		{map[string]string{unit: `ExecStart=/opt/db/bin/pg_ctl start --pgdata="/srv/db" -w`}, "", found},
		{map[string]string{"usr/lib/systemd/system/variable.service": "ExecStart=/opt/db/bin/postgres -D ${PGDATA}"}, "", "/srv/db /opt/db/bin variable.service"},
		{map[string]string{unit: "ExecStart=/opt/db/bin/pg_basebackup -D /srv/db"}, "", "no PostgreSQL server was found"},
		{map[string]string{"srv/db/postmaster.opts": `/opt/db/bin/postgres "-D" "/srv/db"`, "opt/db/bin/postgres": "", "usr/bin/postgres": ""}, "srv/db", "/srv/db /opt/db/bin "},
		{map[string]string{"srv/db/postmaster.opts": "/gone/postgres\n", "usr/bin/postgres": ""}, "srv/db", "/srv/db /usr/bin "},
		{
			map[string]string{unit: "ExecStart=/usr/bin/postgres -D /var/lib/pgsql/data", "usr/bin/postgres": "", "var/lib/pgsql/data/postgresql.conf": ""},
			"", "/var/lib/pgsql/data /usr/bin postgresql.service engine.service",
		},
	} {
		root, flags := hostWith(t, c.files), ServerFlags{}
		if c.flag != "" {
			flags.DataDirectory = filepath.Join(root, c.flag)
		}
		var got string
		if s, err := flags.choose(root, pgdata); err != nil {
			got, _, _ = strings.Cut(err.Error(), " on this host")
		} else {
			got = strings.ReplaceAll(s.DataDirectory+" "+s.BinDirectory+" "+strings.Join(s.units(), " "), root, "")
		}
		if got != c.want {
			t.Errorf("choose with %q = %q, want %q", c.files, got, c.want)
		}
	}
}

func TestGuardedUnits(t *testing.T) {
	s, other := &Server{DataDirectory: "/srv/18"}, &Server{DataDirectory: "/srv/17"}
	root := hostWith(t, map[string]string{member.NoRestartFile("new.service"): s.noRestart(), member.NoRestartFile("old.service"): other.noRestart()})
	if got, want := s.guardedUnits(root), []string{"new.service"}; !slices.Equal(got, want) {
		t.Errorf("guardedUnits = %q, want %q", got, want)
	}
}

func TestInitialSuperusers(t *testing.T) {
	row := func(oid byte, name string) string {
		return string([]byte{oid, 0, 0, 0}) + name + strings.Repeat("\x00", 64-len(name)) + "\x01\x01"
	}
	catalog := "\n\x00\x00\x00short\x00\x01" + row(11, "other") + row(10, "db root")
	if got, want := initialSuperusers([]byte(catalog)), []string{"db root"}; !slices.Equal(got, want) {
		t.Errorf("initialSuperusers = %q, want %q", got, want)
	}
}

func TestWithShared(t *testing.T) {
	shared := map[string]string{"max_connections": "150", "work_mem": "8MB", "restore_command": "shared", "archive_command": `cp %p '/a'`}
	got, added := withShared("max_connections = '100'\nwork_mem = '8MB'\nrestore_command = 'tool'", shared)
	if want := "archive_command = 'cp %p ''/a'''\nmax_connections = '150'\n"; !strings.HasSuffix(got, "'tool'\n"+want) || len(added) != 2 {
		t.Errorf("withShared = %q, %q, want only these lines added: %q", got, added, want)
	}
}
