package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestMatchingCatchUp checks when h3 may fetch the WAL of h2, which has more.
func TestMatchingCatchUp(t *testing.T) {
	type failover struct {
		*threeHosts
		best, other *candidate
	}
	mismatch := func(f failover) { f.best.mismatches = 1 }
	named := func(f failover) { f.State.Operation.Target, f.other.target = "h3", true }
	for _, tt := range []struct {
		name   string
		change func(f failover)
		want   bool
	}{
		{"nothing speaks for it", func(failover) {}, false},
		{"an operator has named it", named, true},
		{"it is the target of a forced switchover", func(f failover) { named(f); f.State.Operation.Forced = true }, false},
		{"it has less to replay", func(f failover) { f.best.replay = time.Minute }, true},
		{"it has less to replay, and nothing to fetch", func(f failover) { f.best.replay, f.other.end = time.Minute, f.best.end }, false},
		{"its host matches better", mismatch, true},
		{"it has had its one attempt", func(f failover) { mismatch(f); f.Known.Fetching = f.Now }, false},
		{"an operator has named the other", func(f failover) { mismatch(f); f.best.target = true }, false},
		{"an operator has accepted a loss with the other", func(f failover) { mismatch(f); f.State.Successor = "h2" }, false},
		{"it cannot write", func(f failover) { mismatch(f); f.other.unfit = true }, false},
		{"it is waiting for a rebuild", func(f failover) { mismatch(f); f.other.rebuilding = true }, false},
		{"it is on another timeline", func(f failover) { mismatch(f); f.other.timeline = 2 }, false},
		{"it has lost WAL", func(f failover) {
			mismatch(f)
			f.Known.Flushed, f.local("m3").WAL = map[string]cluster.LSN{"h3": 150}, &cluster.WALExtent{Timeline: 1, High: 100}
		}, false},
	} {
		c, all := newThreeHosts(t), candidatesAt100("h2", "h3")
		c.beginFailover()
		c.apply(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseDetach})
		all[0].end = 200
		tt.change(failover{c, &all[0], &all[1]})
		if got := c.pass().beginLimitedCatchUp(&all[0], all, c.State.Operation); got != tt.want {
			t.Errorf("%s: the catch-up begins: %v, want %v", tt.name, got, tt.want)
		}
	}
}
