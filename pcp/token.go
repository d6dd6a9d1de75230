package pcp

import (
	"crypto/sha256"
	"crypto/subtle"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/internal/network/halfopen"
)

// Token checks requests for the operator token. The zero value has no token, and accepts no request. It is safe for
// concurrent use.
type Token struct {
	value   atomic.Value // a string
	guesses halfopen.Guesses
}

// Set replaces the token. An empty string removes it.
func (t *Token) Set(token string) { t.value.Store(token) }

// IsSet reports whether there is a token.
func (t *Token) IsSet() bool { return t.get() != "" }

func (t *Token) get() string {
	token, _ := t.value.Load().(string)
	return token
}

// ShownBy reports whether a request carries the token. The caller must ensure that the request
// arrived over TLS. The result is delayed for an address that keeps sending wrong tokens. The correct token
// is never delayed: it is too long to guess, and a delay would let other users of that address lock the
// operator out.
func (t *Token) ShownBy(r *http.Request) bool {
	token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	if !ok || sameToken(token, t.get()) {
		return ok
	}
	from, _ := netip.ParseAddrPort(r.RemoteAddr) // peers without an IP address share one rate limit
	// Count the wrong token, and delay the response if this address keeps guessing. The request is refused
	// either way.
	_, _ = t.guesses.Try(r.Context(), from.Addr(), func() bool { return false })
	return false
}

// sameToken compares two tokens in constant time. It returns false if want is empty.
func sameToken(got, want string) bool {
	g, w := sha256.Sum256([]byte(got)), sha256.Sum256([]byte(want))
	return want != "" && subtle.ConstantTimeCompare(g[:], w[:]) == 1
}
