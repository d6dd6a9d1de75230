package proxy

import (
	"errors"
	"net"
	"net/netip"
	"syscall"
	"testing"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestTurnAway checks the error of each kind of session, and that read-only sessions use standbys beyond balance.max_lag.
func TestTurnAway(t *testing.T) {
	r, ctx := newReaders(t, pool.Session), t.Context()
	r.lag(map[string]float64{"h2": 3600, "h3": 3600}, 0)
	idle, reader := r.client(), r.reader()
	write := execLater(t, r.client(), "INSERT INTO t SELECT 1 FROM pg_sleep(3600)")
	r.await("h1", ofClients("wait_event = 'PgSleep'"), "1")
	term, err := r.cluster.Pools.Term(*r.cluster.State().UpPrimary())
	if err != nil {
		t.Fatal(err)
	}

	r.TurnAway()
	wantCode(t, <-write, pgerrcode.TransactionResolutionUnknown)
	_, err = idle.Exec(ctx, "SELECT 1")
	wantCode(t, err, pgerrcode.AdminShutdown)
	await.True(t, "the port refuses connections", func() bool {
		conn, err := net.Dial("tcp", r.Addr().String())
		if err == nil {
			conn.Close()
		}
		return errors.Is(err, syscall.ECONNREFUSED)
	})
	await.True(t, "the connections to the primary are closed", func() bool { return !term.Valid() })
	if got := value(t, reader, "pg_is_in_recovery()") + " " + value(t, r.reader(), "pg_is_in_recovery()"); got != "true true" {
		t.Errorf("an old and a new read-only session are on a standby: %s, want true true", got)
	}

	await.Until(t, "the port is open", r.Readmit)
	if _, err := r.client().Exec(ctx, "INSERT INTO t VALUES (2)"); err != nil {
		t.Errorf("a write after Readmit: %v, want no error", err)
	}
	r.lag(map[string]float64{"h2": 3600, "h3": 3600}, 0)
}

// TestCutKeepsMaxLagWithoutFallback checks that listen.read_only_fallback: none also excludes a lagging standby in a cut.
func TestCutKeepsMaxLagWithoutFallback(t *testing.T) {
	cfg := testConfig(t)
	cfg.Listen.ReadOnlyFallback = FallbackNone
	s := newTest(t, cfg, newFakeCluster(testState("h:1", "h:2")), Deps{})
	s.cluster.Observations = func() map[string]cluster.Observation {
		return map[string]cluster.Observation{"h2": {Alive: true, Ready: true, Role: cluster.RoleStandby, LagSeconds: 3600}}
	}
	s.TurnAway()
	s.cluster.UpdateRouting()
	if got := s.cluster.Routing.Load().ReadOnlyStandbys; len(got) != 0 {
		t.Errorf("the standbys for read-only sessions are %v, want none", got)
	}
}

// TestTurnAwaySparesOtherClusters checks that the port stays open for another cluster.
func TestTurnAwaySparesOtherClusters(t *testing.T) {
	s := serveRouted(t, testConfig(t))
	addTestCluster(t, s, testConfig(t), nil)
	s.TurnAway()
	wantError(t, beginLogin(t, s, "a"), pgerrcode.CannotConnectNow, errSiteCutLogin.Message)
	wantLoggedIn(t, beginLogin(t, s, "b"))
}

// TestTurnAwayEndsWaitingLogins checks the error of a login that waits for a server.
func TestTurnAwayEndsWaitingLogins(t *testing.T) {
	l := newShared(t, nil)
	l.drainAddrs(t.Context(), []netip.Addr{netip.MustParseAddr("127.0.0.1")})
	login := make(chan error, 1)
	go func() {
		_, err := pgx.Connect(t.Context(), appDSN(l.Server, ""))
		login <- err
	}()
	await.True(t, "the login waits", func() (waits bool) {
		for range l.waitingLogins.Range {
			waits = true
		}
		return waits
	})
	l.TurnAway()
	wantCode(t, <-login, pgerrcode.CannotConnectNow)
}

// TestReadmitOnEveryAddress checks that the write port opens again for each form of listen.address.
func TestReadmitOnEveryAddress(t *testing.T) {
	for _, address := range []string{"*:0", "0.0.0.0:0", "[::]:0", "localhost:0"} {
		t.Run(address, func(t *testing.T) {
			cfg := testConfig(t)
			cfg.Listen.Address = address
			s := serveTest(t, cfg, newFakeCluster(testState()), Deps{}, nil)
			for range 2 {
				s.TurnAway()
				await.Until(t, "the port is open", s.Readmit)
				wantLoggedIn(t, beginLogin(t, s, "a"))
			}
		})
	}
}
