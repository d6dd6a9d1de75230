package member

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent"
)

func TestBootFault(t *testing.T) {
	debian := &agent.Config{DataDirectory: "/var/lib/postgresql/15/main", ConfigFile: "/etc/postgresql/15/main/postgresql.conf"}
	for _, c := range []struct {
		name, service, enabled, masked string
		agent                          *agent.Config
		want                           string
	}{
		{"after init", "pgproxy", "pgproxy postgresql postgresql@15-other", "", debian, ""},
		{"disabled", "pgproxy", "postgresql", "", debian, "enable pgproxy.service"},
		{"disabled witness", "pgproxy", "cron", "", nil, "enable pgproxy.service"},
		{"masked", "pgproxy", "pgproxy", "pgproxy", debian, "unmask pgproxy.service"},
		{"started by another service", "supervisor", "cron", "", debian, ""},
		{"both", "pgproxy", "postgresql@15-main", "", debian, "enable pgproxy.service, disable postgresql@15-main.service"},
		{"masked server", "pgproxy", "pgproxy postgresql@15-main", "postgresql@15-main", debian, ""},
		{"PGDG", "pgproxy", "pgproxy postgresql-16 postgresql-17", "", &agent.Config{DataDirectory: "/var/lib/pgsql/17/data/"}, "disable postgresql-17.service"},
		{"Red Hat", "pgproxy", "pgproxy postgresql", "", &agent.Config{DataDirectory: "/var/lib/pgsql/data"}, "disable postgresql.service"},
		{"own unit", "pgproxy", "pgproxy db", "", &agent.Config{DataDirectory: "/srv/db"}, "disable db.service"},
		{"unit of another server", "pgproxy", "pgproxy db", "", &agent.Config{DataDirectory: "/srv/d"}, ""},
	} {
		root := t.TempDir()
		for name, text := range map[string]string{
			"proc/self/cgroup":          "0::/system.slice/" + c.service + ".service\n",
			NoRestartFile("db.service"): `# Written by pgproxy for the server in "/srv/db".`,
		} {
			path := filepath.Join(root, name)
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
				t.Fatal(err)
			}
		}
		for dir, units := range map[string]string{"multi-user.target.wants": c.enabled, "": c.masked} {
			for unit := range strings.FieldsSeq(units) {
				path := filepath.Join(root, unitDirectory, dir, unit+".service")
				if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.Symlink(os.DevNull, path)); err != nil {
					t.Fatal(err)
				}
			}
		}
		text := bootFault(root, "h2", c.agent)
		var commands []string
		for _, m := range regexp.MustCompile("on h2, run `sudo systemctl ([^`]+)`").FindAllStringSubmatch(text, -1) {
			commands = append(commands, m[1])
		}
		if got := strings.Join(commands, ", "); got != c.want {
			t.Errorf("%s: %q advises %q, want %q", c.name, text, got, c.want)
		}
	}
	if got := bootFault(t.TempDir(), "h2", debian); got != "" {
		t.Errorf("bootFault without systemd = %q, want nothing", got)
	}
}
