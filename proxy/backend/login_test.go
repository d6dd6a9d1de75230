package backend

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// testIdentity returns an Identity for user with the password "secret" and a database of the same name.
func testIdentity(user string) *Identity {
	return &Identity{User: user, Database: user, Credential: auth.NewPasswordCredential("secret")}
}

// newTest returns a Connector for a cluster without a known primary.
func newTest(t *testing.T, cfg Config) *Connector {
	t.Helper()
	r, err := NewRules(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return New(r, Deps{
		State:           func() *cluster.State { return &cluster.State{} },
		Term:            func(cluster.Backend) (Term, error) { return nil, nil },
		PasswordRefused: func(string) {},
		MakeRoom:        func(string, auth.AccountName, string, string) bool { return false },
		BelowTLS:        func(raw net.Conn) net.Conn { return raw },
		Dial:            new(net.Dialer).DialContext,
		Log:             slog.New(slog.DiscardHandler),
	})
}

// withTLS returns a Connector that uses cfg as its backend_tls configuration.
func withTLS(t *testing.T, cfg TLSConfig) *Connector {
	t.Helper()
	return newTest(t, Config{TLS: cfg})
}

// logIn logs in to the server at address as the role "a".
func (c *Connector) logIn(ctx context.Context, address string) (*Conn, error) {
	return c.LogIn(ctx, cluster.Backend{Name: "h1", Address: address}, nil, testIdentity("a"))
}

// contains fails the test unless the message of err contains text.
func contains(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("error %v, want one with %q", err, text)
	}
}

