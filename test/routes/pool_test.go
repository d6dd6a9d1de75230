package routes

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// awaitWaiting waits until a client is queued for a server connection.
func (r *routed) awaitWaiting() {
	r.t.Helper()
	await.True(r.t, "a client is queued", func() bool {
		pools, err := r.operator.Pools(r.t.Context())
		must(r.t, err)
		return slices.ContainsFunc(pools, func(p pcp.Pool) bool { return p.Waiting > 0 })
	})
}

func TestBoundedSessionPool(t *testing.T) {
	const routes = "routes: [{database: app, user: anna, pool: {size: 2, bounded: true}}]\n"
	p := start(t, 0, proxytest.Options{Sections: "pool: {wait: 1m}\n" + routes})
	first, second := p.connect("app", "anna"), p.connect("app", "anna")
	p.want(first, "CREATE TEMP TABLE mine (n int)", "")
	pid := p.run(first, "SELECT pg_backend_pid()")
	p.want(second, "SELECT 1", "1")
	for range 3 { // another user has no route, and so no bound
		p.want(p.connect("app", "bert"), "SELECT 1", "1")
	}

	third, result := p.connect("app", "anna"), make(chan string)
	go func() { result <- p.run(third, "SELECT pg_backend_pid(), to_regclass('mine') IS NULL") }()
	p.awaitWaiting()
	p.want(second, "SELECT count(*) FROM pg_stat_activity WHERE usename = 'anna'", "2")
	must(t, first.Close(t.Context()))
	if got := <-result; got != pid+" t" {
		t.Errorf("the waiting client got %q, want process %s without the temporary table", got, pid)
	}

	// A queued statement can be canceled, and fails after pool.wait.
	fourth := p.connect("app", "anna")
	go func() { result <- p.run(fourth, "SELECT 1") }()
	p.awaitWaiting()
	must(t, fourth.CancelRequest(t.Context()))
	if got := <-result; got != "57014" {
		t.Errorf("the canceled statement returned %q", got)
	}
	p.reload("pool: {wait: 50ms}\n" + routes)
	p.want(fourth, "SELECT 1", "53300")

	// A larger size serves the waiting clients immediately.
	p.reload("pool: {wait: 1m}\n" + routes)
	fifth := p.connect("app", "anna")
	go func() { result <- p.run(fifth, "SELECT 1") }()
	p.awaitWaiting()
	p.reload("pool: {wait: 1m}\nroutes: [{database: app, user: anna, pool: {size: 3, bounded: true}}]\n")
	if got := <-result; got != "1" {
		t.Errorf("after the reload, the waiting client got %q", got)
	}
}

func TestMinimumOfRoute(t *testing.T) {
	p := start(t, 0, proxytest.Options{Sections: "routes: [{database: other, pool: {mode: transaction, min: 3}}]\n"})
	p.want(p.connect("app", "anna"), "SELECT 1", "1")
	conn := p.connect("other", "anna")
	await.True(p.t, "the route has its minimum", func() bool {
		return p.run(conn, "SELECT count(*) FILTER (WHERE datname = 'other') >= 3, count(*) FILTER (WHERE datname = 'app') "+
			"FROM pg_stat_activity WHERE usename = 'anna'") == "t 1"
	})
}

// TestReloadChangesPoolMode checks that old sessions keep their mode, and new ones get the new mode.
func TestReloadChangesPoolMode(t *testing.T) {
	p := start(t, 0, proxytest.Options{Sections: "pool: {mode: session}\n"})
	const pid = "SELECT pg_backend_pid()"
	old := p.connect("app", "anna")
	oldPID := p.run(old, pid)
	for _, sections := range []string{"pool: {mode: transaction, size: 1}\n", "routes: [{database: app, pool: {mode: transaction, size: 1}}]\n"} {
		p.reload(sections)
		a, b := p.connect("app", "anna"), p.connect("app", "anna")
		if shared := p.run(a, pid); shared != p.run(b, pid) || shared == oldPID {
			t.Errorf("%s: the new sessions do not share one connection of their own", sections)
		}
		p.want(old, pid, oldPID)
		p.reload("pool: {mode: session, size: 0}\n")
		p.want(a, "SELECT 1", "1")
		if c, d := p.connect("app", "anna"), p.connect("app", "anna"); p.run(c, pid) == p.run(d, pid) {
			t.Errorf("after %s: two sessions share a connection in session mode", sections)
		}
	}
}

// TestBoundedSessionPoolWithStandby checks that connections to a standby never keep a client from working.
func TestBoundedSessionPoolWithStandby(t *testing.T) {
	p := start(t, 1, proxytest.Options{
		Balance:  "consistency: eventual", // The writer's read must choose the standby, even if that has not replayed the write.
		Sections: "pool: {wait: 1m}\nroutes: [{database: app, user: anna, pool: {size: 1, bounded: true}}]\n",
	})
	const write, read = "INSERT INTO t VALUES (1)", "/* pgproxy: standby */ SELECT pg_is_in_recovery()"
	// The hint is only a preference. A reader that has got the primary's only connection must give it back.
	var reader *pgconn.PgConn
	await.Until(t, "a client reads from the standby", func(ctx context.Context) error {
		reader = p.connect("app", "anna")
		if err := await.Equal(p.run(reader, read), "t"); err != nil {
			return errors.Join(err, reader.Close(ctx))
		}
		return nil
	})
	writer := p.connect("app", "anna")
	p.want(writer, write, "")

	// The reader fills the standby's pool, so the writer reads from the primary without waiting.
	soon, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if _, err := writer.Exec(soon, read).ReadAll(); err != nil {
		t.Errorf("the read of a client that has the primary's connection: %v", err)
	}
	_ = writer.Close(t.Context())

	// After a promotion, the idle reader's connection must not fill the pool of the new primary.
	standby := p.pg.Standbys()[0]
	must(t, p.pg.Primary().Kill(t.Context()))
	must(t, p.pg.Promote(t.Context(), standby.Name))
	await.True(p.t, "pgproxy follows the promotion", func() bool {
		conn, err := p.dial("app", "bert", "")
		return err == nil && p.run(conn, write) == ""
	})
	writer = p.connect("app", "anna")
	p.want(writer, write, "")
	must(t, writer.Close(t.Context()))
	p.want(reader, write, "")
}
