package simulation

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

var (
	seeds = flag.Int("seeds", 0, "number of runs to simulate; the default is enough to cover every kind of event, and -short uses a tenth of it")
	first = flag.Uint64("first", 1, "seed of the first run")
	most  = flag.Int("most", 3, "stop after this many violations")
	only  = flag.Uint64("seed", 0, "simulate only the run with this seed, and print its trace")
)

// regressionSeeds are additional seeds beyond the default range. The first is one of the few runs in which a
// fenced server becomes the primary again. Each of the others has exposed a violation of a rule.
var regressionSeeds = []uint64{2514, 5906, 6104, 10696, 11483, 14563, 14888, 402986, blockedSeeds + 11, blockedSeeds + 137, blockedSeeds + 612}

// play simulates one run and returns its event counts and any violation. If there is no mutant, the error
// includes the end of the trace.
func play(seed uint64, m mutant) (map[string]int, error) {
	s := newSim(seed, m, nil)
	err := s.run()
	if err != nil && m == noMutant {
		lines := trace(seed)
		err = fmt.Errorf("seed %d: %w\n%s", seed, err, strings.Join(lines[max(0, len(lines)-120):], "\n"))
	}
	return s.truth.count, err
}

// trace simulates a run with tracing on and returns the lines of the trace.
func trace(seed uint64) []string {
	var lines []string
	_ = newSim(seed, noMutant, func(line string) { lines = append(lines, line) }).run()
	return lines
}

