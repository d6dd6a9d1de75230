package agent

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestPauseIsNoReasonToFence checks that a process that was paused for longer than FenceAfter does not fence
// its primary at once. It could not request a lease while paused, so it fences only after running that long
// without one.
func TestPauseIsNoReasonToFence(t *testing.T) {
	const usual, fenceAfter = 4 * time.Second, 10 * time.Second
	start := time.Now()
	fencedAfter := func(pause time.Duration) time.Duration {
		v := plan.View{
			Backend: "h1", State: &cluster.State{Primary: "h1", Timeline: 3, SystemID: 7}, QuorumUntil: start, FenceAfter: fenceAfter,
			Server: plan.Server{State: cluster.ServerPrimary, Timeline: 3},
		}
		v.SetNow(start, usual)
		for awake := time.Duration(0); ; awake += time.Second {
			v.SetNow(start.Add(pause+awake), usual)
			if v.FenceDue() {
				return awake
			}
		}
	}
	for pause, want := range map[time.Duration]time.Duration{
		0: fenceAfter, 3 * time.Second: fenceAfter - 3*time.Second, 13 * time.Second: fenceAfter, time.Hour: fenceAfter,
	} {
		if got := fencedAfter(pause); got != want {
			t.Errorf("paused for %v: fenced after %v, want %v", pause, got, want)
		}
	}
}
