package member

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// reportCrashes logs each server that has restarted after a crash, until ctx ends. Every member notices such a restart, so
// only the leader records the event.
func (s *stack) reportCrashes(ctx context.Context) error {
	reported := make(map[string]time.Time)
	for {
		changed := s.monitor.Changed()
		for backend := range s.monitor.Observations() {
			if at := s.monitor.Vitals(backend).Recovered; at.After(reported[backend]) {
				reported[backend] = at
				s.reportCrash(ctx, backend)
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

func (s *stack) reportCrash(ctx context.Context, backend string) {
	s.log.Warn("the server has crashed and restarted; its server log has the cause", "backend", backend)
	c := cluster.Command{Kind: cluster.KindCrashed, Backend: backend}
	if _, _, leads := s.watchdog.Leading(); !leads {
		return
	}
	if err := s.propose(ctx, c); err != nil && ctx.Err() == nil {
		s.log.Warn("cannot record the crash in the cluster state", "backend", backend, "error", err)
	}
}
