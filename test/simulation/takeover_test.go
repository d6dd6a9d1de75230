package simulation

import (
	"cmp"
	"testing"
)

// TestTakeoverSchedules checks the rules S10 to S12, and that the runs reach every kind of event.
func TestTakeoverSchedules(t *testing.T) {
	count, violations := map[string]int{}, 0
	runs := 5000
	if testing.Short() {
		runs /= 10
	}
	for seed := range uint64(cmp.Or(*seeds, runs)) {
		s := newSite(*first+seed, noMistake)
		if err := s.run(); err != nil {
			t.Errorf("seed %d: %v", *first+seed, err)
			if violations++; violations >= *most {
				return
			}
		}
		for kind, n := range s.count {
			count[kind] += n
		}
	}
	t.Log(count)
	for _, kind := range []string{"loss accepted", "takeover without loss", "rejoin", "split", "handed back", "continue", "fence", "site awaited"} {
		if count[kind] == 0 {
			t.Errorf("no run has the event %q", kind)
		}
	}
}

// TestTakeoverMistakes checks that the model detects the mistake of each story.
func TestTakeoverMistakes(t *testing.T) {
	for _, m := range []mistake{
		voteWithoutAsking, ignoreSplit, alwaysRejoin, neverRejoin, compareClocks, trustOwnLog, ignoreContinuation, ignoreMajority, appliedEntriesOnly,
		primaryHandsBack, standbyContinues, continueAfterStart, fenceAfterStart, fenceWithoutDelay, continueUnconfirmed,
		delayBeforeDevice, brokenHostFences, fenceOverloaded, fenceWorkingPrimary, overloadedHostFences, unpluggedHostFences,
		idleWitnessVouches, shortWaitForSite,
	} {
		t.Run(string(m), func(t *testing.T) {
			for seed := range uint64(5000) {
				if err := newSite(seed, m).run(); err != nil && newSite(seed, noMistake).run() == nil {
					t.Logf("seed %d: %v", seed, err)
					return
				}
			}
			t.Error("no run detects the mistake")
		})
	}
}
