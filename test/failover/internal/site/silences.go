package site

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// DefaultTolerance is the default of failover.tolerance.
const DefaultTolerance = 3 * time.Second

// These are the events of a Silence.
const (
	Blackout    = "blackout"
	CarrierLost = "carrier-lost"
	OneWayLoss  = "one-way-loss"
	Pause       = "pause"
	DiskStall   = "disk-stall"
)

// These are the classes of a Silence's length.
const (
	Short     = "short"     // below the limit that pgproxy tolerates
	Threshold = "threshold" // around the time at which the members give up
	Crash     = "crash"     // either of them, with a crash during the silence
)

var (
	events  = []string{Blackout, CarrierLost, OneWayLoss, Pause, DiskStall}
	silent  = []string{"primary", "standby", "standbys", "holder", "leader", "site", "all"}
	classes = []string{Short, Threshold, Crash}
)

// Silence is a round in which some hosts fall silent. Its name in a plan is EVENT@HOSTS[:LENGTH].
type Silence struct {
	Event, Hosts string
	Class        string        // empty if Lasts is set
	Lasts        time.Duration // 0 if the round draws the length
}

// ParseSilence parses the name of a round.
func ParseSilence(name string) (s Silence, err error) {
	what, length, given := strings.Cut(name, ":")
	s.Event, s.Hosts, _ = strings.Cut(what, "@")
	switch {
	case !given:
		s.Class = Short
	case slices.Contains(classes, length):
		s.Class = length
	default:
		s.Lasts, err = time.ParseDuration(length)
	}
	if err != nil || s.Class == "" && s.Lasts <= 0 || !slices.Contains(events, s.Event) || !slices.Contains(silent, s.Hosts) {
		return s, fmt.Errorf("a silence is EVENT@HOSTS[:LENGTH], with an event of %v, hosts of %v, and a duration or one of %v", events, silent, classes)
	}
	return s, nil
}

// SilenceRounds is the number of rounds in which DrawSilences has each event as a short one, and each other class once.
const SilenceRounds = 7

// DrawSilences returns count plans whose rounds are silences. The installations have, in turn, one site and at least
// three members, two members, and several sites.
func DrawSilences(seed uint64, count, rounds int) (plans []Plan) {
	random := rand.New(rand.NewPCG(seed, 2))
	for n := range count {
		sites := slices.DeleteFunc(plain(), func(s Site) bool { return s.TwoMembers() != (n%3 == 1) || s.HasSites() != (n%3 == 2) })
		p := Plan{Site: pick(random, sites), Tolerance: pick(random, []string{"", "", "", "10s"})}
		for len(p.Faults) < rounds {
			for _, i := range random.Perm(len(events)) {
				p.Faults = append(p.Faults, events[i]+"@"+pick(random, silent))
			}
			for _, class := range []string{Threshold, Crash} {
				p.Faults = append(p.Faults, pick(random, events)+"@"+pick(random, silent)+":"+class)
			}
		}
		p.Faults = p.Faults[:rounds]
		plans = append(plans, p)
	}
	return plans
}

// withTolerances draws the tolerance of each plan. Its own source of numbers leaves the seed's other draws unchanged.
func withTolerances(seed uint64, plans []Plan) []Plan {
	random := rand.New(rand.NewPCG(seed, 3))
	for i := range plans {
		plans[i].Tolerance = pick(random, []string{"", "", "", "0s", "0s", "10s"})
	}
	return plans
}

func pick[T any](random *rand.Rand, from []T) T { return from[random.IntN(len(from))] }
