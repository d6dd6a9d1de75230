package takeover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestFencingOrder checks for each combination of reachable hosts which member fences first, and that the other
// waits at least one delay longer.
func TestFencingOrder(t *testing.T) {
	const wait, delay = 2 * time.Second, 5 * time.Second
	state := &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1", Agent: "h1"}, {Name: "h2", Agent: "h2", Status: cluster.StatusUp}}}
	fencesAfter := func(member string, unreachable bool) (silent time.Duration) {
		s := Situation{Member: member, State: state, Voters: []string{"h1", "h2"}, Paired: true, Mode: Fence, Unreachable: unreachable}
		for s.Next(silent, wait, delay) != FenceFirst {
			if silent += time.Second; silent > time.Minute {
				t.Fatalf("%s never fences", member)
			}
		}
		return silent
	}
	for _, primaryCut := range []bool{false, true} {
		for _, standbyCut := range []bool{false, true} {
			first, second := fencesAfter("h1", primaryCut), fencesAfter("h2", standbyCut)
			if primaryCut && !standbyCut {
				first, second = second, first
			}
			if first < wait || second < first+delay {
				t.Errorf("primary unreachable %v, standby unreachable %v: the members fence after %v and %v", primaryCut, standbyCut, first, second)
			}
		}
	}
}

func TestUnusableStandbyDoesNotFence(t *testing.T) {
	for _, status := range []cluster.Status{cluster.StatusDown, cluster.StatusDetached, cluster.StatusQuarantined, cluster.StatusRecovering} {
		state := &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1", Agent: "h1"}, {Name: "h2", Agent: "h2", Status: status}}}
		s := Situation{Member: "h2", State: state, Voters: []string{"h1", "h2"}, Paired: true, Mode: Fence}
		if s.Next(time.Hour, time.Second, time.Second) != None {
			t.Errorf("a standby with the status %v fences", status)
		}
	}
}

func TestExcludedStandbyDoesNotFence(t *testing.T) {
	for priority := range 3 {
		standby := cluster.Backend{Name: "h2", Agent: "h2", Status: cluster.StatusUp, Preference: cluster.Preference{Rank: priority - cluster.DefaultPriority}}
		state := &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1", Agent: "h1"}, standby}}
		s := Situation{Member: "h2", State: state, Voters: []string{"h1", "h2"}, Paired: true, Mode: Fence}
		if fences := s.Next(time.Hour, time.Second, time.Second) != None; fences != (priority > 0) {
			t.Errorf("a standby with priority %d fences: %t", priority, fences)
		}
	}
}
