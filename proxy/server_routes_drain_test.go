package proxy

import (
	"testing"
	"time"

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
	for _, name := range []string{"a", "b"} {
		mayLogIn := func() bool { return l.routes.Load().pendingDrain(route.Login{Database: name, User: "another"}) == nil }
		if mayLogIn() {
			t.Errorf("route %s admits logins during its old transaction, want them to wait", name)
		}
		_ = leave[name]()
		await.True(t, "route "+name+" admits logins", mayLogIn)
	}
}
