package hook

import (
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// settleTime is how long a problem must be present or absent before that is an event. It hides the states that
// a failover passes through, and gives the members time to report to a new leader.
const settleTime = 5 * time.Second

// maxReason limits the description of a problem in the cluster state, in bytes.
const maxReason = 1000

// problemTracker turns repeated observations of the current problems into their starts and ends. Many problems
// follow from the members' reports and are not in the cluster state, so cluster.Apply cannot do that.
type problemTracker struct {
	// differs has the time since which a problem has been present without being open, or the reverse.
	differs map[problemKey]time.Time
}

type problemKey struct {
	kind, backend, member string
	present               bool
}

// observe compares the current problems with those that are open in the outbox, and returns the differences
// that have lasted for settleTime.
func (t *problemTracker) observe(open, current []cluster.Notice, now time.Time) (began, ended []cluster.Notice) {
	differs := make(map[problemKey]time.Time)
	settled := func(all, others []cluster.Notice, present bool) (found []cluster.Notice) {
		for _, p := range all {
			if slices.ContainsFunc(others, p.SameProblem) {
				continue
			}
			key := problemKey{p.Problem, p.Backend, p.Member, present}
			since, ok := t.differs[key]
			if !ok {
				since = now
			}
			if differs[key] = since; now.Sub(since) >= settleTime {
				p.Since, p.Reason = since, strings.ToValidUTF8(p.Reason[:min(len(p.Reason), maxReason)], "")
				found = append(found, p)
			}
		}
		return found
	}
	began, ended = settled(current, open, true), settled(open, current, false)
	t.differs = differs
	return began, ended
}
