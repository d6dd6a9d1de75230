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
// positions and the commits once per writeInterval.
func (l *leadership) runMarks(ctx context.Context) {
	t := time.NewTicker(writeInterval)
	defer t.Stop()
	commits := cluster.NewCommitClock(l.w.State(), time.Now())
	for due := false; ctx.Err() == nil; {
		changed := l.w.changed.Next()
		s := l.w.State()
		marks := s.Marks
		l.mu.Lock()
		connected, longest := l.connectedReports(), l.mu.grantor.Longest(time.Now())
		l.mu.Unlock()
		if due && s.Operation == nil {
			marks = s.MarksAfter(probeOfPrimary(s, connected))
			marks.Flushed = cluster.Reports(l.reports()).Flushed(s, marks.Flushed)
		}
		if due || s.Marks.Commits == nil { // Clients commit during the first phases of a switchover too.
			marks.Commits = commits.Next(s, connected, marks.Flushed, time.Now())
		}
		marks.Lease = longest
		var err error
		if c := (cluster.Command{Kind: cluster.KindMarks, At: time.Now(), Expect: s.Epoch, Marks: &marks}); !marks.Equal(s.Marks) {
			if _, err = l.w.ProposeLeading(ctx, c); err != nil {
				l.w.log.Debug("watchdog: cannot record the lease length and the WAL positions; retrying", "err", err)
			}
		}
		select {
		case <-ctx.Done():
		case <-changed:
			due = due && err != nil // State.MayLack assumes that no record is left out.
		case <-t.C:
			due = true
		}
	}
}

// connectedReports returns the reports of the connected members. The caller holds l.mu.
func (l *leadership) connectedReports() cluster.Reports {
	connected := make(cluster.Reports, len(l.mu.members))
	for name, h := range l.mu.members {
		if time.Since(h.report.At) < l.w.timers.Disconnected() {
			connected[name] = h.report
		}
	}
	return connected
}

// probeOfPrimary returns the newest successful probe of the primary, or the zero value.
func probeOfPrimary(s *cluster.State, reports cluster.Reports) (o cluster.Observation) {
	if b := s.Backend(s.Primary); b != nil {
		o, _ = reports.LastReady(b)
	}
	return o
}
