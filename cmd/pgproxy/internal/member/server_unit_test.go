package member

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent"
)

func TestUnguardedUnit(t *testing.T) {
	for _, c := range []struct{ groups, guarded, want string }{
		{"0::/system.slice/postgresql-17.service\n", "postgresql-16.service", "postgresql-17.service"},
		{"0::/system.slice/postgresql-17.service\n", "postgresql-17.service", ""},
		{"0::/system.slice/system-postgresql.slice/postgresql@15-main.service\n", "other.service", "postgresql@15-main.service"},
		{"2:cpu:/\n1:name=systemd:/system.slice/postgresql.service\n", "other.service", "postgresql.service"},
		{"0::/system.slice/pgproxy.service\n", "other.service", ""},
		{"0::/user.slice/user-26.slice/user@26.service/app.slice/postgresql.service\n", "other.service", ""},
	} {
		root := t.TempDir()
		for name, content := range map[string]string{
			"data/postmaster.pid":    "77\n/data\n1700000000\n5432\n/tmp\n*\n1 1\nready\n",
			"proc/77/cgroup":         c.groups,
			NoRestartFile(c.guarded): "",
		} {
			path := filepath.Join(root, name)
			if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if got := unguardedUnit(root, filepath.Join(root, "data")); got != c.want {
			t.Errorf("unguardedUnit in %q with a drop-in for %s = %q, want %q", c.groups, c.guarded, got, c.want)
		}
	}
}

func TestBootRisks(t *testing.T) {
	for _, c := range []struct{ start, options, dropIn, want string }{
		{"# auto\nmanual", "defaults", "", ""},
		{"auto", "defaults", "", "/start.conf lets the host start the server"},
		{"manual", "nofail", "After=other.mount", "systemd may unmount /volume before the server has stopped"},
		{"manual", "nofail", "After=volume.mount", ""},
	} {
		root := t.TempDir()
		for name, text := range map[string]string{
			"start.conf": c.start, VolumesFile: c.dropIn, "etc/fstab": "/dev/b /volume xfs " + c.options, "proc/self/mountinfo": "2 1 8:2 / /volume rw",
		} {
			path := filepath.Join(root, name)
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
				t.Fatal(err)
			}
		}
		if got := strings.TrimPrefix(strings.Join(bootRisks(root, "/volume/data", root+"/postgresql.conf"), ", "), root); got != c.want {
			t.Errorf("bootRisks with %q = %q, want %q", c, got, c.want)
		}
	}
}

func TestReinstalled(t *testing.T) {
	for _, c := range []struct{ file, content, want string }{
		{"start.conf", "auto", "the package's defaults"},
		{"postgresql.conf", "", "does not exist"},
		{"start.conf", "manual", ""},
		{"postgresql.conf", "listen_addresses = '*'", ""},
		{"pg_hba.conf", "host all pgproxy 10.0.0.1/32 scram-sha-256", ""},
		{"pgproxy.yaml", "name: by-hand", ""},
	} {
		dir := t.TempDir()
		files := map[string]string{"pgproxy.yaml": WrittenBy + "init", "start.conf": "auto", "postgresql.conf": "port = 5432", "pg_hba.conf": "local all all peer"}
		files[c.file] = c.content
		for name, content := range files {
			if content == "" {
				continue
			}
			if err := os.WriteFile(filepath.Join(dir, name), []byte(content+"\n"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		a := &agent.Config{DataDirectory: t.TempDir(), ConfigFile: filepath.Join(dir, "postgresql.conf")}
		if got := reinstalled(a, filepath.Join(dir, "pgproxy.yaml")); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("with %q in %s, reinstalled() = %q, want %q", c.content, c.file, got, c.want)
		}
	}
}
