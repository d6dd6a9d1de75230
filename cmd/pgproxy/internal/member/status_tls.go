package member

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"sync"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/host/cpulimit"
	"github.com/pgproxy/pgproxy/internal/joining/identity"
	"github.com/pgproxy/pgproxy/internal/network/halfopen"
)

// tlsHandshake is the first byte that a TLS client sends (RFC 8446, 5.1). No HTTP request begins with it.
const tlsHandshake = 22

// dualListener accepts both HTTP and HTTPS on one port.
type dualListener struct {
	net.Listener
	tls        *tls.Config
	handshakes *cpulimit.Limiter
	isBalancer func(netip.Addr) bool
}

// Accept implements net.Listener. It returns a *dualConn.
func (l *dualListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &dualConn{Conn: conn, tls: l.tls, handshakes: l.handshakes, fromBalancer: l.isBalancer != nil && l.isBalancer(halfopen.AddrOf(conn.RemoteAddr()))}, nil
}

// dualConn is a connection that uses TLS if the client starts a handshake. The first Read detects this, under
// the deadline of the first request.
type dualConn struct {
	net.Conn
	tls          *tls.Config
	handshakes   *cpulimit.Limiter
	fromBalancer bool       // true if the connection may begin with a PROXY header
	client       netip.Addr // client address in that header, if any; set by detectTLS
	detectOnce   sync.Once
	stream       net.Conn // plain or TLS connection that carries the data; set by detectTLS
}

func (c *dualConn) detectTLS() {
	conn := c.Conn
	if c.fromBalancer {
		conn, c.client = readProxyHeader(conn)
	}
	first := make([]byte, 1)
	n, _ := conn.Read(first) // a read error recurs on the next Read
	c.stream = &prefixConn{conn, first[:n]}
	if n > 0 && first[0] == tlsHandshake {
		ctx, cancel := context.WithTimeout(context.Background(), statusReadTimeout)
		defer cancel()
		limited := c.handshakes.Below(c.stream)
		secured := tls.Server(limited, c.tls)
		_ = limited.Accept(ctx, secured) // an error recurs on the next Read
		c.stream = secured
	}
}

// Read implements net.Conn.
func (c *dualConn) Read(b []byte) (int, error) {
	c.detectOnce.Do(c.detectTLS)
	return c.stream.Read(b)
}

// Write implements net.Conn.
func (c *dualConn) Write(b []byte) (int, error) {
	c.detectOnce.Do(c.detectTLS)
	return c.stream.Write(b)
}

// prefixConn is a net.Conn that first returns bytes that were already read from it.
type prefixConn struct {
	net.Conn
	first []byte
}

// Read implements net.Conn.
func (c *prefixConn) Read(b []byte) (int, error) {
	if len(c.first) == 0 {
		return c.Conn.Read(b)
	}
	n := copy(b, c.first)
	c.first = c.first[n:]
	return n, nil
}

type connKey struct{}

func withConn(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, conn)
}

// withTLS sets Request.TLS for a dualConn that uses TLS. net/http sets it only if it runs the handshake.
func withTLS(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c, ok := r.Context().Value(connKey{}).(*dualConn); ok {
			if secure, ok := c.stream.(*tls.Conn); ok {
				state := secure.ConnectionState()
				r.TLS = &state
			}
		}
		next.ServeHTTP(w, r)
	})
}

// pageTLS returns a TLS configuration that fetches the certificate for each handshake, so a renewed
// certificate takes effect immediately.
func pageTLS(certificate func() (*tls.Certificate, error)) *tls.Config {
	return &tls.Config{
		MinVersion:     tls.VersionTLS12,
		NextProtos:     []string{"http/1.1"},
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return certificate() },
	}
}

// pageCertificate returns a function that provides the certificate of listen.tls, or a self-signed one if
// none is configured.
func (m *member) pageCertificate() func() (*tls.Certificate, error) {
	own := sync.OnceValues(func() (*tls.Certificate, error) { return identity.SelfSigned(cmp.Or(m.cfg.Name, "pgproxy")) })
	var current certfile.Current[*tls.Certificate]
	return func() (*tls.Certificate, error) {
		files := m.running().Listen.TLS
		if files.Issued() {
			return m.issuer.Certificate(), nil
		}
		if files.CertFile == "" {
			return own()
		}
		return current.Get(func() (*tls.Certificate, error) {
			c, err := certfile.LoadKeyPair(files.CertFile, files.KeyFile)
			if err != nil {
				return nil, fmt.Errorf("load listen.tls.cert_file and key_file: %w", err)
			}
			return &c, nil
		}, files.CertFile, files.KeyFile)
	}
}
