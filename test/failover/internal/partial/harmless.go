package partial

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// These are the values of Fault.Part for the kinds Harmless and Crash.
const (
	Descriptors = "descriptors"
	Memory      = "memory"
	Connections = "connections"
	Maintenance = "maintenance"
	BulkLoad    = "load"
	Disk        = "disk"
	DNS         = "dns"

	WholeHost = "host"
	Server    = "server"
)

// Exhausted is the value of Fault.How for a member that cannot open a single descriptor.
const Exhausted = "exhausted"

const (
	// HarmlessPause is the length at which a pause violates check 5, beyond what the servers require.
	HarmlessPause = 4 * time.Second
	// crashWithin replaces ResumeWithin for a crash on top of a harmless condition.
	crashWithin = 30 * time.Second
)

// conditions has one entry for each harmless condition, with the hosts that it can affect.
var conditions = []struct {
	part, how string
	hosts     []Role
}{
	{Descriptors, "short", []Role{Primary, Standby}},
	{Descriptors, Exhausted, []Role{Primary, Standby}},
	{Memory, "short", []Role{Primary, Standby}},
	{Connections, "limited", []Role{All}},
	{Maintenance, "lagging", []Role{Primary}},
	{BulkLoad, "open", []Role{Primary}},
	{Disk, "slow", []Role{Primary, Standby, All}},
	{DNS, "slow", []Role{All}},
}

// crashes are the real faults that can come on top of a harmless condition.
var crashes = []Fault{
	{Kind: Crash, Host: Primary, Part: WholeHost, How: "lost"},
	{Kind: Crash, Host: Primary, Part: Server, How: "killed"},
	{Kind: Crash, Host: Standby, Part: WholeHost, How: "lost"},
}

// harmlessCases returns all cases with a harmless condition: first alone, and then with each crash. VIP and Leader are
// not set.
func harmlessCases() []Case {
	var all []Case
	for _, c := range conditions {
		for _, host := range c.hosts {
			for _, mode := range Modes {
				condition := Fault{Kind: Harmless, Host: host, Part: c.part, How: c.how}
				all = append(all, Case{Mode: mode, Faults: []Fault{condition}})
				for _, crash := range crashes {
					// A member without any descriptor cannot connect for an election, so the other two must remain.
					if c.how != Exhausted || crash.Part != WholeHost || crash.Host == host {
						all = append(all, Case{Mode: mode, Faults: []Fault{condition, crash}})
					}
				}
			}
		}
	}
	return all
}

// DrawHarmless draws n cases with a harmless condition and a crash. No condition is repeated before all have occurred.
func DrawHarmless(seed uint64, n int) []Case {
	random := rand.New(rand.NewPCG(seed, 1))
	order := random.Perm(len(conditions))
	var drawn []Case
	for i := range n {
		want := conditions[order[i%len(order)]]
		fitting := slices.DeleteFunc(harmlessCases(), func(c Case) bool {
			return len(c.Faults) == 1 || c.Faults[0].Part != want.part || c.Faults[0].How != want.how
		})
		drawn = append(drawn, fitting[random.IntN(len(fitting))].placed(seed))
	}
	return drawn
}

// IsHarmless reports whether the first fault of the case is a harmless condition.
func (c Case) IsHarmless() bool { return c.Faults[0].Kind == Harmless }

// WritesWAL reports whether the fault is a condition that writes WAL without commits of an application.
func (f Fault) WritesWAL() bool { return f.Part == Maintenance || f.Part == BulkLoad }

// Unhindered checks that no gap is HarmlessPause longer than the servers require (check 5). The argument required has
// the periods in which consecutive commits without pgproxy have waited for the disk and for a standby. A commit of the
// writer can outlast the one that is under way, but not the next one, so two periods count for each gap.
func Unhindered(gaps, required []Gap) error {
	for _, g := range gaps {
		var longest, second time.Duration
		for _, r := range required {
			overlap := min(g.Length(), r.Length(), g.To.Sub(r.From), r.To.Sub(g.From))
			longest, second = max(longest, overlap), max(second, min(longest, overlap))
		}
		if g.Length()-longest-second >= HarmlessPause {
			return fmt.Errorf("check 5: commits paused for %s, and the servers required %.1f s", g, (longest + second).Seconds())
		}
	}
	return nil
}
