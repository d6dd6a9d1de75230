package proxy

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// listeningClient is a client that records the payloads of its notifications, and marks those from its own
// process with "own".
type listeningClient struct {
	*pgx.Conn
	payloads []string
}

func newListeningClient(t *testing.T, s *Server) *listeningClient {
	t.Helper()
	config, err := pgx.ParseConfig(appDSN(s, ""))
	if err != nil {
		t.Fatal(err)
	}
	h := &listeningClient{}
	config.OnNotification = func(c *pgconn.PgConn, n *pgconn.Notification) {
		if n.PID == c.PID() {
			n.Payload += " own"
		}
		h.payloads = append(h.payloads, n.Channel+" "+n.Payload)
	}
	if h.Conn, err = pgx.ConnectConfig(t.Context(), config); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { h.Close(context.Background()) })
	return h
}

// run runs statements, each as a simple query.
func (h *listeningClient) run(t *testing.T, statements ...string) {
	t.Helper()
	for _, sql := range statements {
		if _, err := h.PgConn().Exec(t.Context(), sql).ReadAll(); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
}

// await waits until the client has received n notifications.
func (h *listeningClient) await(t *testing.T, n int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testPatience)
	defer cancel()
	for len(h.payloads) < n {
		if err := h.PgConn().WaitForNotification(ctx); err != nil {
			t.Fatalf("%d of %d notifications, %v", len(h.payloads), n, err)
		}
	}
}