// writeFile creates a temporary file with the given content and returns its path.
func writeFile(t *testing.T, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestLogin(t *testing.T) {
	f := fake.NewServer(t, fake.Greet)
	c := withTLS(t, TLSConfig{Mode: SSLDisable})
	conn, err := c.logIn(t.Context(), f.Address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if conn.PID != 42 || string(conn.Secret) != "abcd" || len(conn.Params) != 1 || conn.Params[0].Value != "UTC" ||
		conn.Started != 1234 || !bytes.Contains(conn.Notices, []byte("collation")) || conn.Protocol != pgwire.Version32 {
		t.Errorf("connection = %+v", conn)
	}
}

func TestLoginSendsTheClientsParametersInOrder(t *testing.T) {
	got := make(chan []byte, 1)
	f := fake.NewServer(t, func(conn net.Conn) {
		got <- fake.ReadStartup(conn)
		_, _ = conn.Write(fake.Greeting())
		fake.AnswerLogin(conn)
	})
	c := withTLS(t, TLSConfig{Mode: SSLDisable})
	who := testIdentity("a")
	who.Database = "db"
	who.Params = []pgwire.Parameter{{Name: "DateStyle", Value: "SQL"}, {Name: "options", Value: "-c x=y"}, {Name: "DateStyle", Value: "ISO"}}
	if _, err := c.LogIn(t.Context(), cluster.Backend{Name: "h1", Address: f.Address}, nil, who); err != nil {
		t.Fatal(err)
	}
	want := pgwire.AppendStartup(nil, pgwire.Version32, append([]pgwire.Parameter{
		{Name: "user", Value: "a"}, {Name: "database", Value: "db"},
	}, who.Params...))[4:]
	if body := <-got; !bytes.Equal(body, want) {
		t.Errorf("startup %q, want %q", body, want)
	}
}

func TestLoginRefused(t *testing.T) {
	raw := pgwire.AppendError(nil, pgwire.SeverityFatal, "3D000", `database "a" does not exist`, "", "")
	f := fake.NewServer(t, func(conn net.Conn) {
		fake.ReadStartup(conn)
		_, _ = conn.Write(append(pgwire.AppendAuthentication(nil, pgwire.AuthOK, nil), raw...))
	})
	c := withTLS(t, TLSConfig{Mode: SSLDisable})
	_, err := c.logIn(t.Context(), f.Address)
	refused, ok := errors.AsType[*pgwire.ServerError](err)
	if !ok || refused.Code != "3D000" || refused.Backend != "h1" || !bytes.Equal(refused.Raw, raw) {
		t.Errorf("error %v", err)
	}
}

func TestLoginRejectsBadServers(t *testing.T) {
	ready := pgwire.AppendReadyForQuery(nil, pgwire.TxIdle)
	ok := pgwire.AppendAuthentication(nil, pgwire.AuthOK, nil)
	for name, tc := range map[string]struct {
		answer []byte
		text   string
	}{
		"ready at once":     {ready, "ReadyForQuery before"},
		"no key":            {append(ok[:len(ok):len(ok)], ready...), "ReadyForQuery before"},
		"row":               {append(ok[:len(ok):len(ok)], pgwire.AppendEmpty(nil, pgwire.DataRow)...), "unexpected message"},
		"key before auth":   {pgwire.AppendBackendKeyData(nil, 1, []byte("abcd")), "before authentication"},
		"short key":         {append(ok[:len(ok):len(ok)], pgwire.AppendMessage(nil, 'K', []byte("abcd"))...), "BackendKeyData"},
		"bad parameter":     {append(ok[:len(ok):len(ok)], pgwire.AppendMessage(nil, 'S', []byte("a"))...), "ParameterStatus"},
		"newer version":     {pgwire.AppendNegotiateProtocolVersion(nil, 4<<16, nil), "NegotiateProtocolVersion"},
		"unknown options":   {pgwire.AppendNegotiateProtocolVersion(nil, pgwire.Version30, []string{"_pq_.a"}), "NegotiateProtocolVersion"},
		"negative length":   {[]byte{'R', 0xff, 0xff, 0xff, 0xff}, "invalid length"},
		"endless":           {[]byte{'R', 0x3f, 0xff, 0xff, 0xff}, "more than"},
		"end in a message":  {[]byte{'R', 0, 0, 0, 8, 0}, "unexpected EOF"},
		"end":               {nil, "EOF"},
		"unanswerable auth": {pgwire.AppendAuthentication(nil, 7, nil), "log in on backend"},
	} {
		t.Run(name, func(t *testing.T) {
			f := fake.NewServer(t, func(conn net.Conn) {
				fake.ReadStartup(conn)
				_, _ = conn.Write(tc.answer)
			})
			c := withTLS(t, TLSConfig{Mode: SSLDisable})
			_, err := c.logIn(t.Context(), f.Address)
			contains(t, err, tc.text)
		})
	}
}

func TestLoginNegotiatesDown(t *testing.T) {
	f := fake.NewServer(t, func(conn net.Conn) {
		fake.ReadStartup(conn)
		_, _ = conn.Write(append(pgwire.AppendNegotiateProtocolVersion(nil, pgwire.Version30, nil), fake.Greeting()...))
		fake.AnswerLogin(conn)
	})
	c := withTLS(t, TLSConfig{Mode: SSLDisable})
	l, err := c.logIn(t.Context(), f.Address)
	if err != nil {
		t.Fatal(err)
	}
	if l.Protocol != pgwire.Version30 {
		t.Errorf("protocol %x", l.Protocol)
	}
}

func TestLoginEndsWithItsContext(t *testing.T) {
	reached := make(chan struct{})
	f := fake.NewServer(t, func(conn net.Conn) {
		fake.ReadStartup(conn)
		close(reached)
		_, _ = io.Copy(io.Discard, conn) // never respond
	})
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		<-reached
		cancel()
	}()
	c := withTLS(t, TLSConfig{Mode: SSLDisable})
	_, err := c.logIn(ctx, f.Address)
	if !errors.Is(err, context.Canceled) {
		t.Errorf("error %v", err)
	}
}

// endedTerm is a Term that ends when its context over is done.
type endedTerm struct {
	over context.Context
	why  error
}

func (e endedTerm) Within(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(e.over, func() { cancel(e.why) })
	return ctx, func() { stop() }
}

func (e endedTerm) Guard(raw net.Conn) (net.Conn, error) { return raw, nil }

// TestHandshakeEndsWithTheTerm checks that a TLS handshake interrupted by the end of the term reports the
// loss of the lease, and not a plain cancellation as at shutdown.
func TestHandshakeEndsWithTheTerm(t *testing.T) {
	over, end := context.WithCancel(t.Context())
	term := endedTerm{over, errors.New("no lease")}
	f := fake.NewServer(t, func(conn net.Conn) {
		fake.ReadStartup(conn)
		_, _ = conn.Write([]byte{'S'})
		_, _ = io.ReadFull(conn, make([]byte, 1)) // wait for the first byte of the client's handshake
		end()
		_, _ = io.Copy(io.Discard, conn)
	})
	c := withTLS(t, TLSConfig{Mode: SSLRequire})
	if _, err := c.route(f.Address, term).dial(t.Context()); !errors.Is(err, term.why) {
		t.Errorf("error %v", err)
	}
}
