package simulation

import (
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// version13Seeds is the bit of a seed that selects the pg_rewind of PostgreSQL 13. It copies the source's control file
// like any other file, before the history files and backup_label.
const version13Seeds = 1 << 54

// controlFile is the content of a primary's control file.
type controlFile struct {
	timeline   uint32
	checkpoint cluster.LSN
}

// rewind models pg_rewind, which compares timelines and WAL positions but not the contents of the WAL.
func (a *agent) rewind(t *task) {
	v, s := a.v, a.m.sim
	from := s.server(t.step.Source)
	diverged := func() bool { return v.timeline != from.timeline && forked(v, from) < len(v.log) }
	a.reach(t, from, func() {
		a.files.Marker, v.torn = true, true
		takes := s.between(rewindTakes/4, rewindTakes)
		if s.shape.version13 && diverged() {
			a.copyControlFile(t, from, takes/2)
		}
		a.m.in(takes, func() {
			a.reach(t, from, func() {
				if diverged() {
					v.copyFrom(from)
				}
				v.torn, v.copied, v.signal, v.wasPrimary, v.source = false, nil, true, false, from.name
				v.start(func(ok bool) {
					if ok {
						a.m.guard(func() { a.end(t, "", false) })()
					}
				})
			})
		})
	})
}

// copyControlFile gives the server the current control file of from after d. The file stays if the rewind is interrupted.
func (a *agent) copyControlFile(t *task, from *server, d time.Duration) {
	control := &controlFile{from.timeline, from.end()}
	a.m.in(d, func() {
		if a.task == t {
			a.v.copied = control
			a.m.sim.trace("server %s: has the control file of %s, timeline %d", a.v.name, from.name, control.timeline)
			a.m.sim.truth.count["control file copied"]++
		}
	})
}

// assertRewindContinues checks that the copied control file does not turn a running rewind into a rebuild (S6).
func (s *sim) assertRewindContinues(c *cluster.Command) {
	v := s.server(c.Backend)
	if t := s.members[v.host].agent.task; v.copied != nil && t != nil && t.step.Action == plan.ActionRewind {
		s.fail("S6: %s is marked for a rebuild in the middle of its rewind: %s", v.name, c)
	}
}
