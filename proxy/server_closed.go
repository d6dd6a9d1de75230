package proxy

import "github.com/jackc/pgerrcode"

// loginPeriod is the time between two calls of RestartLogins. A login must begin and end in the same period.
type loginPeriod struct{ refusal *pgError } // refusal is nil while logins are allowed

var (
	errClosed       = &pgError{Code: pgerrcode.CannotConnectNow, Message: "pgproxy: this member admits no client, because it cannot apply the shared configuration"}
	errUninformed   = &pgError{Code: pgerrcode.CannotConnectNow, Message: "pgproxy: this member is new, and has not reached its cluster yet"}
	errRulesChanged = &pgError{Code: pgerrcode.CannotConnectNow, Message: "pgproxy: the configuration has changed during the login; connect again"}
)

// RestartLogins refuses the logins that are in progress, because outdated rules may have matched them. If closed is
// true, it also refuses all logins until the next call. Sessions are not affected.
func (s *Server) RestartLogins(closed bool) {
	next := new(loginPeriod)
	if closed {
		next.refusal = errClosed
	}
	s.loginPeriod.Store(next)
}

// AwaitCluster refuses all logins until RestartLogins is called, because the cluster may have other client rules.
func (s *Server) AwaitCluster() { s.loginPeriod.Store(&loginPeriod{errUninformed}) }
