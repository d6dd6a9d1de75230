package watchdog

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// primaryProbe is the latest successful probe of the primary that any member has reported. The leader sends
// it with each lease, so that a member that cannot reach the primary can still measure the lag of the
// standbys.
type primaryProbe struct {
	Backend  string        `json:"backend"`
	Timeline uint32        `json:"timeline"`
	LSN      cluster.LSN   `json:"lsn"`
	Age      time.Duration `json:"age"`
}

// latestPrimaryProbe returns the newest successful probe of the primary in the members' reports, or nil if
// there is none. The caller holds l.mu.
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

// notePrimaryProbe stores the probe from a lease response. asked is when the lease request was sent. p may be
// nil.
func (w *Watchdog) notePrimaryProbe(p *primaryProbe, asked time.Time) {
	if p != nil {
		w.primaryProbe.Store(&cluster.Observation{Backend: p.Backend, Timeline: p.Timeline, LSN: p.LSN, At: asked.Add(-p.Age)})
	}
}

// PrimaryProbe returns the latest successful probe of the primary that the leader has sent, or the zero value
// if there is none. Only Backend, Timeline, LSN and At are set. At is on this member's clock.
func (w *Watchdog) PrimaryProbe() cluster.Observation {
	if o := w.primaryProbe.Load(); o != nil {
		return *o
	}
	return cluster.Observation{}
}
