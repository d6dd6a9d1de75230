package operations

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/loops"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// running is a started pgproxy together with a client of its operator API.
type running struct {
	*proxytest.Proxy
	t      *testing.T
	binary string
	pcp    *pcp.Client
}

func startRunning(t *testing.T) *running {
	t.Helper()
	binary := proxytest.Build(t)
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1})
	if err := c.Primary().Exec(t.Context(), pgtest.AppDatabase, "CREATE TABLE n (n int); ALTER TABLE n OWNER TO app"); err != nil {
		t.Fatal(err)
	}
	p := proxytest.StartWith(t, binary, c, proxytest.Options{
		Balance: "mode: statement", Sections: "pool: {mode: session}\n",
		Metrics: true, Operator: true,
	})
	client, err := pcp.NewClient(pcp.Target{Socket: p.Socket})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return &running{Proxy: p, t: t, binary: binary, pcp: client}
}

// edit changes the configuration file. changes holds pairs of old and new strings. The file is replaced by a
// rename, as editors do.
func (r *running) edit(changes ...string) {
	r.t.Helper()
	data, err := os.ReadFile(r.Config)
	if err != nil {
		r.t.Fatal(err)
	}
	content := string(data)
	for pair := range slices.Chunk(changes, 2) {
		if !strings.Contains(content, pair[0]) {
			r.t.Fatalf("no %q in the file", pair[0])
		}
		content = strings.Replace(content, pair[0], pair[1], 1)
	}
	if err := os.WriteFile(r.Config+".new", []byte(content), 0o600); err != nil {
		r.t.Fatal(err)
	}
	if err := os.Rename(r.Config+".new", r.Config); err != nil {
		r.t.Fatal(err)
	}
}

// awaitEvent waits for an event of the given kind whose text contains part.
func (r *running) awaitEvent(kind, part string) {
	r.t.Helper()
	await.True(r.t, "an event "+kind+" contains "+part, func() bool {
		all, err := r.pcp.Events(r.t.Context())
		return err == nil && slices.ContainsFunc(all, func(e pcp.Event) bool { return e.Kind == kind && strings.Contains(e.Text, part) })
	})
}

func (r *running) connect() (*pgx.Conn, error) {
	return pgx.Connect(r.t.Context(), r.DSN(pgtest.AppDatabase, pgtest.AppUser))
}

