package pcp

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/halfopen"
	"github.com/pgproxy/pgproxy/internal/identity"
	"github.com/pgproxy/pgproxy/internal/osuser"
)

// The protocols that a client names in its TLS handshake (RFC 7301): who it is
// stands in its certificate, or it shows the token.
const (
	Protocol      = "pgproxy-pcp/1"
	tokenProtocol = "pgproxy-pcp-token/1"
)

// operatorHeader names the person behind sudo. It is for the event log, and proves nothing.
const operatorHeader = "Pgproxy-Operator"

// person adds to who asks the name of the person that the client has told. Root is whoever became it.
func person(by string, h http.Header) string {
	name := h.Get(operatorHeader)
	switch {
	case name == "" || text("operator", name) != nil:
		return by
	case by == "root":
		return name
	}
	return name + " as " + by
}

type peerKey struct{}

// peer is who is at the other end of a connection.
type peer struct {
	admit func() bool // counts the connection as an operator's; false if there are too many
	uid   int         // on a Unix socket
	known bool
	tls   *tlsConn // on TCP
	name  string   // of who asks through Local; "" nobody does
}

// withPeer asks the kernel once for each connection.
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

// operator returns who asks, for the event log, or why he may not.
func (s *Server) operator(r *http.Request) (by string, err error) {
	p, _ := r.Context().Value(peerKey{}).(peer)
	switch {
	case p.name != "":
		return p.name, nil
	case p.tls != nil:
		if by, err = s.remoteOperator(r, p.tls.ConnectionState()); err != nil {
			return "", err
		}
	case !p.known:
		return "", refuse(http.StatusForbidden, "the operating system does not say who connects")
	case p.uid != 0 && p.uid != os.Geteuid():
		return "", refuse(http.StatusForbidden, "%s may not: only %s and root", userName(p.uid), userName(os.Geteuid()))
	default:
		by = userName(p.uid)
	}
	if !p.admit() {
		return "", refuse(http.StatusTooManyRequests, "%d operator connections are open already: close some, or try again later", maxOperators)
	}
	return by, nil
}

// remoteOperator returns who asks over TLS.
func (s *Server) remoteOperator(r *http.Request, state tls.ConnectionState) (string, error) {
	if state.NegotiatedProtocol == Protocol {
		if name := identity.Peer(state); name != "" {
			return name, nil
		}
		return "", refuse(http.StatusForbidden, "the client has no certificate")
	}
	if !s.ShowsToken(r) {
		return "", refuse(http.StatusUnauthorized, "the token is missing or wrong")
	}
	return "the token", nil
}

// HasToken reports whether there is a token that an operator can show.
func (s *Server) HasToken() bool { return s.token.Load() != "" }

// ShowsToken reports whether a request, which must have come over TLS, has the operators' token. It delays the result for
// an address that keeps sending wrong tokens. The correct token is never delayed: it is too long to guess, and a delay
// would let other users of that address lock the operator out.
func (s *Server) ShowsToken(r *http.Request) bool {
	token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	if !ok || sameToken(token, s.token.Load().(string)) {
		return ok
	}
	from, _ := netip.ParseAddrPort(r.RemoteAddr)                                 // peers without an address share one allowance
	_, _ = s.guesses.Try(r.Context(), from.Addr(), func() bool { return false }) // the request is refused either way
	return false
}

// CountRefusedLogin counts, in the metric of requests, a login that another protocol's port has refused.
func (s *Server) CountRefusedLogin() { s.metrics.count("login", http.StatusUnauthorized) }

// sameToken takes the same time for every token of the peer's.
func sameToken(got, want string) bool {
	g, w := sha256.Sum256([]byte(got)), sha256.Sum256([]byte(want))
	return want != "" && subtle.ConstantTimeCompare(g[:], w[:]) == 1
}

func userName(uid int) string {
	return cmp.Or(osuser.Name(uint32(uid)), "uid "+strconv.Itoa(uid))
}
