package proxy

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// leftover is the cancel.Target for a statement that outlives the session of a departed client.
type leftover struct {
	serverConn *pool.LeasedConn
	onPrimary  bool
}

// BeginCancel implements cancel.Target.
func (l leftover) BeginCancel() (serverConn *pool.LeasedConn, mayCommit bool) {
	if !l.serverConn.BeginCancel() {
		return nil, false
	}
	return l.serverConn, l.onPrimary
}

// CancelWaiting implements cancel.Target. A leftover is already on its server.
func (leftover) CancelWaiting(context.Context) bool { return false }

// limitLeftover returns a function that cancels the statement on sv when the rest of the session's query or transaction
// limit has passed. It returns nil if neither applies. s.mu must be held.
func (s *clientSession) limitLeftover(sv *attachedConn) func(context.Context) {
	u := s.upstream
	entry := u.limits.Load().entryFor(s.client.User, s.client.Database)
	if entry == nil {
		return nil
	}
	a := s.activity()
	if a.state != stateActive { // the statement arrived together with the close
		a.state, a.since = stateActive, monotonic.Now()
	}
	v, due := a.firstLimit(entry)
	if due == never {
		return nil
	}
	target := leftover{sv.serverConn, sv.slot == core.Primary}
	log := u.log.With("limit", string(v.limit), "bound", v.timeout, "session", s.id, "user", s.client.User, "database", s.client.Database)
	return func(ctx context.Context) {
		// The request is repeated, because it can fail, and because a pipeline can have further statements.
		for wait := time.Duration(due - monotonic.Now()); ; wait = max(v.timeout, cancelGrace) {
			if !sleep.For(ctx, wait) {
				return
			}
			u.cluster.Metrics.LimitExceeded(string(v.limit))
			log.Info("statement of a departed client exceeded a limit")
			if err := u.cluster.Cancels.Cancel(ctx, target); err != nil && ctx.Err() == nil {
				log.Warn("could not cancel the statement of a departed client", "error", err)
			}
		}
	}
}
