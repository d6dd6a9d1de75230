package simulation

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestSiteSchedules runs only the schedules with sites, for a longer search with -seeds.
func TestSiteSchedules(t *testing.T) {
	happened, violations := map[string]int{}, 0
	for n := range uint64(max(*seeds, 1)) {
		for _, kind := range []uint64{0, guaranteedSeeds, guaranteedSeeds + excludingSeeds} {
			seen, err := play(siteSeeds+kind+*first+n, noMutant)
			if err != nil {
				t.Error(err)
				if violations++; violations >= *most {
					return
				}
			}
			for what, n := range seen {
				happened[what] += n
			}
		}
	}
	t.Log(happened)
}

// TestSiteMutant checks that the assertions detect a leader that does not know the sites.
func TestSiteMutant(t *testing.T) {
	pgtest.Long(t)
	for _, want := range []string{"want its neighbor", "commits do not wait for"} {
		found := false
		for seed := uint64(0); seed < 100 && !found; seed++ {
			_, err := play(siteSeeds+guaranteedSeeds+seed, labelsIgnored)
			if found = err != nil && strings.Contains(err.Error(), want); found {
				t.Logf("found by seed %d: %v", seed, err)
			}
		}
		if !found {
			t.Errorf("no run has the violation %q", want)
		}
	}
}
