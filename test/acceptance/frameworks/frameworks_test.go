package frameworks

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// applications lists the test applications. run does the work and prints the results. logins is the number of
// connections that the application opens if all its threads are active at the same time.
var applications = []struct {
	name   string
	logins int
	run    func(ctx context.Context, to target, out io.Writer) error
}{
	{"Django", 5, program("/usr/bin/python3", "python/django_app.py")},
	{"SQLAlchemy", 5, program("/usr/bin/python3", "python/sqlalchemy_app.py")},
	{"ActiveRecord", 8, program("/usr/bin/ruby", "ruby/app.rb")},
	{"TypeORM", 6, program("node", "node/typeorm.js")},
	{"Sequelize", 5, program("node", "node/sequelize.js")},
	{"Knex", 4, program("node", "node/knex.js")},
	{"GORM", 5, runGORM},
	{"pgxpool", 5, runPool},
}

// A target is the port on 127.0.0.1 and the role that an application connects with. Each application has its
// own role, so it starts with an empty pool in pgproxy.
type target struct {
	port int
	role string
}

// program returns a function that runs an interpreter with the given arguments.
func program(interpreter string, args ...string) func(context.Context, target, io.Writer) error {
	return func(ctx context.Context, to target, out io.Writer) error {
		var stderr bytes.Buffer
		cmd := exec.CommandContext(ctx, interpreter, args...)
		cmd.Env = []string{
			"PATH=" + os.Getenv("PATH"), "HOME=/nonexistent", "LC_ALL=C.UTF-8", "PYTHONDONTWRITEBYTECODE=1",
			"PGHOST=127.0.0.1", fmt.Sprintf("PGPORT=%d", to.port), "PGDATABASE=" + pgtest.AppDatabase,
			"PGUSER=" + to.role, "PGPASSWORD=" + pgtest.Password(to.role),
		}
		cmd.Stdout, cmd.Stderr = out, &stderr
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("%s: %w\n%s", args, err, stderr.String())
		}
		return nil
	}
}

// TestFrameworks runs each application directly and through pgproxy in both pool modes, and compares the
// output. The tuned mode is transaction mode with pool.prepare and balance.transactions: until_write.
func TestFrameworks(t *testing.T) {
	// Three proxies keep the idle connections of all applications. A full server would refuse logins, and those count too.
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"log_connections": "on", "max_connections": "300"}})
	binary := proxytest.Build(t)
	proxies := map[string]*proxytest.Proxy{}
	modes := []string{"session", "transaction", "tuned"}
	for _, mode := range modes {
		pool := strings.Replace(mode, "tuned", "transaction", 1)
		proxies[mode] = proxytest.StartWith(t, binary, c, proxytest.Options{
			Balance: "mode: statement", Sections: fmt.Sprintf("pool: {mode: %s}\n", pool), Watched: true, Tuned: mode == "tuned",
		})
	}
	for _, app := range applications {
		t.Run(app.name, func(t *testing.T) {
			role := strings.ToLower(app.name)
			execute(t, c, fmt.Sprintf("CREATE ROLE %s LOGIN PASSWORD '%s'", role, pgtest.Password(role)))
			direct, logins := answers(t, c, target{c.Primary().Port, role}, app.run)
			t.Logf("directly: %d logins", logins)
			for _, mode := range modes {
				t.Run(mode, func(t *testing.T) {
					got, n := answers(t, c, target{proxies[mode].Port, role}, app.run)
					t.Logf("%d logins on the primary", n)
					if n > max(logins, app.logins) {
						t.Errorf("%d logins on the primary, %d directly", n, logins)
					}
					compare(t, direct, got)
				})
			}
		})
	}
	proxies["tuned"].CheckUsed(t, proxytest.PreparedReads, proxytest.ReplacedConstants)
}

// answers runs an application in an empty schema. It returns the lines that the application printed and the
// number of logins of its role on the primary.
func answers(t *testing.T, c *pgtest.Cluster, to target, run func(context.Context, target, io.Writer) error) (lines []string, logins int) {
	t.Helper()
	execute(t, c, "DROP SCHEMA public CASCADE; CREATE SCHEMA public AUTHORIZATION "+to.role)
	before := countLogins(t, c, to.role)
	var out bytes.Buffer
	if err := run(t.Context(), to, &out); err != nil {
		t.Fatalf("%v\n%s", err, out.String())
	}
	return strings.Split(out.String(), "\n"), countLogins(t, c, to.role) - before
}

// execute runs statements directly on the primary, as the superuser.
func execute(t *testing.T, c *pgtest.Cluster, sql string) {
	t.Helper()
	if err := c.Primary().Exec(t.Context(), pgtest.AppDatabase, sql); err != nil {
		t.Fatal(err)
	}
}

func countLogins(t *testing.T, c *pgtest.Cluster, role string) int {
	t.Helper()
	log, err := os.ReadFile(filepath.Clean(c.Primary().LogFile))
	if err != nil {
		t.Fatal(err)
	}
	return bytes.Count(log, []byte("connection authorized: user="+role+" "))
}

// compare fails the test at the first line that differs.
func compare(t *testing.T, direct, got []string) {
	t.Helper()
	for i := range max(len(direct), len(got)) {
		var want, have string
		if i < len(direct) {
			want = direct[i]
		}
		if i < len(got) {
			have = got[i]
		}
		if want != have {
			t.Errorf("line %d\ndirectly:        %s\nthrough pgproxy: %s", i+1, want, have)
			return
		}
	}
}
