package proxy

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/outcome"
)

// Traffic describes what the clients experience on the primary. It counts the statements that have taken at least slow.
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

// needsPrimary reports whether the session's statement may be a write that waits for the primary or runs there. It does not
// wait for the session's lock: a session that is being served just now is not waiting.
func (s *clientSession) needsPrimary(a activity) bool {
	if !s.mu.TryLock() {
		return false
	}
	defer s.mu.Unlock()
	return !s.client.readOnly && (a.state == stateQueued || s.onPrimary())
}

// ProbeWrite logs in on the primary, makes a small write and commits it. It calls reached when it begins a step.
func (s *Server) ProbeWrite(ctx context.Context, primary cluster.Backend, reached func(cluster.WriteStep, cluster.LSN)) error {
	return s.connector.ProbeWrite(ctx, primary, reached)
}
