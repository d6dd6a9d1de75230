package pcp

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/pgproxy/pgproxy/internal/network/unixsocket"
)

// openUnix listens on the Unix socket with mode 0600. In addition, authenticate checks the user ID of each
// client.
func (s *Server) openUnix(ctx context.Context) (net.Listener, error) {
	// systemd creates the directory (RuntimeDirectory=). Without systemd it may not exist yet.
	if err := os.MkdirAll(filepath.Dir(s.cfg.UnixSocket), 0o755); err != nil {
		return nil, fmt.Errorf("create the socket directory: %w", err)
	}
	return unixsocket.Listen(ctx, s.cfg.UnixSocket, 0o600)
}

func (s *Server) openTCP(ctx context.Context) (net.Listener, error) {
	return (&net.ListenConfig{}).Listen(ctx, "tcp", strings.Replace(s.cfg.Listen, "*:", ":", 1))
}

// tlsListener wraps accepted connections in TLS. net/http runs the handshake, with the timeout of a request's header.
type tlsListener struct {
	net.Listener
	config func() *tls.Config // returns the current TLS configuration
	pgpool string             // pcp.pgpool.listen; shown to pcp_* tools that use the wrong port
}

// Accept implements net.Listener. It returns a *tlsConn.
func (l *tlsListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &tlsConn{tls.Server(conn, l.config()), l.pgpool}, nil
}

// tlsConn hides the type *tls.Conn from net/http, which would close such a connection if it negotiated an ALPN
// protocol other than HTTP.
type tlsConn struct {
	*tls.Conn
	pgpool string // pcp.pgpool.listen; shown to pcp_* tools that use the wrong port
}
