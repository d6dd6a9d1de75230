package pcp

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestSummary checks that the summary has the most severe problem and omits notes.
func TestSummary(t *testing.T) {
	f := newFixture(t)
	for _, step := range []struct {
		command cluster.Command
		want    string
	}{
		{cluster.Command{Kind: cluster.KindTrouble, Backend: "h2", Problem: cluster.ProblemSlow, Reason: "slow"}, "primary h1"},
		{cluster.Command{Kind: cluster.KindTrouble, Backend: "h2", Problem: cluster.ProblemDiskFilling, Reason: "/data"}, "primary h1; h2: the disk of /data is nearly full"},
		{
			cluster.Command{Kind: cluster.KindTrouble, Backend: "h1", Problem: cluster.ProblemWritesFail, Reason: "the disk of /data is full"},
			"primary h1; h1: no client can write: the disk of /data is full",
		},
		{cluster.Command{Kind: cluster.KindClearPrimary}, "no primary; h1: no client can write: the disk of /data is full"},
	} {
		f.apply(step.command)
		if got := f.deps.Summary(time.Now()); got != step.want {
			t.Errorf("%q, want %q", got, step.want)
		}
	}
	f.cutOff.Store(int64(time.Minute))
	if got, want := f.deps.Summary(time.Now()), f.deps.cutOff().Error(); got != want {
		t.Errorf("%q, want %q", got, want)
	}
}
