package proxy

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/outcome"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
	"github.com/pgproxy/pgproxy/proxy/internal/stats"
)

// Traffic summarizes how clients are faring on the primary. Oldest and Newest in the result cover only the
// statements that have been running or queued for at least slow.
func (u *Upstream) Traffic(slow time.Duration) outcome.Traffic {
	t := outcome.Traffic{Errors: u.suspectErrors.Load(), Refused: u.cluster.Pools.Refused(), Served: u.served.Load()}
	t.Arrivals = u.server.admitter.Arrivals()
	for _, counters := range u.cluster.Metrics.Backends() {
		sum := counters.Sum()
		t.Writes += sum.ByKind(stats.Insert) + sum.ByKind(stats.Update) + sum.ByKind(stats.Delete)
		t.OnPrimary += sum.ByRoute(stats.Primary)
		t.Served += sum.ByRoute(stats.Primary) + sum.ByRoute(stats.Standby)
	}
	now, mono := time.Now(), monotonic.Now()
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, cs := range u.mu.byID {
		a := cs.activity()
		if a.state != stateActive && a.state != stateQueued || mono-a.since < int64(slow) || !cs.needsPrimary(a) {
			continue
		}
		began := now.Add(-time.Duration(mono - a.since))
		if t.Oldest.IsZero() || began.Before(t.Oldest) {
			t.Oldest = began
		}
		if began.After(t.Newest) {
			t.Newest = began
		}
	}
	return t
}

// needsPrimary reports whether the session's statement may be a write that is queued for the primary or
// running there. It returns false if the session's lock is taken, because a session that is being served
// right now is not stuck.
func (s *clientSession) needsPrimary(a activity) bool {
	if !s.mu.TryLock() {
		return false
	}
	defer s.mu.Unlock()
	return !s.client.readOnly && (a.state == stateQueued || s.onPrimary())
}

// ProbeWrite logs in to the primary, makes a small write and commits it. It calls reached at the start of
// each step.
func (u *Upstream) ProbeWrite(ctx context.Context, primary cluster.Backend, reached func(cluster.WriteStep, cluster.LSN)) error {
	return u.cluster.Connector.ProbeWrite(ctx, primary, reached)
}
