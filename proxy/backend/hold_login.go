package backend

import (
	"context"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
)

// HoldLogin returns the result of lookUp for a login of user. While the only server that could look up the role is
// expected back (see awaitsOnlyServer), it repeats the lookup for up to limit, as a statement would wait for the
// primary. A login does not wait if it can use a cached result that is younger than cache.
func (c *Connector) HoldLogin(ctx context.Context, user string, limit, cache time.Duration, lookUp func() *auth.Access) *auth.Access {
	var awaited time.Time // when a server was last known to be on its way
	for began := time.Now(); ; {
		access := c.AwaitAccess(ctx, lookUp)
		if access != nil && (!access.Asked.Before(began) || c.Users().Decides(user) || access.Fresh != nil && time.Since(access.Asked) < cache) {
			return access
		}
		if awaitsOnlyServer(c.deps.State(), !c.monitor.primaryUnanswered.Load()) {
			awaited = time.Now()
		}
		// The lease on a new primary arrives after the state that names it, and its first lookups can time out.
		if time.Since(awaited) >= authQueryTimeout || time.Since(began) >= limit {
			return access
		}
		departure.NoteQueued(ctx)
		if !sleep.For(ctx, fullServerPause) {
			return access
		}
	}
}

// awaitsOnlyServer reports whether pgproxy is about to provide a primary, and no standby can run a lookup meanwhile.
// A server on a DRBD disk also counts while it is down or does not answer. An operation begins only some time after
// the loss of its host, and none begins when the server crashes or DRBD freezes its disk.
func awaitsOnlyServer(s *cluster.State, answers bool) bool {
	if s.Operation == nil && (!s.OnDisk(s.LastPrimary()) || s.UpPrimary() != nil && answers) {
		return false
	}
	return !slices.ContainsFunc(usable(s), func(b cluster.Backend) bool { return b.Name != s.Primary })
}
