package backend

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// TestCheckCertificates checks that a fault follows the certificate that the server presents. The server resumes TLS
// sessions, which would show the earlier certificate.
func TestCheckCertificates(t *testing.T) {
	root := issue(t, "root", x509.Certificate{IsCA: true, BasicConstraintsValid: true, NotAfter: time.Now().AddDate(1, 0, 0)}, nil)
	ca := filepath.Join(t.TempDir(), "ca.crt")
	install(t, ca, root.pem())
	var presented atomic.Pointer[tls.Certificate]
	renew := func(left time.Duration) {
		c := issue(t, "db", x509.Certificate{NotAfter: time.Now().Add(left)}, root)
		presented.Store(&tls.Certificate{Certificate: [][]byte{c.Raw}, PrivateKey: c.key})
	}
	config := &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return presented.Load(), nil }}
	server := fake.NewServer(t, func(conn net.Conn) {
		fake.ReadStartup(conn)
		_, _ = conn.Write([]byte{'S'})
		if tc := tls.Server(conn, config); tc.Handshake() == nil {
			_, _ = tc.Write([]byte{0})
		}
	})
	verifying := newTest(t, Config{TLS: TLSConfig{Mode: SSLVerifyCA, CAFile: ca}})
	trusting := newTest(t, Config{TLS: TLSConfig{Mode: SSLRequire}})
	connect := func(c *Connector) error {
		d, err := c.route(server.Address, nil).dial(t.Context())
		if err == nil {
			_, _ = d.Read(make([]byte, 1)) // receives the session ticket
			_ = d.Close()
		}
		return err
	}
	expect := func(when string, c *Connector, want string, addresses ...string) {
		t.Helper()
		got := c.CheckCertificates(t.Context(), addresses)
		if want == "" && len(got) != 0 || want != "" && (len(got) != 1 || !strings.Contains(got[0].Text, want)) {
			t.Errorf("%s: the faults are %v, want %q", when, got, want)
		}
	}
	renew(10 * time.Minute)
	must(t, connect(trusting))
	expect("without verification", trusting, "is valid only until", server.Address)
	must(t, connect(verifying))
	expect("before the renewal", verifying, "is valid only until", server.Address)
	must(t, connect(verifying))
	renew(24 * time.Hour)
	expect("after the renewal", verifying, "", server.Address)
	expect("after the renewal, without verification", trusting, "", server.Address)

	renew(-time.Minute)
	must(t, connect(trusting))
	expect("after the expiry, without verification", trusting, "", server.Address)
	if err := connect(verifying); !certfile.Rejected(err) || !verifying.Unverified() {
		t.Errorf("with an expired certificate, the error is %v and Unverified = %t, want a failed verification", err, verifying.Unverified())
	}
	expect("after the expiry", verifying, "expired at", server.Address)
	expect("after the server's removal", verifying, "")
	_ = connect(verifying)
	verifying.Use(trusting.rules.Load())
	expect("after a reload that ends the verification", verifying, "", server.Address)
}
