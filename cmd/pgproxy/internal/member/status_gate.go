package member

import (
	"net/http"
	"net/netip"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// statusGate decides who may read more of the status port than the status of /healthz and /readyz.
type statusGate struct {
	admits   func(netip.Addr) bool
	hasToken func(*http.Request) bool // the request has the operator token
	refused  func(netip.Addr)
}

func (m *member) newStatusGate() *statusGate {
	var refusals logthrottle.Throttle
	return &statusGate{admits: m.mayReadStatus, hasToken: m.main.page.HasToken, refused: func(from netip.Addr) {
		if refusals.Count("") > 0 {
			listed, _ := m.running().Metrics.Networks.ParseOrAll() // the running configuration is valid
			m.log.Info("request to the status port refused", "peer", from,
				"advice", "to admit it, run "+auth.AddCommand(cluster.StatusNetworks, listed, netip.PrefixFrom(from, from.BitLen())))
		}
	}}
}

// stranger returns the address that keeps a request from being admitted. If g is nil, all requests are.
func (g *statusGate) stranger(r *http.Request) (netip.Addr, bool) {
	if g == nil {
		return netip.Addr{}, false
	}
	peer, _ := netip.ParseAddrPort(r.RemoteAddr) // the zero Addr is in no network
	from := peer.Addr()
	// A PROXY header may be forged, so it can only take away the access that the balancer has.
	if c, ok := r.Context().Value(connKey{}).(*dualConn); ok && c.client.IsValid() && g.admits(from) {
		from = c.client
	}
	if g.admits(from) {
		return from, false
	}
	return from.Unmap().WithZone(""), !g.showsToken(r)
}

// showsToken reports whether a request has the operator token. If g is nil, none has.
func (g *statusGate) showsToken(r *http.Request) bool {
	// A browser cannot send a bearer token with its first request, so it may send the token as the password of any user.
	if _, password, ok := r.BasicAuth(); ok {
		r = r.Clone(r.Context())
		r.Header.Set("Authorization", "Bearer "+password)
	}
	return g != nil && g.hasToken(r)
}

// guard returns a handler that passes only admitted requests and health checks to next.
func (s *statusServer) guard(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		from, stranger := s.gate.stranger(r)
		switch path := r.URL.Path; {
		case !stranger, path == "/healthz":
			next.ServeHTTP(w, r)
		case path == "/readyz" || strings.HasPrefix(path, "/readyz/"):
			result := onlyStatus{header: make(http.Header), code: http.StatusOK}
			if next.ServeHTTP(&result, r); result.code == http.StatusOK {
				http.Error(w, "ok", http.StatusOK)
			} else {
				http.Error(w, strings.ToLower(http.StatusText(result.code)), result.code)
			}
		default:
			s.gate.refused(from)
			code := http.StatusForbidden
			if r.TLS != nil { // A browser must not be asked for the token without TLS.
				code = http.StatusUnauthorized
				w.Header().Set("WWW-Authenticate", `Basic realm="any name, and the token as the password"`)
			}
			http.Error(w, "this address is not in "+cluster.StatusNetworks+"; add it there, or use HTTPS and the token", code)
		}
	})
}

// onlyStatus is an http.ResponseWriter that keeps nothing but the status code.
type onlyStatus struct {
	header http.Header
	code   int
}

func (o *onlyStatus) Header() http.Header       { return o.header }
func (o *onlyStatus) WriteHeader(code int)      { o.code = code }
func (*onlyStatus) Write(b []byte) (int, error) { return len(b), nil }
