package proxy

import (
	"context"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// commitNoticeAfter is how long a commit must wait before its client gets a notice with the reason.
const commitNoticeAfter = 2 * time.Second

// notifyCommitWaits sends a notice to each client whose commit is waiting for an unavailable synchronous
// standby. It runs until ctx is canceled.
func (u *Upstream) notifyCommitWaits(ctx context.Context) {
	var notified map[*clientSession]int64
	tick := time.NewTicker(commitNoticeAfter / 2)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		notified = u.notifyCommitWait(whyCommitsWait(u.cluster.State(), u.cluster.Observations()), notified)
	}
}

// notifyCommitWait sends a notice with the text why to each session whose commit has waited for
// commitNoticeAfter. It does nothing if why is empty.
//
// Each statement gets only one notice. For that, notified maps the sessions that already got one to the start
// time of their statement. The result is the map for the next call.
func (u *Upstream) notifyCommitWait(why string, notified map[*clientSession]int64) map[*clientSession]int64 {
	if why == "" {
		return nil
	}
	now := make(map[*clientSession]int64)
	for _, s := range u.all() {
		a := s.activity()
		if s.env.commit.PID() == 0 || a.state != stateActive || monotonic.Now()-a.since < int64(commitNoticeAfter) {
			continue
		}
		if now[s] = a.since; notified[s] != a.since {
			s.callCore(func(machine *core.Core) { machine.Notice(why) })
		}
	}
	return now
}

// whyCommitsWait returns the text of the notice if commits on the primary are blocked because too few
// synchronous standbys are available. Otherwise it returns "".
func whyCommitsWait(state *cluster.State, observed map[string]cluster.Observation) string {
	g, o := state.Guarantee, observed[state.Primary]
	if g == nil || !g.Rule.Strict || !o.Ready || state.NotDown(o.Sync.Standbys) >= g.Num {
		return ""
	}
	return "the commit is waiting because too few of these synchronous standbys are available: " + strings.Join(g.Names(), ", ")
}
