package plan

import "github.com/pgproxy/pgproxy/internal/cluster"

// Compare looks for a standby that has WAL of the cluster's timeline beyond own, the WAL of the last primary. A primary
// sends only WAL that it has flushed, so no crash can cause that. own must have been read after s, the reports and
// the probes. Pending is true in the result if the position of a standby is unknown, unless the standby is down and
// no agent is about to inspect it.
func Compare(s *cluster.State, own *cluster.WALExtent, reports cluster.Reports, probes map[string]cluster.Observation) (c cluster.Comparison) {
	if own.SystemID != s.SystemID || own.Timeline > s.Timeline {
		return c
	}
	// The cluster state may lack the history, so the primary's own must match too.
	primary := cluster.State{History: own.History}
	standbys, known := 0, 0
	for i := range s.Backends {
		b := &s.Backends[i]
		if !s.Comparable(b.Name) {
			continue
		}
		standbys++
		var end cluster.LSN
		r, reported := reports[b.Agent]
		l, o := r.Local, probes[b.Name]
		inspected := l != nil && l.Server != cluster.ServerUnknown
		switch {
		case l.Describes(b) && l.WAL != nil:
			w := l.WAL
			sameHistory := !s.Differs(w.History) && !primary.Differs(w.History)
			if !l.Marker && s.OnTimeline(w.SystemID, w.Timeline) && sameHistory {
				end = max(w.Low, 1)
			}
		case o.Ready:
			if b.Status == cluster.StatusUp && o.Role == cluster.RoleStandby && s.OnTimeline(o.SystemID, o.Timeline) {
				end = o.ReplayLSN
			}
		case b.Status != cluster.StatusDown, reported && !inspected:
			c.Pending = true
		}
		if max(end, s.Marks.Flushed[b.Name]) > own.High {
			return cluster.Comparison{Ahead: b.Name}
		}
		if end > 0 {
			known++
		}
	}
	c.Blind = standbys > 0 && known == 0
	return c
}

// nextRestored returns the step for a primary that has lost WAL. The server must not run, because the standbys
// would overwrite their copy of that WAL with its new records.
func nextRestored(v View) Step {
	const why = "the server has lost WAL that a standby received from it, for example with a restored disk"
	startingAsPrimary := v.Server.State == cluster.ServerStarting && !v.Server.StandbySignal
	if v.Server.State == cluster.ServerPrimary || startingAsPrimary {
		return Step{Action: ActionKill, Why: why}
	}
	return refuse("%s, so it is not started as the primary; see docs/troubleshooting.md", why)
}
