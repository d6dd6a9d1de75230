package backend

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// tlsServer starts a fake server that accepts SSLRequest and presents cert.
func tlsServer(t *testing.T, cert tls.Certificate) *fake.Server {
	return fake.NewServer(t, func(conn net.Conn) {
		fake.ReadStartup(conn)
		_, _ = conn.Write([]byte{'S'})
		tc := tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{cert}})
		if tc.Handshake() == nil {
			fake.Greet(tc)
		}
	})
}

func TestBackendTLSModes(t *testing.T) {
	a, stranger := fake.NewAuthority(t), fake.NewAuthority(t)
	good, otherName, unknown := a.Pair("127.0.0.1"), a.Pair("example.org"), stranger.Pair("127.0.0.1")
	for _, tc := range []struct {
		name string
		mode SSLMode
		ca   string
		cert tls.Certificate
		text string // expected error text, or "" for success
	}{
		{"prefer takes any without CA", SSLPrefer, "", unknown, ""},
		{"require takes any without CA", SSLRequire, "", unknown, ""},
		{"require checks with CA", SSLRequire, a.File, unknown, "unknown authority"},
		{"verify-ca good", SSLVerifyCA, a.File, good, ""},
		{"verify-ca other name", SSLVerifyCA, a.File, otherName, ""},
		{"verify-ca unknown", SSLVerifyCA, a.File, unknown, "unknown authority"},
		{"verify-full good", SSLVerifyFull, a.File, good, ""},
		{"verify-full other name", SSLVerifyFull, a.File, otherName, "certificate"},
		{"verify-full unknown", SSLVerifyFull, a.File, unknown, "unknown authority"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := tlsServer(t, tc.cert)
			c := withTLS(t, TLSConfig{Mode: tc.mode, CAFile: tc.ca})
			conn, err := c.logIn(t.Context(), f.Address)
			if tc.text != "" {
				contains(t, err, tc.text)
			} else if err != nil {
				t.Fatal(err)
			} else if _, ok := conn.Conn.(*tls.Conn); !ok {
				t.Errorf("connection is a %T", conn.Conn)
			}
			if n := f.Dials.Load(); n != 1 {
				t.Errorf("%d connections, want one: no second try without TLS", n)
			}
		})
	}
}

func TestBackendRefusesTLS(t *testing.T) {
	a := fake.NewAuthority(t)
	for _, mode := range []SSLMode{SSLPrefer, SSLRequire, SSLVerifyCA, SSLVerifyFull} {
		var plain atomic.Bool
		f := fake.NewServer(t, func(conn net.Conn) {
			fake.ReadStartup(conn)
			_, _ = conn.Write([]byte{'N'})
			if len(fake.ReadStartup(conn)) > 0 {
				plain.Store(true)
				_, _ = conn.Write(fake.Greeting())
				fake.AnswerLogin(conn)
			}
		})
		c := withTLS(t, TLSConfig{Mode: mode, CAFile: a.File})
		_, err := c.logIn(t.Context(), f.Address)
		if mode == SSLPrefer {
			if err != nil {
				t.Errorf("%s: %v", mode, err)
			}
			continue
		}
		contains(t, err, "the server does not support it")
		if plain.Load() || f.Dials.Load() != 1 {
			t.Errorf("%s: went on without TLS", mode)
		}
	}
}

// TestBytesAfterTheServersAnswer checks that unencrypted bytes between the server's 'S' and the handshake are
// rejected (CVE-2021-23222).
func TestBytesAfterTheServersAnswer(t *testing.T) {
	for answer, text := range map[string]string{
		"S" + string(fake.Greeting()): "unencrypted data",
		"N" + string(fake.Greeting()): "is not accepting connections",
		"E":                           "unexpected response",
	} {
		f := fake.NewServer(t, func(conn net.Conn) {
			fake.ReadStartup(conn)
			_, _ = conn.Write([]byte(answer))
			_, _ = io.Copy(io.Discard, conn)
		})
		for _, mode := range []SSLMode{SSLPrefer, SSLRequire} {
			c := withTLS(t, TLSConfig{Mode: mode})
			_, err := c.logIn(t.Context(), f.Address)
			contains(t, err, text)
		}
	}
}

