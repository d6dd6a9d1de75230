package clusters

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/loops"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// binary is the path of the pgproxy under test.
var binary string

func TestMain(m *testing.M) { os.Exit(proxytest.Main(m, &binary)) }

// patience limits a login or a query, which normally takes less than a second.
const patience = time.Minute

// startCluster starts PostgreSQL servers that are set up for pgproxy.
func startCluster(t *testing.T, o pgtest.Options) *pgtest.Cluster {
	t.Helper()
	c := pgtest.StartCluster(t, o)
	proxytest.SetUp(t, binary, c, "postgres")
	return c
}

// backends returns the key backends for the servers of c.
func backends(c *pgtest.Cluster) string {
	var all []string
	for _, s := range c.Servers {
		all = append(all, fmt.Sprintf("{name: %s, address: %q}", s.Name, s.Address()))
	}
	return "backends: [" + strings.Join(all, ", ") + "]"
}

// route returns an entry of routes that leads from a database named after a cluster to that cluster.
func route(cluster string) string {
	return fmt.Sprintf("{database: %[1]s, cluster: %[1]s, dbname: %s}", cluster, pgtest.AppDatabase)
}

// front is a pgproxy in front of clusters.
type front struct {
	*proxytest.Proxy
	t      *testing.T
	dir    string
	port   int
	status string // address of the status port
	common string // sections that every version of the configuration has
}

// newFront prepares a directory for a pgproxy that listens on the given addresses.
func newFront(t *testing.T, name, clients, status string) *front {
	t.Helper()
	dir, err := os.MkdirTemp("", "clusters") // a path from t.TempDir may be too long for a Unix socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	f := &front{t: t, dir: dir, status: status}
	f.port, _ = strconv.Atoi(clients[strings.LastIndexByte(clients, ':')+1:])
	f.common = fmt.Sprintf(`name: %s
data_dir: data
listen: {address: %q, loops: %d, tls: {mode: disable}, drain: 1s, startup: {max_half_open: %d}}
monitor: {user: %s, password_file: monitor.password}
metrics: {listen: %q}
pcp: {listen: "", unix_socket: pcp.sock}
`, name, clients, loops.Count(), maxHalfOpen, pgtest.MonitorUser, status)
	f.write("monitor.password", pgtest.Password(pgtest.MonitorUser))
	return f
}

// maxHalfOpen is listen.startup.max_half_open. It is small so that a test can exceed it.
const maxHalfOpen = 16

// newLocalFront prepares a pgproxy on free ports of the loopback interface.
func newLocalFront(t *testing.T) *front {
	t.Helper()
	return newFront(t, "p1", pgtest.FreePort(t).Address(), pgtest.FreePort(t).Address())
}

func (f *front) path(name string) string { return filepath.Join(f.dir, name) }

func (f *front) write(name, content string) {
	f.t.Helper()
	must(f.t, os.MkdirAll(filepath.Dir(f.path(name)), 0o700))
	must(f.t, os.WriteFile(f.path(name), []byte(content), 0o600))
}

// start runs pgproxy with the given sections. command is exec.CommandContext or a function like it.
func (f *front) start(command func(context.Context, string, ...string) *exec.Cmd, sections string) {
	f.t.Helper()
	f.write("pgproxy.yaml", f.common+sections)
	f.Proxy = proxytest.Run(f.t, command(context.Background(), binary, "run", "-c", f.path("pgproxy.yaml")), f.port)
}

// reload replaces the sections, and returns the output of pgproxy reload.
func (f *front) reload(sections string, wantStatus int) string {
	f.t.Helper()
	f.write("pgproxy.yaml", f.common+sections)
	return f.expect(wantStatus, "", "reload")
}

// command runs pgproxy with args, and returns its output and its exit status.
func (f *front) command(args ...string) (output string, status int) {
	f.t.Helper()
	cmd := exec.CommandContext(f.t.Context(), binary, args...)
	cmd.Env = append(os.Environ(), "PGPROXY_SOCKET="+f.path("pcp.sock"))
	out, err := cmd.CombinedOutput()
	if _, exited := errors.AsType[*exec.ExitError](err); err != nil && !exited {
		f.t.Fatal(err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

// compare returns an error unless got has the wanted status and matches the regular expression.
func compare(what, got string, status, wantStatus int, pattern string) error {
	if status != wantStatus || !regexp.MustCompile("(?m)"+pattern).MatchString(got) {
		return fmt.Errorf("%s: status %d, want %d and %q in:\n%s", what, status, wantStatus, pattern, got)
	}
	return nil
}

// expect runs a command, checks its exit status and its output, and returns the output.
func (f *front) expect(wantStatus int, pattern string, args ...string) string {
	f.t.Helper()
	out, status := f.command(args...)
	must(f.t, compare(strings.Join(args, " "), out, status, wantStatus, pattern))
	return out
}

// await repeats a command until it has the given exit status and output.
func (f *front) await(wantStatus int, pattern string, args ...string) {
	f.t.Helper()
	await.Until(f.t, "the command has the expected result", func(context.Context) error {
		out, status := f.command(args...)
		return compare(strings.Join(args, " "), out, status, wantStatus, pattern)
	}, await.Every(100*time.Millisecond)) // each check starts a process
}

// get requests a path of the status port, checks the HTTP status and the body, and returns the body.
func (f *front) get(wantStatus int, pattern, path string) string {
	f.t.Helper()
	req, err := http.NewRequestWithContext(f.t.Context(), http.MethodGet, "http://"+f.status+path, nil)
	must(f.t, err)
	res, err := http.DefaultClient.Do(req)
	must(f.t, err)
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	must(f.t, err)
	must(f.t, compare(path, string(body), res.StatusCode, wantStatus, pattern))
	return string(body)
}

// connect logs in to a database through pgproxy.
func (f *front) connect(ctx context.Context, database string) (*pgconn.PgConn, error) {
	return pgconn.Connect(ctx, f.DSN(database, pgtest.AppUser))
}

// connector logs in to one database.
type connector func(context.Context) (*pgconn.PgConn, error)

func (f *front) connector(database string) connector {
	return func(ctx context.Context) (*pgconn.PgConn, error) { return f.connect(ctx, database) }
}

func (f *front) session(database string) *pgconn.PgConn {
	f.t.Helper()
	return f.connector(database).session(f.t)
}

// session returns a connection that stays open until the test ends. It waits for pgproxy to start.
func (connect connector) session(t *testing.T) (conn *pgconn.PgConn) {
	t.Helper()
	await.Until(t, "a client logs in", func(context.Context) (err error) {
		conn, err = connect(t.Context())
		return err
	})
	t.Cleanup(func() { _ = conn.Conn().Close() })
	return conn
}

// query runs sql and returns the first value of its last result, or "" if that result has no rows.
func query(ctx context.Context, conn *pgconn.PgConn, sql string) (string, error) {
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil || len(results[len(results)-1].Rows) == 0 {
		return "", err
	}
	return string(results[len(results)-1].Rows[0][0]), nil
}

func mustQuery(t *testing.T, conn *pgconn.PgConn, sql string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	value, err := query(ctx, conn, sql)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return value
}

// primaryPort is a write that returns the port of the server that ran it.
const primaryPort = "SELECT current_setting('port'), txid_current()"

// expectServer checks that writes on conn go to the server s.
func expectServer(t *testing.T, conn *pgconn.PgConn, s *pgtest.Server) {
	t.Helper()
	if got := mustQuery(t, conn, primaryPort); got != strconv.Itoa(s.Port) {
		t.Fatalf("the write went to port %s, want %d", got, s.Port)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		late.Fatal(t, err)
	}
}
