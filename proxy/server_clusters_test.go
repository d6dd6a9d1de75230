package proxy

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// serveRouted runs a Server that sends the database "b" to the cluster b. Its sessions last until their client
// disconnects or their cluster stops.
func serveRouted(t *testing.T, cfg Config) *Server {
	t.Helper()
	cfg.Routes, cfg.Listen.Drain = []RouteConfig{{Database: "b", Cluster: "b"}}, 0
	return serveTest(t, cfg, newFakeCluster(testState()), Deps{}, func(s *Server) {
		s.handle = func(ctx context.Context, c *client) error {
			defer context.AfterFunc(ctx, func() { _ = c.conn.Close() })()
			if err := c.send(pgwire.AppendReadyForQuery(nil, pgwire.TxIdle)); err != nil {
				return err
			}
			_, err := c.conn.Read(make([]byte, 1))
			return err
		}
	})
}

// addTestCluster runs the cluster b, which knows every role, until stop is called. If respond is not nil, the
// lookup of a client's database waits until respond is closed.
func addTestCluster(t *testing.T, s *Server, cfg Config, respond <-chan struct{}) (u *Upstream, stop func()) {
	t.Helper()
	u, err := s.AddCluster("b", cfg, Deps{
		Cluster: newFakeCluster(testState()), Logger: slog.New(slog.DiscardHandler), Registerer: prometheus.NewRegistry(),
		RequestProbe: func(string) {}, Observations: func() map[string]cluster.Observation { return nil },
	})
	if err == nil {
		err = u.cluster.UseVerifiers(auth.NewStore(auth.StoreConfig{AuthQuery: func(_ context.Context, user string) (auth.Role, error) {
			return auth.Role{Name: user, Exists: true, CanLogin: true}, nil
		}}))
	}
	if err != nil {
		t.Fatal(err)
	}
	u.cluster.Accounts = func(ctx context.Context, name auth.AccountName) *auth.Access {
		if respond != nil && name.Database == "b" {
			select {
			case <-respond:
			case <-ctx.Done():
			}
		}
		return nil
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = u.Run(ctx) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	await.True(t, "the cluster runs", func() bool { return s.upstreamNamed("b") == u })
	return u, stop
}

func beginLogin(t *testing.T, s *Server, database string) net.Conn {
	t.Helper()
	conn := dialTest(t, s.Addr())
	send(t, conn, startupFor("user", "anna", "database", database))
	return conn
}

func TestClusterComesAndGoes(t *testing.T) {
	s := serveRouted(t, testConfig(t))
	const notRunning = `pgproxy: cluster "b" is not running`
	wantError(t, beginLogin(t, s, "b"), "57P03", notRunning)
	cfg := testConfig(t)
	cfg.MaxClients = 1
	_, stop := addTestCluster(t, s, cfg, nil)
	ofMain, ofB := beginLogin(t, s, "a"), beginLogin(t, s, "b")
	wantLoggedIn(t, ofMain)
	wantLoggedIn(t, ofB)
	wantError(t, beginLogin(t, s, "b"), "53300", `pgproxy: too many clients for cluster "b": at most 1 at a time`)
	stop()
	wantClosed(t, ofB)
	wantError(t, beginLogin(t, s, "b"), "57P03", notRunning)
	if n := s.Upstream.clients.Load(); n != 1 {
		t.Errorf("main has %d clients, want 1", n)
	}
}

// TestCrowdedClusterLeavesRoom checks that the clients of one cluster cannot use all of listen.max_clients.
func TestCrowdedClusterLeavesRoom(t *testing.T) {
	cfg := testConfig(t)
	cfg.Listen.MaxClients = 20
	s := serveRouted(t, cfg)
	addTestCluster(t, s, cfg, nil)
	for _, tt := range []struct {
		database string
		admitted int
	}{{"b", 18}, {"a", 2}} {
		for range tt.admitted {
			wantLoggedIn(t, beginLogin(t, s, tt.database))
		}
		wantError(t, beginLogin(t, s, tt.database), "53300", errTooManyClients.Message)
	}
}

// TestStuckLoginsLeaveRoom checks that the logins of an unresponsive cluster cannot use all of max_half_open.
func TestStuckLoginsLeaveRoom(t *testing.T) {
	cfg := testConfig(t)
	cfg.Listen.Startup.MaxHalfOpen = 8
	s, respond := serveRouted(t, cfg), make(chan struct{})
	b, _ := addTestCluster(t, s, cfg, respond)
	var stuck []net.Conn
	for i := range 4 {
		stuck = append(stuck, beginLogin(t, s, "b"))
		await.True(t, "the login waits", func() bool { return b.lookups.Load() > int64(i) })
	}
	await.True(t, "the logins are stuck", b.loginsStuck)
	wantError(t, beginLogin(t, s, "b"), "57P03", `pgproxy: cluster "b" does not respond, and too many logins are waiting`)
	wantLoggedIn(t, beginLogin(t, s, "a"))
	close(respond)
	for _, conn := range stuck {
		wantLoggedIn(t, conn)
	}
	wantLoggedIn(t, beginLogin(t, s, "b"))
}

// TestRouteLeavesClusterDuringLogin checks that a login is refused if its route leads to another cluster than the one
// that has authenticated it.
func TestRouteLeavesClusterDuringLogin(t *testing.T) {
	cfg := testConfig(t)
	s, respond := serveRouted(t, cfg), make(chan struct{})
	b, _ := addTestCluster(t, s, cfg, respond)
	conn := beginLogin(t, s, "b")
	await.True(t, "the login waits", func() bool { return b.lookups.Load() > 0 })
	withoutRoutes, err := loadRoutes(&cfg)
	if err != nil {
		t.Fatal(err)
	}
	s.useRoutes(withoutRoutes)
	close(respond)
	wantError(t, conn, "57P03", errRulesChanged.Message)
	wantLoggedIn(t, beginLogin(t, s, "b"))
}

// TestUnroutedWithoutMain checks that a client without a route fails like one with a wrong password.
func TestUnroutedWithoutMain(t *testing.T) {
	cfg := testConfig(t)
	cfg.NoMain = true
	s := serveRouted(t, cfg)
	addTestCluster(t, s, cfg, nil)
	wantLoggedIn(t, beginLogin(t, s, "b"))
	_, err := pgx.Connect(t.Context(), dsn(s.Addr(), "anna", "secret", "a", ""))
	wantCode(t, err, "28P01")
}