// TestSchedules simulates many runs with different seeds and checks that none violates a rule.
func TestSchedules(t *testing.T) {
	if *only != 0 {
		t.Log("\n" + strings.Join(trace(*only), "\n"))
		if _, err := play(*only, noMutant); err != nil {
			t.Fatal(err)
		}
		return
	}
	count, more := *seeds, []uint64(nil)
	if count == 0 {
		more = regressionSeeds
		if count = schedules; testing.Short() {
			count /= 10
		}
	}
	var next atomic.Uint64
	var failed atomic.Int64
	var wg sync.WaitGroup
	var mu sync.Mutex
	happened := map[string]int{}
	for n := range count / 4 {
		more = append(more, guaranteedSeeds+uint64(n)+*first)
	}
	for n := range count / 8 {
		more = append(more, diskSeeds+uint64(n)+*first, excludingSeeds+uint64(n)+*first, excludingSeeds+guaranteedSeeds+uint64(n)+*first,
			restoreSeeds+guaranteedSeeds+uint64(n)+*first, consumerSeeds+uint64(n)+*first, consumerSeeds+guaranteedSeeds+uint64(n)+*first,
			upgradeSeeds+uint64(n)+*first, upgradeSeeds+guaranteedSeeds+uint64(n)+*first)
	}
	for n := range count / 16 {
		more = append(more, siteSeeds+uint64(n)+*first, siteSeeds+guaranteedSeeds+uint64(n)+*first, siteSeeds+excludingSeeds+guaranteedSeeds+uint64(n)+*first)
	}
	for n := range count / 16 {
		for _, kind := range []uint64{0, guaranteedSeeds, diskSeeds, consumerSeeds + guaranteedSeeds, upgradeSeeds} {
			more = append(more, timerSeeds+kind+uint64(n)+*first)
		}
	}
	for n := range count / 16 {
		for _, kind := range []uint64{0, guaranteedSeeds, diskSeeds} {
			more = append(more, updateSeeds+kind+uint64(n)+*first)
		}
		more = append(more, version13Seeds+uint64(n)+*first, version13Seeds+guaranteedSeeds+uint64(n)+*first,
			boundedSeeds+uint64(n)+*first, coldStartSeeds+uint64(n)+*first,
			blockedSeeds+uint64(n)+*first, blockedSeeds+guaranteedSeeds+uint64(n)+*first)
	}
	for n := range count / 32 {
		for _, kind := range []uint64{
			0, excludingSeeds, restoreSeeds, consumerSeeds, upgradeSeeds, siteSeeds, timerSeeds, updateSeeds, blockedSeeds, coldStartSeeds,
			loneFaultSeeds, loneFaultSeeds + siteSeeds,
		} {
			more = append(more, defaultSeeds+guaranteedSeeds+kind+uint64(n)+*first)
		}
	}
	for n := range count / 32 {
		for _, kind := range []uint64{boundedSeeds, guaranteedSeeds, defaultSeeds + guaranteedSeeds + boundedSeeds} {
			more = append(more, harmlessSeeds+kind+uint64(n)+*first)
		}
	}
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for failed.Load() < int64(*most) {
				n := next.Add(1) - 1
				if n >= uint64(count+len(more)) {
					return
				}
				seed := *first + n
				if n >= uint64(count) {
					seed = more[n-uint64(count)]
				}
				seen, err := play(seed, noMutant)
				if err != nil {
					failed.Add(1)
					t.Error(err)
				}
				mu.Lock()
				for what, n := range seen {
					happened[what] += n
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	for _, what := range slices.Sorted(maps.Keys(happened)) {
		t.Logf("%7d %s", happened[what], what)
	}
	if failed.Load() > 0 || count < schedules {
		return
	}
	// The runs prove something only if the interesting events actually occur in them.
	for _, what := range []string{
		"acknowledged", "lost", "promotions", "abandon", "begin", "end", "mark rebuild", "recover", "recovered", "sync",
		"agent: rewind", "agent: rebuild", "agent: fence", "agent: kill", "agent: stop cleanly", "agent: restart as primary",
		"members wiped", "leaders", "burdened", "trouble", "catch up", "restored", "slot lost", "slot survived", "control file copied",
		"cold starts", "beyond max loss", "commits kept", "agent: examine", "all hosts blocked", "blocked: failover", "blocked: switchover",
		"harmless: no descriptors", "harmless: rate limit", "harmless: maintenance", "harmless: open transaction", "harmless: slow disk",
		"site off", "site isolated", "site unprotected", "catch up at the site", "stayed at the site", "left the site", "survived a site",
		"upgraded", "downgrade", "rollback by restart", "rollback by promote", "restart standby", "restarted in place", "disk: restarted in place",
		"disk: given", "disk: go alone", "disk: rejoin", "disk: cut", "disk: abandon", "disk: unfence-peer", "split brains",
	} {
		if happened[what] == 0 {
			t.Errorf("%q never happened", what)
		}
	}
}

// TestSeedDecides checks that two runs with the same seed produce the same trace.
func TestSeedDecides(t *testing.T) {
	for _, seed := range []uint64{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, diskSeeds + 1, timerSeeds + 1} {
		one, two := trace(seed), trace(seed)
		for i := range min(len(one), len(two)) {
			if one[i] != two[i] {
				t.Fatalf("seed %d:\n%s\nand then\n%s", seed, one[i], two[i])
			}
		}
		if len(one) != len(two) || len(one) < 10 {
			t.Errorf("seed %d: %d and %d lines", seed, len(one), len(two))
		}
	}
}

// TestMutants injects each deliberate bug and checks that, within a limited number of seeds, a run detects it
// as a violation of the expected rule.
func TestMutants(t *testing.T) {
	pgtest.Long(t)
	for m, want := range map[mutant]struct {
		rules string // a violation of any of these rules counts
		seeds uint64
		known uint64 // a seed that is known to detect the bug; it is tried first
	}{
		grantWithoutRound:     {"S1 S2", 500, 3},
		grantBeforeBarrier:    {"S1 S2", 2000, 5},
		countFromReceipt:      {"S1 S2", 1000, 596},
		takeUnapplied:         {"S1 S2", 2000, 21},
		routeWithoutLease:     {"S1", 100, 1},
		forwardWithoutLease:   {"S1 S2", 500, 7},
		noBarrier:             {"S1 S2", 500, 65},
		noWaitAfterElection:   {"S1 S2", 1000, 94},
		acknowledgeEarly:      {"S1 S2", 500, 219},
		promoteWithoutConfirm: {"S3", 500, 260},
		oneVoterIsEnough:      {"S4", 500, 155},
		slowIsHung:            {"S4", 500, 36},
		silentIsLost:          {"S4", 1000, 24},
		notTheNewest:          {"S5", 500, 29},
		syncForgotten:         {"S5", 1000, 38},
		markForgotten:         {"S6", 500, 17},
		newerTimelineTouched:  {"S6", 500, 2},
		sameTimelineRewound:   {"S6", 1000, 116},
		neverFenced:           {"S7", 1000, 23},
		undetachedCounts:      {"S5", 1000, 4},
		addressWithoutLease:   {"S8", 500, 8},
		addressForEver:        {"S8", 500, 5},
		addressFollowsLeader:  {"S8", 500, 29},
		witnessIsFit:          {"S8", 500, 2},
		cutOffIsFit:           {"S8", 1000, 47},
		markerOverlooked:      {"S9", 1000, 957},
		wipedVoterVotes:       {"raft", 1000, 152},
		changeNotRecorded:     {"S5", 500, 3},
		shownIsInForce:        {"S5", 500, 16},
		spareNames:            {"S5", 500, 11},
		warningOverlooked:     {"S5", 500, 0},
		anyCopyKept:           {"S13", 500, 88},
		chosenIsHolder:        {"S13", 500, 5},
		listShrinksAlone:      {"S13", 500, 10},
		linkNotRecorded:       {"S14", 500, 14},
		copiedControlTrusted:  {"S6", 500, 1},
		waitsFromProcessStart: {"S4", 500, 1},
		lossUnbounded:         {"S5", 500, 1},
		blockageForgotten:     {"S4", 500, 1},
		surplusIgnored:        {"S6", 500, 1},
		serverNotTested:       {"harmless", 100, 5},
		shortageStopsLeases:   {"harmless", 100, 15},
		maintenanceCounts:     {"harmless", 100, 7},
	} {
		t.Run(m.String(), func(t *testing.T) {
			t.Parallel()
			for i := range want.seeds + 1 {
				seed := cmp.Or(i, want.known)
				if m >= serverNotTested {
					seed += harmlessSeeds + boundedSeeds
				} else if m == waitsFromProcessStart {
					seed += coldStartSeeds
				} else if m == blockageForgotten {
					seed += blockedSeeds
				} else if m >= lossUnbounded {
					seed += boundedSeeds
				} else if m == copiedControlTrusted {
					seed += version13Seeds
				} else if m == linkNotRecorded {
					seed += upgradeSeeds
				} else if m >= anyCopyKept {
					seed += consumerSeeds
				} else if m >= changeNotRecorded {
					seed += guaranteedSeeds
				}
				_, err := play(seed, m)
				if err == nil {
					continue
				}
				for rule := range strings.FieldsSeq(want.rules) {
					if strings.Contains(err.Error(), ": "+rule+":") {
						t.Logf("found by seed %d: %v", seed, err)
						return
					}
				}
			}
			t.Errorf("not found by %d schedules", want.seeds)
		})
	}
}