// TestListenersShareAConnection checks that more clients can listen than there are server connections. Each
// must get all its notifications exactly once and in order, whatever else it does.
func TestListenersShareAConnection(t *testing.T) {
	l := newLeased(t, 0, func(cfg *Config, _ *Server) { cfg.Pool.Mode, cfg.Pool.Size = pool.Transaction, 2 })
	clients := make([]*listeningClient, 6)
	for i := range clients {
		clients[i] = newListeningClient(t, l.Server)
		clients[i].run(t, `LISTEN jobs; LISTEN "Own `+fmt.Sprint(i)+`"`)
	}
	const rounds = 20
	other := connect(t, l.pg.Primary().DSN(pgtest.AppDatabase, pgtest.AppUser))
	told := make(chan error, 1)
	go func() {
		for i := range rounds {
			if _, err := other.Exec(context.Background(), fmt.Sprintf("NOTIFY jobs, '%d'", i)); err != nil {
				told <- err
				return
			}
		}
		told <- nil
	}()
	for i := range rounds {
		for j, c := range clients {
			own := fmt.Sprintf(`"Own %d"`, j)
			c.run(t, fmt.Sprintf("NOTIFY %s, '%d'", own, i))
			if last := fmt.Sprintf("Own %d %d own", j, i); !slices.Contains(c.payloads, last) {
				t.Fatalf("client %d: ReadyForQuery comes before %q: %q", j, last, c.payloads)
			}
		}
	}
	if err := <-told; err != nil {
		t.Fatal(err)
	}
	for j, c := range clients {
		c.await(t, 2*rounds)
		for _, kind := range []string{"jobs %d", fmt.Sprintf("Own %d %%d own", j)} {
			var want []string
			for i := range rounds {
				want = append(want, fmt.Sprintf(kind, i))
			}
			got := slices.DeleteFunc(slices.Clone(c.payloads), func(n string) bool { return strings.HasPrefix(n, "jobs") != strings.HasPrefix(kind, "jobs") })
			if !slices.Equal(got, want) {
				t.Errorf("client %d has heard %q, want %q", j, got, want)
			}
		}
	}

	c := clients[0]
	c.payloads = nil
	c.run(t, "BEGIN", "UNLISTEN jobs", "ROLLBACK", "BEGIN", "LISTEN never", "ROLLBACK", "NOTIFY jobs, 'still'", "NOTIFY never", "UNLISTEN jobs", "NOTIFY jobs, 'over'", "DISCARD ALL", `NOTIFY "Own 0"`,
		"LISTEN a", "DO $$ BEGIN LISTEN b; END $$", "NOTIFY b")
	if want := []string{"jobs still own", "b  own"}; !slices.Equal(c.payloads, want) {
		t.Errorf("heard %q, want %q", c.payloads, want)
	}
	for _, c := range clients {
		if err := c.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	l.await("h1", "SELECT count(*) FROM pg_stat_activity WHERE query LIKE '%LISTEN%' AND application_name = 'pgproxy' AND datname = 'app'", "0")
}

// TestListenHoldsFromItsCommit checks that a LISTEN is in effect as soon as its transaction is visible to
// other sessions, even before the client has its response. No notification may arrive twice.
func TestListenHoldsFromItsCommit(t *testing.T) {
	l := newLeased(t, 0, func(cfg *Config, _ *Server) { cfg.Pool.Mode = pool.Transaction })
	c := newListeningClient(t, l.Server)
	other := connect(t, l.pg.Primary().DSN(pgtest.AppDatabase, pgtest.AppUser))
	const rounds, each = 10, 20
	var want []string
	for i := range rounds {
		c.run(t, "BEGIN", "SELECT pg_advisory_xact_lock(1)", fmt.Sprintf("LISTEN c%d", i))
		told := make(chan error, 1)
		go func() {
			var sql strings.Builder
			sql.WriteString("SELECT pg_advisory_lock(1); SELECT pg_advisory_unlock(1);")
			for j := range each {
				fmt.Fprintf(&sql, "COMMIT; NOTIFY c%d, '%d';", i, j)
			}
			_, err := other.PgConn().Exec(context.Background(), sql.String()).ReadAll()
			told <- err
		}()
		l.await("h1", "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted", "1")
		c.run(t, "COMMIT")
		if err := <-told; err != nil {
			t.Fatal(err)
		}
		for j := range each {
			want = append(want, fmt.Sprintf("c%d %d", i, j))
		}
		c.await(t, len(want))
	}
	c.run(t, "NOTIFY c0, 'last'")
	if want = append(want, "c0 last own"); !slices.Equal(c.payloads, want) {
		t.Errorf("heard %q, want %q", c.payloads, want)
	}
}

// TestNotifyBeforeListen checks that a client has its own notification when its COMMIT returns, even if it sent the
// notification before its first LISTEN.
func TestNotifyBeforeListen(t *testing.T) {
	l := newShared(t, func(cfg *Config, _ *Server) { cfg.Pool.Mode = pool.Transaction })
	for range 20 {
		c := newListeningClient(t, l.Server)
		c.run(t, "BEGIN", "SELECT pg_notify('job', 'new')", "LISTEN job", "COMMIT")
		if want := []string{"job new own"}; !slices.Equal(c.payloads, want) {
			t.Fatalf("heard %q, want %q", c.payloads, want)
		}
		c.run(t, "UNLISTEN job")
	}
}

// TestListenersHearEverything checks channel names that need quoting or truncation, long payloads, and a
// client that does not read.
func TestListenersHearEverything(t *testing.T) {
	l := newLeased(t, 0, func(cfg *Config, _ *Server) { cfg.Pool.Mode = pool.Transaction })
	c := newListeningClient(t, l.Server)
	other := connect(t, l.pg.Primary().DSN(pgtest.AppDatabase, pgtest.AppUser))
	notify := func(channel, payload string) {
		t.Helper()
		if _, err := other.Exec(t.Context(), "SELECT pg_notify($1, $2)", channel, payload); err != nil {
			t.Fatal(err)
		}
	}
	var want []string
	long := strings.Repeat("ü", 31) + "x" // 63 bytes
	for i, name := range []string{`Größe "a"; b`, `it's \`, long} {
		c.run(t, `LISTEN "`+strings.ReplaceAll(name, `"`, `""`)+`"`)
		payload := fmt.Sprint(i) + strings.Repeat("é", 3999)
		notify(name, payload)
		want = append(want, name+" "+payload)
	}
	c.run(t, `LISTEN "`+long+`y"`) // the name is truncated to 63 bytes, as in PostgreSQL
	notify(long, "cut")
	want = append(want, long+" cut")
	if c.await(t, len(want)); !slices.Equal(c.payloads, want) {
		t.Errorf("heard %.200q, want %.200q", c.payloads, want)
	}

	c.run(t, "UNLISTEN *", "LISTEN a")
	c.payloads = nil
	deaf := newListeningClient(t, l.Server)
	deaf.run(t, "LISTEN a")
	const each = 500
	for sent := 0; l.clients.Load() > 1; sent += each {
		if _, err := other.Exec(t.Context(), fmt.Sprintf("SELECT pg_notify('a', i || repeat('x', 7900)) FROM generate_series(%d, %d) i", sent, sent+each-1)); err != nil {
			t.Fatal(err)
		}
		c.await(t, sent+each) // the client that does not read must not delay the others
		for i, heard := range c.payloads[sent:] {
			if !strings.HasPrefix(heard, fmt.Sprintf("a %dx", sent+i)) {
				t.Fatalf("notification %d is %.20q", sent+i, heard)
			}
		}
		if sent > 100*each {
			t.Fatal("one who does not read is still there")
		}
	}
}

// TestListenWithoutASharedConnection checks that clients listen on their own server connections if the server
// refuses the shared one.
func TestListenWithoutASharedConnection(t *testing.T) {
	l := newLeased(t, 0, func(cfg *Config, _ *Server) { cfg.Pool.Mode, cfg.Listen.OnFailover = pool.Transaction, ListenKeep })
	c, late := newListeningClient(t, l.Server), newListeningClient(t, l.Server)
	// open transactions concurrently, so that the pool has a connection for each client
	for _, sql := range []string{"BEGIN", "SELECT 1", "COMMIT"} {
		late.run(t, sql)
		c.run(t, sql)
	}
	c.run(t, "LISTEN a")
	const shared = "query LIKE '%LISTEN%' AND application_name = 'pgproxy' AND datname = 'app'"
	// do this first, so that the shared connection cannot be reopened
	l.exec("h1", "postgres", "ALTER DATABASE app ALLOW_CONNECTIONS false")
	l.exec("h1", "postgres", "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE "+shared)
	late.run(t, "LISTEN a; LISTEN late", "NOTIFY late, '0'")
	c.run(t, "NOTIFY a, '1'") // c misses this one, because its shared connection is gone
	c.run(t, "LISTEN b", "NOTIFY a, '2'")
	l.exec("h1", "postgres", "ALTER DATABASE app ALLOW_CONNECTIONS true")
	l.exec("h1", pgtest.AppDatabase, "NOTIFY a, '3'; NOTIFY b, '4'")
	c.await(t, 3)
	late.await(t, 4)
	if want := []string{"a 2 own", "a 3", "b 4"}; !slices.Equal(c.payloads, want) {
		t.Errorf("heard %q, want %q", c.payloads, want)
	}
	if want := []string{"late 0 own", "a 1", "a 2", "a 3"}; !slices.Equal(late.payloads, want) {
		t.Errorf("the late one has heard %q, want %q", late.payloads, want)
	}
}

// TestListenersOfARenamedDatabase checks that each client gets the notifications of its own database after
// databases are renamed.
func TestListenersOfARenamedDatabase(t *testing.T) {
	l := newLeased(t, 0, func(cfg *Config, _ *Server) {
		cfg.Pool.Mode, cfg.Listen.OnFailover = pool.Transaction, ListenKeep
		cfg.Auth.Cache = 0 // logins must not use a cached database that had this name before
	})
	const leave = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE datname = 'app'"
	execAlone(t, l.pg.Primary(), leave, "CREATE DATABASE other TEMPLATE app")
	before := newListeningClient(t, l.Server)
	execAlone(t, l.pg.Primary(),
		"ALTER DATABASE app ALLOW_CONNECTIONS false", leave,
		"ALTER DATABASE app RENAME TO old", "ALTER DATABASE other RENAME TO app", "ALTER DATABASE old ALLOW_CONNECTIONS true",
	)
	after := newListeningClient(t, l.Server)
	before.run(t, "LISTEN a")
	after.run(t, "LISTEN a")
	l.exec("h1", "old", "NOTIFY a, 'old'")
	l.exec("h1", "app", "NOTIFY a, 'new'")
	before.await(t, 1)
	after.await(t, 1)
	if before.payloads[0] != "a old" || after.payloads[0] != "a new" {
		t.Errorf("the client from before has heard %q, the one from after %q", before.payloads, after.payloads)
	}
}

// TestListenersKeepListening checks that with listen.on_failover set to keep, clients get notifications again
// when a primary is back.
func TestListenersKeepListening(t *testing.T) {
	l := newLeased(t, 0, func(cfg *Config, _ *Server) { cfg.Pool.Mode, cfg.Listen.OnFailover = pool.Transaction, ListenKeep })
	c := newListeningClient(t, l.Server)
	c.run(t, "LISTEN a")
	server := l.pg.Primary()
	if err := server.Restart(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	l.change(func(*cluster.State) {})
	other := connect(t, server.DSN(pgtest.AppDatabase, pgtest.AppUser))
	heard, told := make(chan struct{}), make(chan error, 1)
	go func() { // notify repeatedly, because nothing signals when listening has resumed
		again := time.NewTicker(10 * time.Millisecond)
		defer again.Stop()
		for {
			select {
			case <-heard:
				told <- nil
				return
			case <-again.C:
			}
			if _, err := other.Exec(t.Context(), "NOTIFY a, 'again'"); err != nil {
				told <- err
				return
			}
		}
	}()
	c.await(t, 1)
	close(heard)
	if err := <-told; err != nil {
		t.Fatal(err)
	}
	c.run(t, "NOTIFY a, 'and'")
	if want := []string{"a again", "a and own"}; !slices.Equal(slices.Compact(c.payloads), want) {
		t.Errorf("heard %q, want %q", c.payloads, want)
	}
}

// TestUnlistenKeepsEarlierNotifications checks that a client receives the notifications that were committed before
// its UNLISTEN, and none from the transaction that runs it.
func TestUnlistenKeepsEarlierNotifications(t *testing.T) {
	l := newShared(t, func(cfg *Config, _ *Server) { cfg.Pool.Mode, cfg.Pool.Size = pool.Transaction, 1 })
	listener, sender := newListeningClient(t, l.Server), newListeningClient(t, l.Server)
	listener.run(t, "LISTEN other")
	for _, unlisten := range slices.Repeat([]string{"UNLISTEN jobs", "UNLISTEN unused; UNLISTEN jobs"}, 50) {
		listener.payloads = nil
		listener.run(t, "LISTEN jobs")
		sender.run(t, "NOTIFY jobs, 'before'")
		listener.run(t, unlisten)
		sender.run(t, "NOTIFY jobs, 'after'")
		listener.run(t, "LISTEN jobs", "NOTIFY jobs, 'during'; UNLISTEN jobs")
		if want := []string{"jobs before"}; !slices.Equal(listener.payloads, want) {
			t.Fatalf("notifications = %q, want %q", listener.payloads, want)
		}
	}
}
