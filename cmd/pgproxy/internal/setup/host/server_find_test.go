package host

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// movedData stands for a host on which a drop-in has moved the data of PostgreSQL 14.
func movedData(unit string) string {
	return map[string]string{"postgresql-14.service": "/srv/moved"}[unit]
}

func TestChooseServer(t *testing.T) {
	const (
		debian = "etc/postgresql/15/main/postgresql.conf"
		pgdg   = "usr/pgsql-17/bin/postgres var/lib/pgsql/17/data/postgresql.conf"
		unused = "usr/pgsql-16/bin/postgres var/lib/pgsql/16/backups"
	)
	for _, tc := range []struct{ files, flag, want string }{
		{debian, "", "/var/lib/postgresql/15/main /usr/lib/postgresql/15/bin postgresql@15-main.service"},
		{pgdg + " " + unused, "", "/var/lib/pgsql/17/data /usr/pgsql-17/bin postgresql-17.service"},
		{unused, "", "/var/lib/pgsql/16/data /usr/pgsql-16/bin postgresql-16.service"},
		{"usr/bin/postgres var/lib/pgsql/data/postgresql.conf", "", "/var/lib/pgsql/data /usr/bin postgresql.service"},
		{debian + " " + pgdg, "", "--data-directory /var/lib/pgsql/17/data"},
		{debian + " " + pgdg, "var/lib/pgsql/17/data", "postgresql-17.service"},
		{pgdg, "srv/db", "/srv/db /usr/pgsql-17/bin "},
		{pgdg + " " + unused, "srv/db", "use --bin-directory"},
		{"usr/pgsql-14/bin/postgres var/lib/pgsql/14/data/x srv/moved/postgresql.conf", "", "/srv/moved /usr/pgsql-14/bin postgresql-14.service"},
		{"usr/pgsql-14/bin/postgres srv/moved/postgresql.conf", "srv/moved", "postgresql-14.service"},
		{"", "", "no PostgreSQL server was found"},
	} {
		root := t.TempDir()
		for file := range strings.FieldsSeq(tc.files) {
			path := filepath.Join(root, file)
			if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, nil, 0o644); err != nil {
				t.Fatal(err)
			}
		}
		var flags ServerFlags
		if tc.flag != "" {
			flags.DataDirectory = filepath.Join(root, tc.flag)
		}
		s, err := flags.choose(root, movedData)
		got := fmt.Sprint(err)
		if err == nil {
			got = s.DataDirectory + " " + s.BinDirectory + " " + s.Unit
		}
		if got = strings.ReplaceAll(got, root, ""); !strings.Contains(got, tc.want) {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}

func TestDataDirectoryInIncludedFile(t *testing.T) {
	root := t.TempDir()
	dir := filepath.Join(root, "etc/postgresql/15/main")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string]string{"postgresql.conf": "data_directory = '/old'\ninclude 'site'\n", "site": "Data_Directory '/srv/db'\n"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if s, err := (ServerFlags{}).choose(root, movedData); err != nil || s.DataDirectory != "/srv/db" {
		t.Errorf("choose = %+v, %v, want the data directory /srv/db", s, err)
	}
}
