package packages

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// setSize is the number of lives that one seed draws.
const setSize = 12

// A deck has the values of one property. It is dealt repeatedly to the lives of a set, so a value that it lists twice
// is twice as frequent. No two decks have the same value.
type deck []string

// absent begins the value of a life that lacks something.
const absent = "no-"

// sometimes returns the deck of a value that n of the twelve lives have.
func sometimes(value string, n int) deck {
	return slices.Concat(slices.Repeat(deck{value}, n), slices.Repeat(deck{absent + value}, setSize-n))
}

// serverDecks describe the server. testdata/life/host.sh implements most values.
var serverDecks = []deck{
	{"debian", "pgdg", "red-hat", "own-build"},
	{"debian-11", "debian-12", "debian-13"},
	{"three-hosts", "three-hosts", "two-hosts"},
	{"cp", "pgbackrest", "no-archive"},
	{"tls-with-settings", "tls-apart", "no-tls"}, // the place of the certificate
	{"locale-c", "locale-german", "locale-icu"},
	{"to-17", "to-18"},              // the version after the major upgrade
	sometimes("archive-shared", 6),  // with config set, and otherwise in the files
	sometimes("rebuild-command", 8), // only with pgbackrest
	sometimes("link-standby", 6),
	{"mount-point", "data-volume", "data-volume", "no-mount"},
	{"slow-checkpoint", "slow-replay", "no-slow-disks", "no-slow-disks"},
	sometimes("linked-wal", 6),
	sometimes("tablespace", 6),
	sometimes("group-access", 6),
}

// decks returns the decks of the server, its data and its steps.
func decks() []deck {
	all := slices.Clone(serverDecks)
	for _, kind := range dataKinds {
		all = append(all, sometimes(kind.name, 9))
	}
	for _, s := range lifeSteps {
		all = append(all, sometimes(s.name, s.lives))
	}
	return all
}

// A draw is the values of one life. Its steps are in the order in which they run.
type draw []string

func (d draw) has(value string) bool { return slices.Contains(d, value) }

// String returns the form that the flag -life takes.
func (d draw) String() string {
	return strings.Join(slices.DeleteFunc(slices.Clone(d), func(v string) bool { return strings.HasPrefix(v, absent) }), ",")
}

// hasRebuildCommand reports whether the hosts have agent.rebuild_command.
func (d draw) hasRebuildCommand() bool { return d.has("pgbackrest") && d.has("rebuild-command") }

// restoresStandbys reports whether a rebuild uses that command.
func (d draw) restoresStandbys() bool { return d.hasRebuildCommand() && !d.has("tablespace") }

func (d draw) steps() (steps []lifeStep) {
	for _, value := range d {
		if i := slices.IndexFunc(lifeSteps, func(s lifeStep) bool { return s.name == value }); i >= 0 {
			steps = append(steps, lifeSteps[i])
		}
	}
	return steps
}

// parseDraw is the inverse of String.
func parseDraw(text string) (draw, error) {
	d, all := draw(strings.Split(text, ",")), decks()
	for _, value := range d {
		if !slices.ContainsFunc(all, func(k deck) bool { return slices.Contains(k, value) }) {
			return nil, fmt.Errorf("a life has no value %q", value)
		}
	}
	return d, nil
}

// upgraded are the values that each set has in a life whose major upgrade is not refused.
var upgraded = []string{"debian", "pgdg", "red-hat", "own-build", "cp", "pgbackrest", "linked-wal", "tablespace", "rollback", "to-17", "to-18", "link-standby"}

// combinations are further kinds of lives that each set has.
var combinations = []func(draw) bool{
	func(d draw) bool { return d.restoresStandbys() && d.has("recover") },
	func(d draw) bool { return d.hasSlowDisks() && d.has("leave") },
	func(d draw) bool { return d.hasSlowDisks() && d.surelyUpgrades() },
	draw.updatesPackages,
}

