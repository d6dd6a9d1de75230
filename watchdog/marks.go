package watchdog

import (
	"context"
	"errors"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// errLeaseNotRecorded rejects a request for a lease that the next leader would not wait for (S2).
var errLeaseNotRecorded = errors.New("the leader has not recorded its watchdog.lease yet")

// runMarks keeps State.Marks up to date until ctx ends. It records the lease length immediately, and the WAL
// positions once per writeInterval.
func (l *leadership) runMarks(ctx context.Context) {
	t := time.NewTicker(writeInterval)
	defer t.Stop()
	for due := false; ctx.Err() == nil; {
		changed := l.w.changed.Next()
		s := l.w.State()
		marks := s.Marks
		if due && s.Operation == nil {
			l.mu.Lock()
			primary := l.probeOfPrimary(s)
			l.mu.Unlock()
			marks = s.MarksAfter(primary)
			marks.Flushed = cluster.Reports(l.reports()).Flushed(s, marks.Flushed)
		}
		l.mu.Lock()
		marks.Lease = l.mu.grantor.Longest(time.Now())
		l.mu.Unlock()
		if c := (cluster.Command{Kind: cluster.KindMarks, At: time.Now(), Expect: s.Epoch, Marks: &marks}); c.Known(s) && !marks.Equal(s.Marks) {
			if _, err := l.w.ProposeLeading(ctx, c); err != nil {
				l.w.log.Debug("watchdog: cannot record the lease length and the WAL positions; retrying", "err", err)
			}
		}
		select {
		case <-ctx.Done():
		case <-changed:
			due = false
		case <-t.C:
			due = true
		}
	}
}

// probeOfPrimary returns the newest successful probe of the primary by a connected member, or the zero value. The
// caller holds l.mu.
func (l *leadership) probeOfPrimary(s *cluster.State) (o cluster.Observation) {
	connected := make(cluster.Reports, len(l.mu.members))
	for name, h := range l.mu.members {
		if time.Since(h.report.At) < l.w.timers.Disconnected() {
			connected[name] = h.report
		}
	}
	if b := s.Backend(s.Primary); b != nil {
		o, _ = connected.LastReady(b)
	}
	return o
}
