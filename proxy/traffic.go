package proxy

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/outcome"
)

// Traffic summarizes how clients are faring on the primary. Oldest and Newest in the result cover only the
// statements that have been running or queued for at least slow.
func (s *Server) Traffic(slow time.Duration) outcome.Traffic {
	sh := s.sessions
	t := outcome.Traffic{Errors: sh.suspectErrors.Load(), Refused: s.pools.Refused(), Served: sh.lastID.Load() - sh.firstID}
	for _, counters := range *sh.metrics.byBackend.Load() {
		sum := counters.sum()
		t.Writes += sum.byKind(kindInsert) + sum.byKind(kindUpdate) + sum.byKind(kindDelete)
		t.OnPrimary += sum.byRoute(routePrimary)
		t.Served += sum.byRoute(routePrimary) + sum.byRoute(routeStandby)
	}
	now, mono := time.Now(), monotonic()
	sh.mu.Lock()
	defer sh.mu.Unlock()
	for _, cs := range sh.mu.byID {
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
func (s *Server) ProbeWrite(ctx context.Context, primary cluster.Backend, reached func(cluster.WriteStep, cluster.LSN)) error {
	return s.connector.ProbeWrite(ctx, primary, reached)
}
