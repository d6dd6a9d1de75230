package proxy

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/admission"
)

// resumer is a TLS client that keeps session tickets between its connections.
type resumer struct {
	t      *testing.T
	addr   net.Addr
	config *tls.Config
}

func newResumer(t *testing.T, addr net.Addr, a *fake.Authority, certs ...tls.Certificate) *resumer {
	pool := x509.NewCertPool()
	pool.AddCert(a.Cert)
	return &resumer{t, addr, &tls.Config{
		RootCAs: pool, ServerName: "127.0.0.1", NextProtos: []string{"postgresql"}, Certificates: certs,
		ClientSessionCache: tls.NewLRUClientSessionCache(1),
	}}
}

// connect logs in and reports whether the TLS session was resumed.
func (r *resumer) connect() bool {
	r.t.Helper()
	tc := tls.Client(dialTest(r.t, r.addr), r.config)
	send(r.t, tc, startupFor("user", "alice"))
	wantLoggedIn(r.t, tc) // the session ticket arrives before the login completes
	return tc.ConnectionState().DidResume
}

func TestClientResumesItsTLSSession(t *testing.T) {
	a := fake.NewAuthority(t)
	for name, change := range map[string]func(*Config){
		"":                   func(*Config) {},
		"client certificate": func(cfg *Config) { cfg.Listen.TLS.ClientCAFile = a.File },
	} {
		t.Run(name, func(t *testing.T) {
			cfg := testConfig(t)
			withTLS(&cfg, a, admission.TLSRequire)
			change(&cfg)
			if cfg.Listen.TLS.ClientCAFile != "" {
				cfg.Auth.HBAFile = writeFile(t, "hostssl all all all cert\n")
			}
			s := serveTest(t, cfg, newFakeCluster(testState()), Deps{}, nil)
			r := newResumer(t, s.Addr(), a, a.Pair("alice"))
			if r.connect() {
				t.Error("the first session was resumed")
			}
			for range 2 { // the second connection uses the ticket from the first
				if !r.connect() {
					t.Error("a session was not resumed")
				}
			}

			// Replacing the certificate must invalidate its tickets.
			a.Issue("127.0.0.1", cfg.Listen.TLS.CertFile, cfg.Listen.TLS.KeyFile)
			later := time.Now().Add(time.Hour)
			if err := os.Chtimes(cfg.Listen.TLS.CertFile, later, later); err != nil {
				t.Fatal(err)
			}
			if r.connect() {
				t.Error("a session was resumed that another certificate began")
			}
			if !r.connect() {
				t.Error("a session with the new certificate was not resumed")
			}
		})
	}
}

// TestClientCAIsWatched checks that an expiring CA counts from its first use until its file is replaced.
func TestClientCAIsWatched(t *testing.T) {
	a := fake.NewAuthority(t) // expires in an hour
	cfg, s := serveCertificates(t, a)
	expect := func(when string, want int) {
		t.Helper()
		if got := s.ClientCertificates(); len(got) != want {
			t.Errorf("%s, the faults are %v, want %d", when, got, want)
		}
	}
	expect("before a client has used the CA", 0)
	newResumer(t, s.Addr(), a, a.Pair("alice")).connect()
	expect("after a login", 1)
	if err := os.Chtimes(cfg.Listen.TLS.ClientCAFile, time.Time{}, time.Now().Add(time.Hour)); err != nil {
		t.Fatal(err)
	}
	expect("after the file has changed", 0)
}

// TestNoResumptionWithoutTheAuthority checks that a TLS session cannot be resumed after the CA of its client
// certificate is no longer trusted.
func TestNoResumptionWithoutTheAuthority(t *testing.T) {
	a, other := fake.NewAuthority(t), fake.NewAuthority(t)
	cfg, s := serveCertificates(t, a)
	r := newResumer(t, s.Addr(), a, a.Pair("alice"))
	r.connect()
	cfg.Listen.TLS.ClientCAFile = other.File
	if err := s.Reload(cfg, ""); err != nil {
		t.Fatal(err)
	}
	tc := tls.Client(dialTest(t, s.Addr()), r.config)
	_, _ = tc.Write(startupFor("user", "alice"))
	var b [1]byte
	if n, _ := tc.Read(b[:]); n > 0 && b[0] != pgwire.ErrorResponse {
		t.Errorf("answer %q", b[0])
	}
	if tc.ConnectionState().DidResume {
		t.Error("the session was resumed")
	}
}

// testIssuer is an admission.Issuer whose certificate a test replaces.
type testIssuer struct {
	atomic.Pointer[tls.Certificate]
}

func (i *testIssuer) Certificate() *tls.Certificate { return i.Load() }

// TestIssuedCertificateIsRenewed checks that a renewal takes effect at the next handshake. It must invalidate the
// tickets, because channel binding uses the certificate of the first handshake.
func TestIssuedCertificateIsRenewed(t *testing.T) {
	a, issuer := fake.NewAuthority(t), new(testIssuer)
	cfg := testConfig(t)
	cfg.Listen.TLS = admission.TLSConfig{Mode: admission.TLSRequire, CASecretFile: "read by the issuer", ClientCAFile: a.File}
	cfg.Auth.HBAFile = writeFile(t, "hostssl all all all cert\n")
	s := serveTest(t, cfg, newFakeCluster(testState()), Deps{Issuer: issuer}, nil)
	r := newResumer(t, s.Addr(), a, a.Pair("alice"))
	for round := range 2 {
		issuer.Store(new(a.Pair("127.0.0.1")))
		if first, second := r.connect(), r.connect(); first || !second {
			t.Errorf("with certificate %d, the sessions were resumed: %v and %v, want only the second", round, first, second)
		}
	}
}