func TestTLSConfigFaults(t *testing.T) {
	for _, cfg := range []TLSConfig{
		{Mode: "sometimes"},
		{Mode: SSLVerifyFull},
		{Mode: SSLVerifyCA, CAFile: filepath.Join(t.TempDir(), "missing")},
		{Mode: SSLRequire, CAFile: writeFile(t, "no certificate")},
		{Mode: SSLRequire, CertFile: writeFile(t, "no certificate")},
	} {
		if _, err := newServerTLS(cfg); err == nil {
			t.Errorf("%+v was accepted", cfg)
		}
	}
}

// TestLoginResumesTLSSession checks that a login resumes the TLS session with the same server, and not one
// with another server on the same host.
func TestLoginResumesTLSSession(t *testing.T) {
	a := fake.NewAuthority(t)
	resumed := make(chan bool, 1)
	server := func() *fake.Server {
		config := &tls.Config{Certificates: []tls.Certificate{a.Pair("127.0.0.1")}}
		return fake.NewServer(t, func(conn net.Conn) {
			fake.ReadStartup(conn)
			_, _ = conn.Write([]byte{'S'})
			if tc := tls.Server(conn, config); tc.Handshake() == nil {
				fake.Greet(tc)
				resumed <- tc.ConnectionState().DidResume
			}
		})
	}
	first, second := server(), server()
	for _, mode := range []SSLMode{SSLRequire, SSLVerifyCA, SSLVerifyFull} {
		t.Run(string(mode), func(t *testing.T) {
			c := withTLS(t, TLSConfig{Mode: mode, CAFile: a.File})
			for _, step := range []struct {
				server *fake.Server
				want   bool
			}{{first, false}, {first, true}, {second, false}, {first, true}, {second, true}} {
				l, err := c.logIn(t.Context(), step.server.Address)
				if err != nil {
					t.Fatal(err)
				}
				l.Close()
				if got := <-resumed; got != step.want {
					t.Errorf("login on %s: resumed %v, want %v", step.server.Address, got, step.want)
				}
			}
		})
	}
}

// TestBackendTLSFilesAreReadAgain checks that the next login uses changed backend_tls files and starts a new
// TLS session.
func TestBackendTLSFilesAreReadAgain(t *testing.T) {
	a, other := fake.NewAuthority(t), fake.NewAuthority(t)
	f := tlsServer(t, other.Pair("127.0.0.1"))
	c := withTLS(t, TLSConfig{Mode: SSLVerifyFull, CAFile: a.File})
	login := func() error {
		conn, err := c.logIn(t.Context(), f.Address)
		if err == nil {
			conn.Close()
		}
		return err
	}
	contains(t, login(), "unknown authority")
	content, err := os.ReadFile(other.File)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(a.File, content, 0o600); err != nil {
		t.Fatal(err)
	}
	later := time.Now().Add(time.Hour)
	if err := os.Chtimes(a.File, later, later); err != nil {
		t.Fatal(err)
	}
	if err := login(); err != nil {
		t.Error(err)
	}
}

// TestAnswersToTheRequestForTLS checks the handling of each unauthenticated response to an SSLRequest.
func TestAnswersToTheRequestForTLS(t *testing.T) {
	for _, tt := range []struct {
		answer          string
		mode            SSLMode
		good, transient bool // transient means that the error is retried like a network error
	}{
		{answer: "N", mode: SSLPrefer, good: true},
		{answer: "N", mode: SSLRequire},
		{answer: "E\x00\x00\x00\x08SFATAL\x00", mode: SSLPrefer, transient: true},
		{answer: "E\x00\x00\x00\x08SFATAL\x00", mode: SSLRequire, transient: true},
		{answer: "NE\x00\x00\x00\x08SFATAL\x00", mode: SSLPrefer, transient: true},
		{answer: "Sx", mode: SSLPrefer}, // a man in the middle
		{answer: "?", mode: SSLPrefer},
		{answer: "", mode: SSLPrefer, transient: true},
	} {
		server, conn := net.Pipe()
		go func() {
			defer server.Close()
			_, _ = io.ReadFull(server, make([]byte, 8)) // read the SSLRequest
			_, _ = server.Write([]byte(tt.answer))
		}()
		_, err := (&serverTLS{mode: tt.mode}).secure(t.Context(), conn, func(raw net.Conn) net.Conn { return raw }, "", "h1", new(certfile.Watch), nil)
		conn.Close()
		_, network := errors.AsType[net.Error](err)
		if (err == nil) != tt.good || (network || errors.Is(err, io.EOF)) != tt.transient {
			t.Errorf("%q, mode %s: %v", tt.answer, tt.mode, err)
		}
	}
}
