package diagnosis

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// strictGrace is how long a synchronous standby may be out of use, as it is in a restart or until another one is chosen.
const strictGrace = 10 * time.Second

// commitsWouldWait finds a strict cluster that lacks standbys, unless a waiting commit has already revealed that.
func commitsWouldWait(s *Snapshot) []Finding {
	g, primary := s.State.Guarantee, s.State.UpPrimary()
	if s.CutOff || g == nil || !g.Rule.Strict || primary == nil || s.agent(primary) == nil || s.State.Outage != nil ||
		slices.ContainsFunc(s.State.Problems, func(p cluster.Problem) bool { return p.Kind == cluster.ProblemCommitsWait }) {
		return nil
	}
	usable := slices.DeleteFunc(g.Names(), func(name string) bool {
		b := s.State.Backend(name)
		// A detached standby can still stream, and the connection of a lost one outlasts it.
		return b == nil || b.Status != cluster.StatusUp && s.Now.Sub(b.Since) >= strictGrace &&
			(b.Status == cluster.StatusDown || !s.agent(primary).SendersUnknown && !slices.Contains(s.agent(primary).Followers, name))
	})
	if len(usable) >= g.Num {
		return nil
	}
	return []Finding{found(Finding{Kind: "commits_would_wait", Backend: primary.Name}, "")}
}