// drawSet returns the lives of a seed. Together they have every value.
func drawSet(seed uint64) []draw {
	for random := rand.New(rand.NewPCG(seed, 0)); ; {
		set := dealSet(random)
		if !slices.ContainsFunc(upgraded, func(value string) bool {
			return !slices.ContainsFunc(set, func(d draw) bool { return d.has(value) && d.surelyUpgrades() })
		}) && !slices.ContainsFunc(combinations, func(f func(draw) bool) bool { return !slices.ContainsFunc(set, f) }) {
			return set
		}
	}
}

func dealSet(random *rand.Rand) []draw {
	set := make([]draw, setSize)
	for _, k := range decks() {
		for i, value := range deal(random, k, set) {
			set[i] = append(set[i], value)
		}
	}
	for _, d := range set {
		steps := d[len(d)-len(lifeSteps):]
		random.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
		ordered := slices.DeleteFunc(slices.Clone(upgradeSteps), func(name string) bool { return !d.has(name) })
		for i, name := range steps {
			if slices.Contains(upgradeSteps, name) {
				steps[i], ordered = ordered[0], ordered[1:]
			}
		}
	}
	return set
}

// deal returns a value of k for each life. Of several shuffles, it chooses the one that makes the most different
// pairs with the values that the lives have already.
func deal(random *rand.Rand, k deck, set []draw) (best []string) {
	hand, dealt, most := slices.Repeat(k, setSize)[:setSize], holders(set), -1
	for range 30 {
		random.Shuffle(setSize, func(i, j int) { hand[i], hand[j] = hand[j], hand[i] })
		pairs := 0
		for _, a := range holders(slices.Collect(slices.Chunk(draw(hand), 1))) {
			for _, b := range dealt {
				pairs += min(a&b, 1)
			}
		}
		if pairs > most {
			best, most = slices.Clone(hand), pairs
		}
	}
	return best
}

// holders returns a bit mask for each value in the set, with one bit for each life that has the value.
func holders(set []draw) []int {
	masks := map[string]int{}
	for i, d := range set {
		for _, value := range d {
			masks[value] |= 1 << i
		}
	}
	return slices.Collect(maps.Values(masks))
}

// TestDrawsReachEveryPair checks that each seed draws every value, and that a few seeds draw every pair of values, and
// every step directly after every other.
func TestDrawsReachEveryPair(t *testing.T) {
	t.Parallel()
	const seeds = 40
	all, together, adjacent := decks(), map[[2]string]bool{}, map[[2]string]bool{}
	for seed := range uint64(seeds) {
		set := drawSet(seed)
		for _, value := range slices.Concat(all...) {
			if !slices.ContainsFunc(set, func(d draw) bool { return d.has(value) }) {
				t.Errorf("no life of seed %d has %s", seed, value)
			}
		}
		for _, d := range set {
			if again, err := parseDraw(d.String()); err != nil || again.String() != d.String() {
				t.Errorf("parseDraw(%q) = %q, %v", d, again, err)
			}
			for _, a := range d {
				for _, b := range d {
					together[[2]string{a, b}] = true
				}
			}
			for steps := d.steps(); len(steps) > 1; steps = steps[1:] {
				adjacent[[2]string{steps[0].name, steps[1].name}] = true
			}
		}
	}
	for i, k := range all {
		for _, a := range slices.Compact(slices.Clone(k)) {
			for _, b := range slices.Compact(slices.Concat(all[i+1:]...)) {
				if !together[[2]string{a, b}] {
					t.Errorf("no life of %d seeds has both %s and %s", seeds, a, b)
				}
			}
		}
	}
	for _, a := range lifeSteps {
		for _, b := range lifeSteps {
			i, j := slices.Index(upgradeSteps, a.name), slices.Index(upgradeSteps, b.name)
			if possible := i < 0 || j < 0 || j == i+1; possible && a.name != b.name && !adjacent[[2]string{a.name, b.name}] {
				t.Errorf("no life of %d seeds has %s directly after %s", seeds, b.name, a.name)
			}
		}
	}
}
