package member

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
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
