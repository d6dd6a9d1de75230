package proxy

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/clustertest"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/loops"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// testConfig returns a configuration that listens on a free port and trusts all clients.
func testConfig(t *testing.T) Config {
	cfg := Config{
		Listen: DefaultListen(), Auth: DefaultAuth(), BackendTLS: backend.DefaultTLS(),
		Pool: pool.Default(), Balance: lb.Default(), Hold: pool.DefaultHold(),
	}
	cfg.Listen.Address, cfg.Listen.Loops = "127.0.0.1:0", loops.Count()
	cfg.Auth.HBAFile = writeFile(t, "local all all trust\nhost all all all trust\nhost replication all all trust\n")
	return cfg
}

// writeFile creates a private temporary file with the given content and returns its path.
func writeFile(t *testing.T, content string) string {
	t.Helper()
	f, err := os.CreateTemp(t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteString(content); err != nil {
		t.Fatal(err)
	}
	return f.Name()
}

// testState returns a cluster state in which all backends are up and the first is the primary.
func testState(addresses ...string) cluster.State {
	s := cluster.State{Epoch: 1, Timeline: 1, Primary: "h1"}
	for i, a := range addresses {
		b := cluster.Backend{Name: "h" + string(rune('1'+i)), Address: a, Weight: 1, Status: cluster.StatusUp, Role: cluster.RoleStandby}
		if i == 0 {
			b.Role = cluster.RolePrimary
		}
		s.Backends = append(s.Backends, b)
	}
	return s
}

// fakeCluster is a Cluster whose state the test controls.
type fakeCluster struct{ *clustertest.Log }

func newFakeCluster(s cluster.State) *fakeCluster { return &fakeCluster{clustertest.NewLog(s)} }

// setRoleLookup makes the Server look up roles with lookup instead of the auth query.
func (s *Server) setRoleLookup(t *testing.T, lookup func(ctx context.Context, user string) (auth.Role, error)) {
	t.Helper()
	if err := s.cluster.UseVerifiers(auth.NewStore(auth.StoreConfig{AuthQuery: lookup})); err != nil {
		t.Fatal(err)
	}
	s.cluster.Accounts = func(context.Context, auth.AccountName) *auth.Access { return nil }
}

// newTest creates a Server that accepts every role. Its sessions only send ReadyForQuery and end.
func newTest(t *testing.T, cfg Config, c Cluster, deps Deps) *Server {
	t.Helper()
	deps.Cluster = c
	deps.Logger = slog.New(slog.DiscardHandler)
	deps.Registerer = prometheus.NewRegistry()
	deps.RequestProbe = func(string) {}
	if deps.Sampler == nil {
		deps.Sampler = noSampler{}
	}
	if deps.GoesOn == nil {
		deps.GoesOn = func(context.Context, string, uint64) bool { return false }
	}
	deps.Observations = func() map[string]cluster.Observation { return nil }
	s, err := New(cfg, deps)
	if err != nil {
		t.Fatal(err)
	}
	s.setRoleLookup(t, func(_ context.Context, user string) (auth.Role, error) {
		return auth.Role{Name: user, Exists: true, CanLogin: true}, nil
	})
	s.handle = func(_ context.Context, c *client) error {
		return c.send(pgwire.AppendReadyForQuery(nil, pgwire.TxIdle))
	}
	return s
}

// testConnector returns a Connector that uses no TLS and has no information about the servers.
func testConnector(t testing.TB) *backend.Connector {
	t.Helper()
	r, err := backend.NewRules(backend.Config{TLS: backend.TLSConfig{Mode: backend.SSLDisable}})
	if err != nil {
		t.Fatal(err)
	}
	return backend.New(r, backend.Deps{
		State:           func() *cluster.State { return &cluster.State{} },
		Term:            func(cluster.Backend) (backend.Term, error) { return nil, nil },
		PasswordRefused: func(string) {},
		MakeRoom:        func(string, auth.AccountName, string, string) bool { return false },
		Dial:            new(net.Dialer).DialContext,
		Log:             slog.New(slog.DiscardHandler),
	})
}

// testClient returns a client with the password "secret" and a database named after the user.
func testClient(user string) *client {
	return &client{ClientInfo: admission.ClientInfo{User: user, Database: user, Credential: auth.NewPasswordCredential("secret")}}
}

// watch registers conn with loop l as the client's connection, as a real startup would.
func (c *client) watch(t testing.TB, l *eventLoop, conn net.Conn) {
	t.Helper()
	k, err := newSocket(l.Loop, conn, nil)
	if err != nil {
		t.Fatal(err)
	}
	c.conn, c.raw, c.sock = k, k, k
	c.loop.Store(l)
}

// runTest runs a Server until stop is called or the test ends.
func runTest(t testing.TB, s *Server) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- s.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	t.Cleanup(stop)
	select {
	case <-s.Ready():
	case err := <-ended:
		ended <- nil
		t.Fatal(err)
	}
	return stop
}

