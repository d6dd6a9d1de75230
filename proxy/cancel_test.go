package proxy

import (
	"net"
	"testing"

	dto "github.com/prometheus/client_model/go"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/internal/cancel"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// cancelServer starts a fake server that sends each CancelRequest it receives to the returned channel.
func cancelServer(t *testing.T) (*fake.Server, chan []byte) {
	got := make(chan []byte, 1)
	return fake.NewServer(t, func(conn net.Conn) { got <- fake.ReadStartup(conn) }), got
}

func connOn(address string, pid uint32) *pool.LeasedConn {
	return &pool.LeasedConn{BackendConn: &pool.BackendConn{Address: address, PID: pid, Secret: []byte("real")}}
}

func TestCancelGoesToTheRightServer(t *testing.T) {
	first, gotFirst := cancelServer(t)
	second, gotSecond := cancelServer(t)
	cfg := testConfig(t)
	cfg.BackendTLS.Mode = backend.SSLDisable
	s := serveTest(t, cfg, newFakeCluster(testState()), Deps{}, nil)
	// Register two sessions on different servers with the same process ID.
	key1, end1 := registered(s, 42, false, connCanceler{connOn(first.Address, 42)})
	key2, end2 := registered(s, 42, true, connCanceler{connOn(second.Address, 7)})
	defer end1()
	if len(key1) != 4 || len(key2) != 32 {
		t.Fatalf("keys of %d and %d bytes", len(key1), len(key2))
	}
	cancel := func(pid uint32, secret []byte) {
		conn := dialTest(t, s.Addr())
		send(t, conn, pgwire.AppendCancelRequest(nil, pid, secret))
		wantClosed(t, conn)
	}
	want := func(got chan []byte, pid uint32) {
		t.Helper()
		p, secret, ok := pgwire.ReadCancelRequest(<-got)
		if p != pid || string(secret) != "real" || !ok {
			t.Errorf("server got %d %q", p, secret)
		}
	}
	cancel(42, key1)
	want(gotFirst, 42)
	cancel(42, key2)
	want(gotSecond, 7)

	end2()
	cancel(42, key2)
	cancel(43, key1)
	cancel(42, append([]byte{key1[0] + 1}, key1[1:]...))
	cancel(42, append(key1, 0))
	if n := first.Dials.Load() + second.Dials.Load(); n != 2 {
		t.Errorf("%d requests were forwarded, want 2", n)
	}
}

// TestCancelByEveryWay sends CancelRequests over every kind of connection. Like PostgreSQL, a listener that
// requires TLS must accept them unencrypted, because libpq may send them that way.
func TestCancelByEveryWay(t *testing.T) {
	a := fake.NewAuthority(t)
	server, got := cancelServer(t)
	cfg := testConfig(t)
	cfg.BackendTLS.Mode = backend.SSLDisable
	withTLS(&cfg, a, admission.TLSRequire)
	cfg.Listen.UnixSocketDir = t.TempDir()
	s := serveTest(t, cfg, newFakeCluster(testState()), Deps{}, nil)
	tcp := func() net.Conn { return dialTest(t, s.Addr()) }
	for name, dial := range map[string]func() net.Conn{
		"TCP":        tcp,
		"Unix":       func() net.Conn { return dialTest(t, unixAddr(cfg, s)) },
		"direct TLS": func() net.Conn { return tlsOver(t, tcp(), a, "postgresql") },
		"TLS": func() net.Conn {
			conn := tcp()
			send(t, conn, sslRequest)
			wantByte(t, conn, 'S')
			return tlsOver(t, conn, a)
		},
		"TLS after GSS was refused": func() net.Conn {
			conn := tcp()
			send(t, conn, gssRequest)
			wantByte(t, conn, 'N')
			send(t, conn, sslRequest)
			wantByte(t, conn, 'S')
			return tlsOver(t, conn, a)
		},
	} {
		for _, long := range []bool{false, true} {
			key, end := registered(s, 42, long, connCanceler{connOn(server.Address, 7)})
			conn := dial()
			send(t, conn, pgwire.AppendCancelRequest(nil, 42, key))
			wantClosed(t, conn)
			select {
			case request := <-got:
				if pid, secret, _ := pgwire.ReadCancelRequest(request); pid != 7 || string(secret) != "real" {
					t.Errorf("%s: the server got %d %q", name, pid, secret)
				}
			default:
				t.Errorf("%s, key of %d bytes: closed before the server has the request", name, len(key))
			}
			end()
		}
	}
}

// TestCancelAfterAFailover checks that a session's original cancel key still works after the session has
// moved to a new primary.
func TestCancelAfterAFailover(t *testing.T) {
	l := newLeased(t, 1, nil)
	conn := l.client()
	l.begin(7, cluster.Failover, cluster.PhaseBarrier)
	l.awaitNudge("barrier acknowledged", func() bool { return l.BarrierAcknowledged() == 7 })
	if err := l.pg.Promote(t.Context(), "h2"); err != nil {
		t.Fatal(err)
	}
	l.adopt("h2", 2)
	done := l.run(conn, "INSERT INTO t SELECT 1 FROM pg_sleep(3600)")
	l.await("h2", ofClients("wait_event = 'PgSleep'"), "1")
	l.cancelRequest(conn)
	if err := l.end(done); !isCanceled(err) {
		t.Errorf("%v, want 57014", err)
	}
	if got := value(t, conn, "1"); got != "1" {
		t.Errorf("the session does not go on: %s", got)
	}
}

// registered registers target and returns its cancel key, with a function that unregisters it.
func registered(s *Server, pid uint32, long bool, target cancel.Target) (key []byte, end func()) {
	e := s.cancels.Register(pid, long, target, s.cluster.Cancels)
	return e.Secret(), func() { s.cancels.Unregister(e) }
}

// wantOutcomes checks the values of pgproxy_cancels_total.
func wantOutcomes(t *testing.T, s *Server, want map[string]int) {
	t.Helper()
	for outcome, n := range want {
		var m dto.Metric
		if err := s.cluster.Cancels.Outcomes.WithLabelValues(outcome).Write(&m); err != nil {
			t.Fatal(err)
		}
		if got := m.GetCounter().GetValue(); got != float64(n) {
			t.Errorf("%g cancel requests %s, want %d", got, outcome, n)
		}
	}
}
