package simulation

import (
	"cmp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestLinkSchedules checks that no run with two networks violates a rule.
func TestLinkSchedules(t *testing.T) {
	count := uint64(60)
	if testing.Short() {
		count = 15
	}
	happened := map[string]int{}
	for seed := range count {
		seen, err := play(linkSeeds+seed, noMutant)
		if err != nil {
			t.Fatal(err)
		}
		for what, n := range seen {
			happened[what] += n
		}
	}
	for _, what := range []string{"links: heartbeat cable", "links: service cable", "links: both cables", "links: heartbeat network", "links: repeated", "promotions"} {
		if happened[what] == 0 {
			t.Errorf("%q never happened", what)
		}
	}
}

// TestLinkMutants injects each deliberate bug in the use of two networks, and checks that some run detects it
// as a violation of the expected rule.
func TestLinkMutants(t *testing.T) {
	pgtest.Long(t)
	const seeds = 60
	for _, c := range []struct {
		mutant     mutant
		what, rule string
	}{
		{lateEchoCounts, "the late copy of an echo confirms a later round", "S2"},
		{addresseeUnchecked, "a nonce that reaches the wrong member counts as a vote", "S2"},
		{heartbeatOnlyLooksFit, "a member with only its heartbeat link counts as able to serve clients", "N2"},
		{firstAddressOnly, "a member tries only the first address of another", "N1"},
		{waitForRaftTimeout, "a silent link is abandoned only after Raft's timeout", "N1"},
		{spareLinkUnchecked, "only the link in use is checked", "N3"},
	} {
		t.Run(c.what, func(t *testing.T) {
			t.Parallel()
			var other error
			for seed := range uint64(seeds) {
				_, err := play(linkSeeds+seed, c.mutant)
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