func (r *running) mustConnect() *pgx.Conn {
	r.t.Helper()
	conn, err := r.connect()
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// metric returns the value of a metric that has no labels, or "" if it is missing.
func (r *running) metric(name string) string {
	r.t.Helper()
	res, err := http.Get(r.Metrics)
	if err != nil {
		r.t.Fatal(err)
	}
	defer res.Body.Close()
	data, err := io.ReadAll(res.Body)
	if err != nil {
		r.t.Fatal(err)
	}
	for line := range strings.Lines(string(data)) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

// check runs pgproxy check and returns its output after the first line.
func (r *running) check(config string) string {
	r.t.Helper()
	cmd := exec.Command(r.binary, "check", "-c", config)
	var warnings strings.Builder
	cmd.Stderr = &warnings
	out, err := cmd.Output()
	if err != nil {
		r.t.Fatalf("check: %v\n%s%s", err, out, &warnings)
	}
	first, rest, _ := strings.Cut(string(out), "\n")
	if first != config+": ok" {
		r.t.Errorf("check says %q", out)
	}
	return rest
}

func code(err error) string {
	if pe, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pe.Code
	}
	return ""
}

// TestReload checks reloads that are triggered by a changed file, by SIGHUP and by the reload command.
func TestReload(t *testing.T) {
	r := startRunning(t)
	old := r.mustConnect()
	if got := r.check(r.Config); got != "test is running with this configuration\n" {
		t.Errorf("check: %q", got)
	}

	// pgproxy detects a changed file without a command.
	r.edit("drain: 1s", "drain: 1s, max_clients: 1")
	await.True(t, "the new bound holds", func() bool {
		conn, err := r.connect()
		if err == nil {
			_ = conn.Close(t.Context())
		}
		return code(err) == "53300"
	})
	if got := r.metric("pgproxy_config_reload_success"); got != "1" {
		t.Errorf("config_reload_success %s", got)
	}
	if err := old.Ping(t.Context()); err != nil {
		t.Errorf("a session that was there: %v", err)
	}

	// An invalid file is rejected, and all its errors are logged.
	r.edit("max_clients: 1", "max_clients: 0, levitate: 1")
	r.Signal(t, syscall.SIGHUP)
	await.True(t, "the fault is counted", func() bool { return r.metric("pgproxy_config_reload_success") == "0" })
	await.True(t, "the faults are in the log", func() bool {
		log := r.Log()
		return strings.Contains(log, "levitate") && strings.Contains(log, "listen.max_clients: want 1 to")
	})
	if _, err := r.pcp.Reload(t.Context()); err == nil || !strings.Contains(err.Error(), "levitate") {
		t.Errorf("the order is answered %v", err)
	}
	if _, err := r.connect(); code(err) != "53300" {
		t.Errorf("a faulty file was taken: %v", err)
	}
	r.awaitEvent("file_faulty", "levitate")

	// A change that needs a restart is reported but not applied.
	n := strconv.Itoa(loops.Count())
	r.edit("max_clients: 0, levitate: 1", "max_clients: 100", "loops: "+n, "loops: 7", "pool: {mode: session}", "pool: {mode: transaction, size: 7}")
	got, err := r.pcp.Reload(t.Context())
	const restart = "; a restart is needed for: listen.loops"
	want := "test reloaded its configuration; changed: listen.loops " + n + " -> 7, listen.max_clients 1 -> 100, pool.mode session -> transaction, pool.size 50 -> 7" + restart
	// pgproxy may already have applied the other changes, because it detects a changed file within two seconds.
	if late := "test reloaded its configuration; changed: listen.loops " + n + " -> 7" + restart; err != nil || got != want && got != late {
		t.Errorf("%q, %v; want %q", got, err, want)
	}
	r.awaitEvent("file_mended", "")
	r.mustConnect()
	if got, want := r.check(r.Config), "test is running with a different configuration; the changed keys take effect after:\n  a restart  listen.loops\n"; got != want {
		t.Errorf("check: %q, want %q", got, want)
	}
	// Use a separate file, because pgproxy would apply a change to its own file within two seconds.
	planned := r.Config + ".planned"
	data, err := os.ReadFile(r.Config)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(planned, []byte(strings.Replace(string(data), "level: debug", "level: info", 1)), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := r.check(planned); !strings.Contains(got, "  a reload   log.level\n") {
		t.Errorf("check: %q", got)
	}
}

// TestReloadBackends checks that a reload can change weights, remove a server and add it again.
func TestReloadBackends(t *testing.T) {
	r := startRunning(t)
	nodes := func() string {
		all, err := r.Nodes(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		var b strings.Builder
		for _, n := range all {
			b.WriteString(n["node_id"] + " " + n["status"] + " " + n["lb_weight"] + "\n")
		}
		return b.String()
	}
	standby := ""
	data, err := os.ReadFile(r.Config)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(data)) {
		if strings.Contains(line, "weight: 1,") {
			standby = line
		}
	}
	r.edit("weight: 0,", "weight: 3,")
	await.True(t, "the weights are others", func() bool { return nodes() == "0 up 0.750000\n1 up 0.250000\n" })
	r.awaitEvent("node_changed", "weight 0 -> 3")
	r.edit(standby, "")
	if _, err := r.pcp.Reload(t.Context()); err != nil {
		t.Fatal(err)
	}
	await.True(t, "the standby is gone", func() bool { return nodes() == "0 up 1.000000\n" })
	await.True(t, "it is not probed any more", func() bool {
		got, err := r.pcp.Health(t.Context())
		return err == nil && len(got) == 1
	})
	r.edit("weight: 3,", "weight: 1,")
	r.edit("\n  - {name", "\n"+standby+"  - {name")
	r.Signal(t, syscall.SIGHUP)
	await.True(t, "the standby is back", func() bool { return nodes() == "0 up 0.500000\n1 up 0.500000\n" })
}

// TestPause checks that reads continue on the standby during a pause, and that writes wait until the resume
// command.
func TestPause(t *testing.T) {
	r := startRunning(t)
	ctx := t.Context()
	writer, reader := r.mustConnect(), r.mustConnect()
	first := r.mustConnect()
	await.True(t, "reads go to the standby", func() bool { // This requires the catalog to be loaded.
		var route, why string
		if _, err := first.Exec(ctx, "SELECT count(*) FROM n"); err != nil {
			t.Fatal(err)
		}
		if err := first.QueryRow(ctx, "SHOW pgproxy_route", pgx.QueryExecModeSimpleProtocol).Scan(&route, &why); err != nil {
			t.Fatal(err)
		}
		return route == "standby"
	})
	tx, err := writer.Begin(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := tx.Exec(ctx, "INSERT INTO n VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	if got, err := r.pcp.Pause(ctx, 0, 0, func([]pcp.Session) error { return nil }); err != nil || got != "paused; 1 transaction is still running on the primary: 1 through test" {
		t.Errorf("%q, %v", got, err)
	}
	queued := make(chan error, 1)
	newcomer := r.mustConnect()
	go func() {
		_, err := newcomer.Exec(ctx, "INSERT INTO n VALUES (2)")
		queued <- err
	}()
	await.True(t, "the write is queued", func() bool {
		all, err := r.pcp.Sessions(ctx)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range all {
			if s.State == "held" {
				return true
			}
		}
		return false
	})
	var standby bool
	if err := reader.QueryRow(ctx, "SELECT count(*) = 0 FROM n").Scan(&standby); err != nil || !standby {
		t.Errorf("a read during the pause: %t, %v", standby, err)
	}
	if w, err := r.pcp.Watchdog(ctx); err != nil || w.Paused == nil || !strings.HasPrefix(w.Paused.Reason, "ordered by ") {
		t.Errorf("%+v, %v", w, err)
	}
	quiet := make(chan error, 1)
	go func() {
		got, err := r.pcp.Pause(ctx, time.Minute, 0, func([]pcp.Session) error { return nil })
		if err == nil && !strings.HasSuffix(got, "nothing runs on the primary") {
			err = errors.New(got)
		}
		quiet <- err
	}()
	if err := tx.Commit(ctx); err != nil {
		t.Error(err)
	}
	if err := <-quiet; err != nil {
		t.Error(err)
	}
	select {
	case err := <-queued:
		t.Errorf("not queued: %v", err)
	default:
	}
	if got, err := r.pcp.Resume(ctx); err != nil || !strings.HasPrefix(got, "resumed after ") {
		t.Errorf("%q, %v", got, err)
	}
	if err := <-queued; err != nil {
		t.Error(err)
	}
}
