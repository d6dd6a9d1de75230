package site

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// These are the conditions of a busy cluster.
const (
	SlowCheckpoint = "slow-checkpoint"
	SlowReplay     = "slow-replay"
	SlowRecovery   = "slow-recovery"
	ManySessions   = "many-sessions"
)

// BusyRounds is the number of rounds in which DrawBusy draws each condition once.
const BusyRounds = 4

// The lengths of these lists have no common divisor, so stepping through both at once visits every pair.
var (
	conditions = []string{SlowCheckpoint, SlowReplay, SlowRecovery, ManySessions}
	changes    = []string{"promote", "restart", "recover", "remove-and-add", "server-killed", "backend-killed", "host-lost"}
)

// Busy is a round in which an operation or a crash meets a busy cluster.
type Busy struct {
	Condition, Change string
	Takes             time.Duration // duration of the slow work, or 0 if the round draws it
}

// ParseBusy parses CONDITION+CHANGE[:DURATION].
func ParseBusy(name string) (b Busy, err error) {
	name, takes, timed := strings.Cut(name, ":")
	b.Condition, b.Change, _ = strings.Cut(name, "+")
	if timed {
		b.Takes, err = time.ParseDuration(takes)
	}
	if err != nil || timed && (b.Takes <= 0 || b.Condition == ManySessions) || !slices.Contains(conditions, b.Condition) || !slices.Contains(changes, b.Change) {
		return Busy{}, fmt.Errorf("a busy round is CONDITION+CHANGE, with one of %v and one of %v; a slow one may end with a duration such as :20s", conditions, changes)
	}
	return b, nil
}

// SuitsBusy reports whether s has session mode, and survives each change of a busy round without an operator.
func (s Site) SuitsBusy() bool {
	return !s.TwoMembers() && !s.HasSites() && s[Reads] == "plain-reads" && s[Priorities] != "excluded" && s[Difference] == "same" &&
		s.SubscriberVersion() == 0 && (s.Servers() > 2 || s[Synchronous] != "strict")
}

// DrawBusy returns count plans with busy rounds. No pair of a condition and a change recurs before all have occurred.
func DrawBusy(seed uint64, count, rounds int) (plans []Plan) {
	// Five servers and the logins of ManySessions need more than two CPUs.
	sites := slices.DeleteFunc(All(), func(s Site) bool { return !s.SuitsBusy() || s.Servers() > 3 })
	random := rand.New(rand.NewPCG(seed, 3))
	first, second := DrawFaults(random.Uint64(), len(conditions), conditions), DrawFaults(random.Uint64(), len(changes), changes)
	for i := range count {
		p := Plan{Site: pick(random, sites)}
		for n := i * rounds; n < (i+1)*rounds; n++ {
			p.Faults = append(p.Faults, first[n%len(first)]+"+"+second[n%len(second)])
		}
		plans = append(plans, p)
	}
	return plans
}