// serveTest creates and runs a Server. change can modify the Server before it starts.
func serveTest(t *testing.T, cfg Config, c Cluster, deps Deps, change func(*Server)) *Server {
	t.Helper()
	s := newTest(t, cfg, c, deps)
	if change != nil {
		change(s)
	}
	runTest(t, s)
	return s
}

// dialTest connects to a listener.
func dialTest(t *testing.T, addr net.Addr) net.Conn {
	t.Helper()
	conn, err := net.Dial(addr.Network(), addr.String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func send(t *testing.T, conn net.Conn, parts ...[]byte) {
	t.Helper()
	if _, err := conn.Write(bytes.Join(parts, nil)); err != nil {
		t.Fatal(err)
	}
}

// startupFor returns a StartupMessage for protocol 3.0. words alternates between parameter names and values.
func startupFor(words ...string) []byte { return startupVersion(pgwire.Version30, words...) }

func startupVersion(version uint32, words ...string) []byte {
	var params []pgwire.Parameter
	for i := 0; i < len(words); i += 2 {
		params = append(params, pgwire.Parameter{Name: words[i], Value: words[i+1]})
	}
	return pgwire.AppendStartup(nil, version, params)
}

// wantByte reads one byte and checks that it equals want.
func wantByte(t *testing.T, conn net.Conn, want byte) {
	t.Helper()
	var b [1]byte
	if _, err := io.ReadFull(conn, b[:]); err != nil || b[0] != want {
		t.Fatalf("read %q, %v; want %q", b[0], err, want)
	}
}

// readOne reads one message.
func readOne(t *testing.T, conn net.Conn) (byte, []byte) {
	t.Helper()
	var buf []byte
	typ, body, err := pgwire.ReadMessage(conn, &buf, 1<<20)
	if err != nil {
		t.Fatalf("read message: %v", err)
	}
	return typ, body
}

// wantMessage reads one message, checks that it has the type want, and returns its body.
func wantMessage(t *testing.T, conn net.Conn, want byte) []byte {
	t.Helper()
	typ, body := readOne(t, conn)
	if typ != want {
		t.Fatalf("message %q %q, want %q", typ, body, want)
	}
	return body
}

// wantLoggedIn reads and checks the messages of a successful login.
func wantLoggedIn(t *testing.T, conn net.Conn) {
	t.Helper()
	if body := wantMessage(t, conn, pgwire.Authentication); !bytes.Equal(body, make([]byte, 4)) {
		t.Fatalf("authentication %x", body)
	}
	wantMessage(t, conn, pgwire.ReadyForQuery)
}

// wantError reads a FATAL ErrorResponse and checks its code and message.
func wantError(t *testing.T, conn net.Conn, code, message string) {
	t.Helper()
	body := wantMessage(t, conn, pgwire.ErrorResponse)
	if c, m := string(pgwire.ErrorField(body, 'C')), string(pgwire.ErrorField(body, 'M')); c != code || m != message {
		t.Fatalf("error %s %q, want %s %q", c, m, code, message)
	}
	if s := string(pgwire.ErrorField(body, 'S')); s != pgwire.SeverityFatal {
		t.Fatalf("severity %s", s)
	}
}

// wantClosed checks that the peer closes the connection without sending more data.
func wantClosed(t *testing.T, conn net.Conn) {
	t.Helper()
	rest, err := io.ReadAll(conn)
	if len(rest) > 0 {
		t.Fatalf("read %q (%v), want the end", rest, err)
	}
}

// withTLS configures TLS for the listener, with a certificate for 127.0.0.1.
func withTLS(cfg *Config, a *fake.Authority, mode admission.TLSMode) {
	cfg.Listen.TLS.Mode = mode
	cfg.Listen.TLS.CertFile, cfg.Listen.TLS.KeyFile = a.Files("127.0.0.1")
}

// serveCertificates runs a Server that authenticates clients by certificates from authority a.
func serveCertificates(t *testing.T, a *fake.Authority) (Config, *Server) {
	t.Helper()
	cfg := testConfig(t)
	withTLS(&cfg, a, admission.TLSRequire)
	cfg.Listen.TLS.ClientCAFile = a.File
	cfg.Auth.HBAFile = writeFile(t, "hostssl all all all cert\n")
	return cfg, serveTest(t, cfg, newFakeCluster(testState()), Deps{}, nil)
}

// tlsOver performs the client side of the TLS handshake, after the server has sent 'S'.
func tlsOver(t *testing.T, conn net.Conn, a *fake.Authority, protos ...string) *tls.Conn {
	t.Helper()
	pool := x509.NewCertPool()
	pool.AddCert(a.Cert)
	tc := tls.Client(conn, &tls.Config{RootCAs: pool, ServerName: "127.0.0.1", NextProtos: protos})
	if err := tc.Handshake(); err != nil {
		t.Fatal(err)
	}
	return tc
}

func contains(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("error %v, want one with %q", err, text)
	}
}

// advance moves the clock of the current synctest bubble forward by d, and returns when all work that became
// due has finished. Outside a bubble it panics instead of sleeping.
func advance(d time.Duration) {
	synctest.Wait()
	<-time.After(d)
	synctest.Wait()
}
