package failover

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// TestProblemsKeepTheirKindAsText checks that Apply recognizes the kind of each problem that the leader proposes at
// Release020, where a command carries only the problem's text.
func TestProblemsKeepTheirKindAsText(t *testing.T) {
	for _, want := range []cluster.Problem{
		{Kind: cluster.ProblemNotReplaced, Backend: "h1", Cause: &cause.Cause{Code: cause.NotReplaced, Inner: cause.Quote("why")}},
		{Kind: cluster.ProblemNotReplaced, Backend: "h1", Cause: &cause.Cause{Code: cause.NotReplacedYet, Inner: cause.Quote("why")}},
		{Kind: cluster.ProblemNotStreaming, Backend: "h1", Detail: "h2"},
		{Kind: cluster.ProblemLoginRefused, Backend: "h1", Detail: "m1: why"},
		{Kind: cluster.ProblemSlow, Backend: "h1", Detail: "slow: why"},
	} {
		p := &pass{state: cluster.State{Format: cluster.Release020, Backends: []cluster.Backend{{Name: "h1"}}}}
		p.proposeProblem(want, false)
		want.Detail, want.Cause = want.Cause.Or(want.Detail), nil
		if got := p.state.Problem("h1"); got == nil || *got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}
