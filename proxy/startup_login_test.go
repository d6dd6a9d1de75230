package proxy

import (
	"bufio"
	"bytes"
	"context"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/loops"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// scramServer creates a Server on which every role has the password "pencil". Its sessions only send
// ReadyForQuery and end.
func scramServer(t testing.TB) *Server {
	t.Helper()
	cfg := Config{Listen: DefaultListen(), Auth: DefaultAuth(), BackendTLS: backend.DefaultTLS(), Pool: pool.Default(), Hold: pool.DefaultHold()}
	cfg.Listen.Address, cfg.Listen.Loops = "127.0.0.1:0", loops.Count()
	s, err := New(cfg, Deps{
		Cluster: newFakeCluster(testState()), Logger: slog.New(slog.DiscardHandler), Registerer: prometheus.NewRegistry(),
		Observations: func() map[string]cluster.Observation { return nil }, RequestProbe: func(string) {},
	})
	if err != nil {
		t.Fatal(err)
	}
	v, err := auth.ParseVerifier(fake.Pencil)
	if err != nil {
		t.Fatal(err)
	}
	store := auth.NewStore(auth.StoreConfig{TTL: time.Hour, AuthQuery: func(_ context.Context, user string) (auth.Role, error) {
		return auth.Role{Name: user, Exists: true, CanLogin: true, Verifier: v}, nil
	}})
	if err := s.cluster.UseVerifiers(store); err != nil {
		t.Fatal(err)
	}
	s.handle = func(_ context.Context, c *client) error {
		return c.send(pgwire.AppendReadyForQuery(nil, pgwire.TxIdle))
	}
	return s
}

// logIn performs a SCRAM login, up to ReadyForQuery.
func logIn(t testing.TB, conn net.Conn, cred *auth.Credential, packet []byte) {
	t.Helper()
	if _, err := conn.Write(packet); err != nil {
		t.Fatal(err)
	}
	login := cred.Login("u", nil, auth.TrustAll)
	var buf []byte
	for {
		typ, body, err := pgwire.ReadMessage(conn, &buf, 1<<16)
		if err != nil {
			t.Fatal(err)
		}
		switch typ {
		case pgwire.Authentication:
			answer, _, err := login.Next(body)
			if err != nil {
				t.Fatal(err)
			}
			if len(answer) > 0 {
				if _, err := conn.Write(answer); err != nil {
					t.Fatal(err)
				}
			}
		case pgwire.ReadyForQuery:
			return
		default:
			t.Fatalf("message %q %q", typ, body)
		}
	}
}

// countedConn is a connection that counts its Read calls.
type countedConn struct {
	net.Conn
	buffer *bufio.Reader
	reads  int
}

func (c *countedConn) Read(b []byte) (int, error) {
	if c.buffer.Buffered() == 0 {
		c.reads++
	}
	return c.buffer.Read(b)
}

// TestLoginAnswersAtOnce checks that each response during a login arrives in one piece.
func TestLoginAnswersAtOnce(t *testing.T) {
	s := scramServer(t)
	runTest(t, s)
	conn := dialTest(t, s.Addr())
	counted := &countedConn{Conn: conn, buffer: bufio.NewReader(conn)}
	logIn(t, counted, auth.NewPasswordCredential("pencil"), startupFor("user", "u"))
	if counted.reads != 3 {
		t.Errorf("%d reads, want 3", counted.reads)
	}
}

// TestClientDoesNotWaitForReadyForQuery checks that messages sent before ReadyForQuery are passed to the
// session.
func TestClientDoesNotWaitForReadyForQuery(t *testing.T) {
	query := pgwire.AppendQuery(nil, "SELECT 1")
	got := make(chan []byte, 1)
	s := serveTest(t, testConfig(t), newFakeCluster(testState()), Deps{}, func(s *Server) {
		s.handle = func(_ context.Context, c *client) error {
			var buf []byte
			typ, body, err := pgwire.ReadMessage(c.conn, &buf, 100)
			got <- pgwire.AppendMessage(nil, typ, body)
			return err
		}
	})
	send(t, dialTest(t, s.Addr()), startupFor("user", "a"), query)
	if b := <-got; !bytes.Equal(b, query) {
		t.Errorf("the session read %q, want %q", b, query)
	}
}

// TestClientDoesNotWaitForTheRequestOfItsPassword checks that a client may send its password and first query
// before the server has requested the password.
func TestClientDoesNotWaitForTheRequestOfItsPassword(t *testing.T) {
	cfg := testConfig(t)
	cfg.Auth.HBAFile = writeFile(t, "host all all all password\n")
	v, err := auth.ParseVerifier(fake.Pencil)
	if err != nil {
		t.Fatal(err)
	}
	s := serveTest(t, cfg, newFakeCluster(testState()), Deps{}, func(s *Server) {
		s.setRoleLookup(t, func(_ context.Context, user string) (auth.Role, error) {
			return auth.Role{Name: user, Exists: true, CanLogin: true, Verifier: v}, nil
		})
	})
	conn := dialTest(t, s.Addr())
	send(t, conn, startupFor("user", "a"), pgwire.AppendMessage(nil, pgwire.Password, []byte("pencil\x00")),
		pgwire.AppendQuery(nil, "SELECT 'longer than the password'"))
	wantMessage(t, conn, pgwire.Authentication)
	wantLoggedIn(t, conn)
}

// BenchmarkLogin measures a SCRAM login over loopback, up to ReadyForQuery. It includes the client's work,
// except for the 4096 hash iterations.
func BenchmarkLogin(b *testing.B) {
	s := scramServer(b)
	runTest(b, s)
	cred, packet := auth.NewPasswordCredential("pencil"), startupFor("user", "u", "client_encoding", "UTF8")
	b.ReportAllocs()
	for b.Loop() {
		conn, err := net.Dial("tcp", s.Addr().String())
		if err != nil {
			b.Fatal(err)
		}
		logIn(b, conn, cred, packet)
		conn.Close()
	}
}
