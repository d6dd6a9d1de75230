package proxy

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/internal/route"
)

// TestLoginWaitsOnlyForItsRoute moves two routes while each has an open transaction, and ends one after the other.
func TestLoginWaitsOnlyForItsRoute(t *testing.T) {
	t.Parallel()
	routesTo := func(database string) []RouteConfig {
		return []RouteConfig{{Database: "a", DBName: database}, {Database: "b", DBName: database}}
	}
	l := newLeased(t, 0, func(cfg *Config, _ *Server) { cfg.Routes, cfg.Listen.Drain = routesTo(pgtest.AppDatabase), time.Hour })
	leave := make(map[string]func() error)
	for _, name := range []string{"a", "b"} {
		conn := connect(t, dsn(l.Addr(), pgtest.AppUser, pgtest.Password(pgtest.AppUser), name, ""))
		if _, err := conn.Exec(t.Context(), "BEGIN"); err != nil {
			t.Fatal(err)
		}
		leave[name] = hijack(t, conn).Close
	}
	for range 2 { // a second reload must keep the drains of the first
		cfg := testConfig(t)
		cfg.Routes = routesTo("postgres")
		next, err := loadRoutes(&cfg)
		if err != nil {
			t.Fatal(err)
		}
		l.useRoutes(next)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testPatience)
	defer cancel()
	logins := map[string]chan error{"a": make(chan error, 1), "b": make(chan error, 1)}
	for name, result := range logins {
		go func() {
			conn, err := pgx.Connect(ctx, dsn(l.Addr(), pgtest.AppUser, pgtest.Password(pgtest.AppUser), name, ""))
			if err == nil {
				err = conn.Close(ctx)
			}
			result <- err
		}()
	}
	await.True(t, "both logins have been authenticated", func() bool {
		n := len(logins["a"]) + len(logins["b"])
		for range l.waitingLogins.Range {
			n++
		}
		return n == len(logins)
	})
	for _, name := range []string{"a", "b"} {
		if l.routes.Load().pendingDrain(route.Login{Database: name, User: "another"}) == nil {
			t.Errorf("route %s admits another user during its old transaction, want all users to wait", name)
		}
		// A login without a route reaches the same database, and gives the waiting login the time to finish.
		value(t, connect(t, dsn(l.Addr(), pgtest.AppUser, pgtest.Password(pgtest.AppUser), "postgres", "")), "1")
		if len(logins[name]) > 0 {
			t.Fatalf("the login to route %s returned %v during the old transaction, want it to wait", name, <-logins[name])
		}
		_ = leave[name]()
		if err := <-logins[name]; err != nil {
			t.Errorf("the login to route %s returned %v after the old transaction, want success", name, err)
		}
	}
}
