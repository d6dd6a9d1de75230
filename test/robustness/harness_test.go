package robustness

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

const (
	// hangTimeout is the timeout for any operation that could hang.
	hangTimeout = time.Minute
	// maxGrowth is the number of bytes by which pgproxy's memory may grow for one misbehaving session with
	// messages of any size, or for a flood of half-open connections.
	maxGrowth = memoryFactor * 64 << 20
	// slack is the number of extra file descriptors and goroutines that pgproxy may have at the end of a
	// test, because probes and lookups run in the background. Tests for leaks repeat their action more often
	// than this.
	slack = 12
)

// program is the path of the pgproxy binary under test.
var program string

func TestMain(m *testing.M) { os.Exit(proxytest.Main(m, &program)) }

// A rig is a cluster together with the pgproxy that serves it.
type rig struct {
	cluster *pgtest.Cluster
	proxy   *proxytest.Proxy
}

// startRig starts a primary, the given number of standbys, and pgproxy.
func startRig(t *testing.T, standbys int, o proxytest.Options) *rig {
	t.Helper()
	c := startCluster(t, standbys)
	return &rig{cluster: c, proxy: startProxy(t, c, o)}
}

func startCluster(t *testing.T, standbys int) *pgtest.Cluster {
	t.Helper()
	return pgtest.StartCluster(t, pgtest.Options{Standbys: standbys})
}

func startProxy(t *testing.T, c *pgtest.Cluster, o proxytest.Options) *proxytest.Proxy {
	t.Helper()
	o.Metrics = true
	if o.Balance == "" {
		o.Balance = "mode: statement"
	}
	return proxytest.StartWith(t, program, c, o)
}

// run runs f as a subtest. It then checks that pgproxy has released the resources that f used, and that the
// witness session is unaffected.
func (r *rig) run(t *testing.T, name string, f func(*testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		before := r.usage(t)
		t.Cleanup(func() { // This cleanup runs last, after the test's connections are closed.
			if !t.Failed() {
				r.settled(t, before)
			}
		})
		w := r.newWitness(t)
		f(t)
		w.check(t)
	})
}

// settled waits until pgproxy's resource usage is back to the level of before.
func (r *rig) settled(t *testing.T, before usage) {
	t.Helper()
	await.Until(t, "the usage is back at its earlier level", func(context.Context) error {
		now, err := r.tryUsage(context.Background())
		switch {
		case err != nil:
			return err
		case now.clients > before.clients || now.used > before.used:
			// Lower counts are fine, because earlier sessions may have ended since.
			return fmt.Errorf("%d clients and %d used server connections, %d and %d before", now.clients, now.used, before.clients, before.used)
		case now.files-now.idle > before.files-before.idle+slack:
			return fmt.Errorf("%d file descriptors beside those of idle server connections, %d before", now.files-now.idle, before.files-before.idle)
		case now.goroutines > before.goroutines+slack:
			return fmt.Errorf("%d goroutines, %d before", now.goroutines, before.goroutines)
		}
		return nil
	})
}

// A witness is an uninvolved session that stays in a transaction while a test runs.
type witness struct {
	conn *pgx.Conn
	was  string // backend PID and transaction ID at the start
}

func (r *rig) newWitness(t *testing.T) *witness {
	t.Helper()
	w := &witness{conn: r.connect(t, pgtest.AppUser)}
	mustExec(t, w.conn, "BEGIN")
	must(t, w.identify(t, &w.was))
	return w
}

func (w *witness) identify(t *testing.T, what *string) error {
	t.Helper()
	ctx, done := context.WithTimeout(t.Context(), hangTimeout)
	defer done()
	return w.conn.QueryRow(ctx, "SELECT pg_backend_pid() || '/' || txid_current()").Scan(what)
}

func (w *witness) check(t *testing.T) {
	t.Helper()
	is := ""
	if err := w.identify(t, &is); err != nil || is != w.was {
		t.Errorf("the witness was touched: %v, process and transaction %q, were %q", err, is, w.was)
		return
	}
	mustExec(t, w.conn, "ROLLBACK")
	must(t, w.conn.Close(t.Context()))
}

// connect opens a session through pgproxy. It is closed when the test ends.
func (r *rig) connect(t *testing.T, user string) *pgx.Conn {
	t.Helper()
	return connectTo(t, r.proxy.DSN(pgtest.AppDatabase, user))
}

