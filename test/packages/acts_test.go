package packages

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
)

var (
	actSeed  = flag.Uint64("act-seed", 1, "seed of the order and the hosts in TestActs")
	actNames = flag.String("acts", "", "acts for TestActs, such as hba-*,key-removed@primary; the default is all")
)

// shortActs are the acts of a run with -short.
const shortActs = "repl-password-changed,hba-local-password,listen-on-localhost,data-world-writable,hba-rule-added,server-full"

// harmlessTogether is the number of harmless acts that share a host and a trial.
const harmlessTogether = 10

// TestActs checks the promise of a clean status. After an act, either pgproxy status names it and its advice repairs it,
// or a switchover, a crash and a restart succeed. A cluster serves the rounds until one fails, and a new one the rest.
func TestActs(t *testing.T) {
	names := *actNames
	if names == "" && testing.Short() {
		names = shortActs
	}
	selected, err := selectActs(names)
	if err != nil {
		t.Fatal(err)
	}
	rounds := drawRounds(*actSeed, selected)
	t.Logf("%d acts in %d rounds, with -act-seed %d", len(selected), len(rounds), *actSeed)
	newDeb(t)
	suitelock.Hold(t)
	for n := 1; len(rounds) > 0; n++ {
		left := len(rounds)
		t.Run(fmt.Sprint("cluster-", n), func(t *testing.T) {
			s := newStage(t)
			defer s.reportFailure()
			s.setUp()
			s.checkQuietLogs()
			for len(rounds) > 0 {
				next := rounds[0]
				rounds = rounds[1:]
				s.play(next)
			}
			if s.checkQuietLogs(); s.late != nil {
				late.Fatal(t, s.late)
			}
		})
		if len(rounds) == left {
			t.Logf("%d rounds have not run", left)
			return // The subtest has failed, or has asked for a second try.
		}
	}
}

// selectActs returns the acts that match a list of patterns. A pattern may end with @primary or @standby.
func selectActs(patterns string) (selected []act, err error) {
	if patterns == "" {
		return slices.Clone(acts), nil
	}
	for pattern := range strings.SplitSeq(patterns, ",") {
		name, role, _ := strings.Cut(pattern, "@")
		on, known := map[string]target{"": anyHost, "primary": thePrimary, "standby": aStandby}[role]
		before := len(selected)
		for _, a := range acts {
			if matches, _ := path.Match(name, a.name); matches && known { // An invalid pattern matches nothing.
				if a.on == anyHost {
					a.on = on
				}
				selected = append(selected, a)
			}
		}
		if len(selected) == before {
			return nil, fmt.Errorf("-acts: %q matches no act in acts_list_test.go", pattern)
		}
	}
	return selected, nil
}

// A round is one harmful act, or several harmless ones.
type round struct {
	acts    []act
	primary bool // The acts run on the primary's host, and otherwise on that of a standby.
	pick    int  // chooses the standby, and the member that the test asks
}

func (r round) harmless() bool { return r.acts[0].cause == "" }

// String returns the value of -acts that repeats the round.
func (r round) String() string {
	role := "@standby"
	if r.primary {
		role = "@primary"
	}
	var names []string
	for _, a := range r.acts {
		names = append(names, a.name+role)
	}
	return strings.Join(names, ",")
}

// drawRounds draws the order and the hosts of the acts.
func drawRounds(seed uint64, selected []act) (rounds []round) {
	random := rand.New(rand.NewPCG(seed, 0))
	for _, i := range random.Perm(len(selected)) {
		a := selected[i]
		anywhere := a.on == anyHost || a.on == theCatalog
		open := slices.IndexFunc(rounds, func(r round) bool {
			return r.harmless() && len(r.acts) < harmlessTogether && (anywhere || r.primary == (a.on == thePrimary))
		})
		if a.cause == "" && open >= 0 {
			rounds[open].acts = append(rounds[open].acts, a)
			continue
		}
		rounds = append(rounds, round{acts: []act{a}, primary: a.on == thePrimary || anywhere && random.IntN(2) == 0, pick: random.IntN(6)})
	}
	return rounds
}
