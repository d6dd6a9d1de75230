package proxy

import (
	"context"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// commitNoticeAfter is for how long a commit must have waited until its client is told why.
const commitNoticeAfter = 2 * time.Second

// explainWaits tells the clients whose commits wait for a standby that there is none, until ctx ends.
func (sh *sessions) notifyCommitWaits(ctx context.Context) {
	var notified map[*clientSession]int64
	tick := time.NewTicker(commitNoticeAfter / 2)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		notified = sh.notifyCommitWait(whyCommitsWait(sh.cluster.State(), sh.observed()), notified)
	}
}

// explainWait tells those clients why; "": nothing. told are the sessions that know, by since when their statement runs. It
// returns them as they are now.
func (sh *sessions) notifyCommitWait(why string, notified map[*clientSession]int64) map[*clientSession]int64 {
	if why == "" {
		return nil
	}
	now := make(map[*clientSession]int64)
	for _, s := range sh.all() {
		a := s.activity()
		if s.env.commit.pid.Load() == 0 || a.state != stateActive || monotonic()-a.since < int64(commitNoticeAfter) {
			continue
		}
		if now[s] = a.since; notified[s] != a.since {
			s.callCore(func(core *session.Core) { core.Notice(why) })
		}
	}
	return now
}

// whyCommitsWait says for which standbys the primary's commits wait that are not there; "" they do not.
func whyCommitsWait(state *cluster.State, observed map[string]cluster.Observation) string {
	g, o := state.Guarantee, observed[state.Primary]
	if g == nil || !g.Rule.Strict || !o.Ready || state.NotDown(o.Sync.Standbys) >= g.Num {
		return ""
	}
	return "the commit waits for a synchronous standby, and too few of them are there: " + strings.Join(g.Names(), ", ")
}
