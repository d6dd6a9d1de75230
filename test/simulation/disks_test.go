package simulation

import (
	"cmp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestDiskMutants injects each deliberate DRBD bug and checks that some run detects it as a violation of the
// expected rule.
func TestDiskMutants(t *testing.T) {
	pgtest.Long(t)
	const seeds = 1000
	for _, c := range []struct {
		mutant mutant
		what   string
		rule   string // the rule that the bug violates
		known  uint64 // a seed that is known to detect the bug; it is tried first
	}{
		{giveToAnyDisk, "a disk that lacks commits is given", "D2", 7},
		{termStays, "the term does not grow with the holder", "D3", 36},
		{orderWithoutTerm, "an order names the host and not the term", "D3", 36},
		{orderWithoutHost, "an order of a former holder counts", "D3", 22},
		{leaseNamesTimeline, "a lease names the timeline only", "D3", 0},
		{rejoinByOldLook, "an old look makes a disk count again", "D2", 74},
		{rejoinUnseen, "a disk counts again before it has everything", "D2", 0},

		{handlerSaysYes, "fence-peer always says yes", "D2", 0},
		{handlerBlocks, "fence-peer waits, and blocks the way out", "liveness", 0},
		{resumeBeforeRecord, "writes go on before a majority knows", "D2", 0},
		{promoteBeforeRecord, "a host takes over alone before a majority knows", "D1", 2},
		{unfenceIsBelieved, "the call of unfence-peer makes a disk count again", "D2", 45},
		{protocolA, "a write does not wait for the other disk", "D2", 1},

		{resumeBeforeDetach, "frozen writes of a former holder go on", "D1", 0},
		{demoteMounted, "a disk is given up before it is unmounted", "liveness", 2},
		{cutWithoutForce, "the link is cut in a way that does not freeze the former holder", "D2", 2},
		{promoteByForce, "a disk that DRBD refuses is promoted by force", "D2", 55},
		{stepUnbounded, "a step that hangs is waited for without an end", "liveness", 1},
		{waitUnbounded, "the former holder is waited for without an end", "D4", 2},
		{stepOnce, "a step is not repeated after a crash", "liveness", 46},
		{unmountFrozen, "a frozen disk is unmounted before its writes fail", "liveness", 0},
		{lookTouchesDisk, "a frozen disk blocks the look at it", "liveness", 0},
	} {
		t.Run(c.what, func(t *testing.T) {
			t.Parallel()
			var other error
			for i := range uint64(seeds + 1) {
				seed := cmp.Or(i, c.known)
				_, err := play(diskSeeds+seed, c.mutant)
				if err != nil && strings.Contains(err.Error(), ": "+c.rule+":") {
					t.Logf("found by seed %d: %v", seed, err)
					return
				}
				other = cmp.Or(other, err)
			}
			t.Errorf("not found by %d schedules as a violation of %s; another violation: %v", seeds, c.rule, other)
		})
	}
}
