package site

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// These are the orders in which the hosts lose power.
const (
	Together     = "together"
	StandbyFirst = "standby-first" // the other hosts continue to write, for up to twice failover.max_loss
	PrimaryFirst = "primary-first" // the others follow around the time of the failover
	Staggered    = "staggered"     // each host at a moment of its own
)

// These are the ways in which the hosts return. A missing host returns last, when writes have resumed or should have.
const (
	AllReturn      = "all-return"
	StandbyMissing = "standby-missing" // the standby that was the last to lose power
	PrimaryLate    = "primary-late"    // after the first leader, but within failover.start_wait
	PrimaryMissing = "primary-missing"
)

var (
	cuts        = []string{Together, StandbyFirst, PrimaryFirst, Staggered}
	returns     = []string{AllReturn, StandbyMissing, PrimaryLate, PrimaryMissing}
	interrupted = []string{"promote", "recover", "config-set", "restart"}
)

// PowerRounds is the number of rounds in which DrawPowerCuts has each order and each return once.
const PowerRounds = 4

// PowerCut is a round in which all hosts with a server lose power. Its name in a plan is CUT/RETURN[+COMMAND].
type PowerCut struct {
	Cut, Return string
	Command     string // the command that is running at one of the cuts, or ""
}

// ParsePowerCut parses the name of a round.
func ParsePowerCut(name string) (p PowerCut, err error) {
	name, command, commanded := strings.Cut(name, "+")
	p.Cut, p.Return, _ = strings.Cut(name, "/")
	p.Command = command
	if !slices.Contains(cuts, p.Cut) || !slices.Contains(returns, p.Return) || commanded && !slices.Contains(interrupted, command) {
		return PowerCut{}, fmt.Errorf("a power cut is CUT/RETURN[+COMMAND], with one of %v, one of %v and one of %v", cuts, returns, interrupted)
	}
	return p, nil
}

// DrawPowerCuts returns count plans whose rounds are power cuts. The installations have, in turn, three hosts, a witness,
// a fence and sites, and failover.synchronous is auto, off and any value but off in turn. Four plans have every pair of an order and a return. About
// half of the rounds interrupt a command.
func DrawPowerCuts(seed uint64, count, rounds int) (plans []Plan) {
	random := rand.New(rand.NewPCG(seed, 4))
	shuffled := func(all []string) []string { return DrawFaults(random.Uint64(), len(all), all) }
	kinds := shuffled([]string{"three", "witness", "fence", "sites"})
	cut, back, command := shuffled(cuts), shuffled(returns), shuffled(interrupted)
	for i := range count {
		kind, modes := kinds[i%len(kinds)], [][]string{{"auto"}, {"off"}, {"auto", "on", "strict"}}[i%3]
		sites := slices.DeleteFunc(plain(), func(s Site) bool {
			ofKind := s.HasSites() && kind == "sites" && s[Hosts] != "five" || !s.HasSites() && s[Hosts] == kind
			return !ofKind || !slices.Contains(modes, s[Synchronous]) || s[Priorities] == "excluded"
		})
		p := Plan{Site: pick(random, sites)}
		for n := i * rounds; n < (i+1)*rounds; n++ {
			name := cut[n%len(cut)] + "/" + back[(n+n/len(cut))%len(back)]
			if random.IntN(2) == 0 {
				name += "+" + command[0]
				command = append(command[1:], command[0])
			}
			p.Faults = append(p.Faults, name)
		}
		plans = append(plans, p)
	}
	return plans
}