func connectTo(t *testing.T, dsn string) *pgx.Conn {
	t.Helper()
	ctx, done := context.WithTimeout(t.Context(), hangTimeout)
	defer done()
	conn, err := pgx.Connect(ctx, dsn)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// usage is a snapshot of the resources that pgproxy holds.
type usage struct {
	files, goroutines   int
	clients, used, idle int // numbers of client connections and of used and idle server connections
}

func (r *rig) usage(t *testing.T) usage {
	t.Helper()
	u, err := r.tryUsage(t.Context())
	must(t, err)
	return u
}

func (r *rig) tryUsage(ctx context.Context) (u usage, err error) {
	entries, err := os.ReadDir(procPath(r.proxy.PID(), "fd"))
	if err != nil {
		return u, err
	}
	u.files = len(entries)
	text, err := r.metrics(ctx)
	if err != nil {
		return u, err
	}
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		at := strings.LastIndexByte(line, ' ')
		if at < 0 || line[0] == '#' {
			continue
		}
		name := line[:at]
		n, err := strconv.ParseFloat(line[at+1:], 64)
		if err != nil {
			return u, fmt.Errorf("read metrics: %w", err)
		}
		switch {
		case name == "go_goroutines":
			u.goroutines += int(n)
		case strings.HasPrefix(name, "pgproxy_client_connections"):
			u.clients += int(n)
		case strings.HasPrefix(name, "pgproxy_server_connections") && strings.Contains(name, `"used"`):
			u.used += int(n)
		case strings.HasPrefix(name, "pgproxy_server_connections"):
			u.idle += int(n)
		}
	}
	return u, nil
}

func (r *rig) metrics(ctx context.Context) (string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, r.proxy.Metrics, http.NoBody)
	if err != nil {
		return "", err
	}
	req.Close = true // A kept-alive connection would count among pgproxy's file descriptors.
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", fmt.Errorf("get metrics: %w", err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return string(body), err
}

// bounded runs f and fails the test if pgproxy's peak memory grows by more than maxGrowth.
func (r *rig) bounded(t *testing.T, f func()) {
	t.Helper()
	// Writing 5 resets VmHWM to the current size. See clear_refs in proc(5).
	must(t, os.WriteFile(procPath(r.proxy.PID(), "clear_refs"), []byte("5"), 0))
	before := r.peak(t)
	f()
	if grown := r.peak(t) - before; grown > maxGrowth {
		t.Errorf("pgproxy's memory has grown by %d MB", grown>>20)
	} else {
		t.Logf("pgproxy's memory has grown by %d kB", grown>>10)
	}
}

func procPath(pid int, name string) string { return fmt.Sprintf("/proc/%d/%s", pid, name) }

// peak returns pgproxy's peak resident memory (VmHWM) in bytes.
func (r *rig) peak(t *testing.T) int {
	t.Helper()
	status, err := os.ReadFile(procPath(r.proxy.PID(), "status"))
	must(t, err)
	for line := range strings.Lines(string(status)) {
		if rest, ok := strings.CutPrefix(line, "VmHWM:"); ok {
			kB, err := strconv.Atoi(strings.Fields(rest)[0])
			must(t, err)
			return kB << 10
		}
	}
	t.Fatal("no VmHWM")
	return 0
}

// onPrimary waits until a Boolean query returns true on the primary.
func (r *rig) onPrimary(t *testing.T, format string, args ...any) {
	t.Helper()
	r.on(t, r.cluster.Primary(), format, args...)
}

func (r *rig) on(t *testing.T, s *pgtest.Server, format string, args ...any) {
	t.Helper()
	query := fmt.Sprintf(format, args...)
	conn, err := s.Conn(t.Context(), pgtest.AppDatabase, pgtest.Superuser)
	must(t, err)
	defer conn.Close(context.Background())
	await.Until(t, "the query is true", func(context.Context) error {
		var ok bool
		if err := conn.QueryRow(t.Context(), query).Scan(&ok); err != nil {
			return err
		}
		if !ok {
			return fmt.Errorf("not true: %s", query)
		}
		return nil
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mustExec(t *testing.T, conn *pgx.Conn, sql string) {
	t.Helper()
	ctx, done := context.WithTimeout(t.Context(), hangTimeout)
	defer done()
	if err := conn.PgConn().Exec(ctx, sql).Close(); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
}
