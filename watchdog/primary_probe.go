package watchdog

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// primaryProbe is the latest successful probe of the primary that any member has reported. The leader sends it with each
// lease, so that a member that cannot reach the primary can still tell how far the standbys are behind.
type primaryProbe struct {
	Backend  string        `json:"backend"`
	Timeline uint32        `json:"timeline"`
	LSN      cluster.LSN   `json:"lsn"`
	Age      time.Duration `json:"age"`
}

// latestPrimaryProbe returns that probe, or nil if no member reaches the primary. l.mu is held.
func (l *leadership) latestPrimaryProbe(s *cluster.State) *primaryProbe {
	var latest *primaryProbe
	for _, member := range l.mu.members {
		for i := range member.report.Probes {
			p := &member.report.Probes[i]
			if p.Backend != s.Primary || !p.Ready || p.Role != cluster.RolePrimary || p.Timeline != s.Timeline {
				continue
			}
			if age := time.Since(member.report.At) + p.Age; latest == nil || age < latest.Age {
				latest = &primaryProbe{Backend: p.Backend, Timeline: p.Timeline, LSN: p.LSN, Age: age}
			}
		}
	}
	return latest
}

// notePrimaryProbe keeps the probe from the answer to a request that was sent at asked. p may be nil.
func (w *Watchdog) notePrimaryProbe(p *primaryProbe, asked time.Time) {
	if p != nil {
		w.primaryProbe.Store(&cluster.Observation{Backend: p.Backend, Timeline: p.Timeline, LSN: p.LSN, At: asked.Add(-p.Age)})
	}
}

// PrimaryProbe returns Backend, Timeline, LSN and At of the latest successful probe of a primary that the leader has
// passed on. At is by this member's clock. It returns the zero value if there was none.
func (w *Watchdog) PrimaryProbe() cluster.Observation {
	if o := w.primaryProbe.Load(); o != nil {
		return *o
	}
	return cluster.Observation{}
}
