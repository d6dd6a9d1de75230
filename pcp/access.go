package pcp

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"os"
	"strconv"

	"github.com/pgproxy/pgproxy/internal/host/osuser"
	"github.com/pgproxy/pgproxy/internal/joining/identity"
	"github.com/pgproxy/pgproxy/internal/network/halfopen"
)

// These are the ALPN protocols (RFC 7301) that select the authentication method. With Protocol the client
// presents a certificate. With tokenProtocol it sends the operator token.
const (
	Protocol      = "pgproxy-pcp/1"
	tokenProtocol = "pgproxy-pcp-token/1"
)

// operatorHeader carries the name of the user who ran sudo. The name is only recorded in events and is not
// authenticated.
const operatorHeader = "Pgproxy-Operator"

// withSudoUser returns the operator name to record for a request. The argument by is the authenticated name.
// If the request also names the user who ran sudo, the result combines both, as in "anna as postgres", or is
// the sudo user alone if by is "root".
func withSudoUser(by string, h http.Header) string {
	name := h.Get(operatorHeader)
	switch {
	case name == "" || checkName("operator", name) != nil:
		return by
	case by == "root":
		return name
	}
	return name + " as " + by
}

type peerKey struct{}

// peer describes the client at the other end of a connection.
type peer struct {
	// admit counts the connection as authenticated. It returns false if too many such connections are
	// already open.
	admit func() bool
	uid   int // user ID of a Unix socket client; valid if known is true
	known bool
	tls   *tlsConn // TLS connection of a TCP client; nil on the Unix socket
	name  string   // operator name passed to Server.Local; empty for network clients
}

// withPeer stores the peer of conn in ctx. It runs once per connection, and reads the user ID of a Unix
// socket client from the kernel.
func withPeer(ctx context.Context, conn net.Conn) context.Context {
	var p peer
	switch c := conn.(type) {
	case *tlsConn:
		p.tls = c
		p.admit = c.NetConn().(*halfopen.Conn).TryAdmit
	case *halfopen.Conn:
		p.admit = c.TryAdmit
		p.uid, p.known = peerUID(c.Conn)
	}
	return context.WithValue(ctx, peerKey{}, p)
}

// authenticate returns the operator name to record in events, or an error if the request is not authorized.
func (s *Server) authenticate(r *http.Request) (by string, err error) {
	p, _ := r.Context().Value(peerKey{}).(peer)
	switch {
	case p.name != "":
		return p.name, nil
	case p.tls != nil:
		if by, err = s.authenticateTLS(r, p.tls.ConnectionState()); err != nil {
			return "", err
		}
	case !p.known:
		return "", httpErrorf(http.StatusForbidden, "cannot determine the user ID of the client")
	case p.uid != 0 && p.uid != os.Geteuid():
		return "", httpErrorf(http.StatusForbidden, "permission denied for user %s: only %s and root may connect", userName(p.uid), userName(os.Geteuid()))
	default:
		by = userName(p.uid)
	}
	if !p.admit() {
		return "", httpErrorf(http.StatusTooManyRequests, "too many operator connections are open already: close some, or try again later")
	}
	return by, nil
}

// authenticateTLS authenticates a TLS client by its certificate or by the token, and returns its name.
func (s *Server) authenticateTLS(r *http.Request, state tls.ConnectionState) (string, error) {
	if state.NegotiatedProtocol == Protocol {
		if identity.StillTrusts(s.deps.TLS, state) {
			return identity.Peer(state), nil
		}
		return "", httpErrorf(http.StatusForbidden, "the client has no certificate from the current cluster secret")
	}
	if !s.ShowsToken(r) {
		return "", httpErrorf(http.StatusUnauthorized, "the token is missing or wrong")
	}
	return "the token", nil
}

// ShowsToken reports whether a request carries the operator token. See Token.ShownBy.
func (s *Server) ShowsToken(r *http.Request) bool { return s.token.ShownBy(r) }

// CountRefusedLogin adds a failed login on another listener, such as the pgpool-II port, to the request
// metric.
func (s *Server) CountRefusedLogin() { s.metrics.count("login", http.StatusUnauthorized) }

func userName(uid int) string {
	return cmp.Or(osuser.Name(uint32(uid)), "uid "+strconv.Itoa(uid))
}
