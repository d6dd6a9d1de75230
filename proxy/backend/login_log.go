package backend

import (
	"errors"

	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// loginWarnings has one throttle for each cause of a failed login, so that a frequent cause hides no other.
type loginWarnings struct{ cleartext, refused, missing logthrottle.Throttle }

// warnOfLogin logs err if it shows that a client that pgproxy has admitted cannot authenticate to a server. The
// health probes report unreachable servers, but they cannot see these failures.
func (c *Connector) warnOfLogin(backend string, as auth.AccountName, err error) {
	var throttle *logthrottle.Throttle
	var reason string
	switch {
	case errors.Is(err, auth.ErrUnproven):
		// The error's own text also suggests monitor.require_auth, which does not apply to clients.
		throttle, reason = &c.warnings.cleartext, "the server requests a cleartext password, but its identity is not verified; backend_tls.mode: verify-full allows it"
	case refusesCredential(err):
		throttle, reason = &c.warnings.refused, err.Error()
	case errors.Is(err, auth.ErrNoCredential):
		throttle, reason = &c.warnings.missing, err.Error()
	default:
		return
	}
	if n := throttle.Count(""); n > 0 {
		c.deps.Log.Warn("cannot log in to a server for a client", "backend", backend, "user", as.User, "database", as.Database, "error", reason, "count", n)
	}
}
