package site

import (
	"math/rand/v2"
	"slices"
)

// These are the names of the overloads that a crowd of clients meets.
const (
	CrowdLocked = "crowd-locked"
	CrowdPaused = "crowd-paused"
	CrowdStorm  = "crowd-storm"
)

// Overloads lists these names.
var Overloads = []string{CrowdLocked, CrowdPaused, CrowdStorm}

// DrawCrowds returns count plans whose rounds are overloads. The installations have one site, because the router
// between sites runs in the same process as the crowd, which would starve it. They have no tolerance, which would
// hide a starved member.
func DrawCrowds(seed uint64, count, rounds int) (plans []Plan) {
	random, sites := rand.New(rand.NewPCG(seed, 1)), slices.DeleteFunc(plain(), Site.HasSites)
	for range count {
		plans = append(plans, Plan{Tolerance: "0s", Site: pick(random, sites), Faults: DrawFaults(random.Uint64(), rounds, Overloads)})
	}
	return plans
}

// plain returns the sites without a differing key and without a subscriber.
func plain() []Site {
	return slices.DeleteFunc(All(), func(s Site) bool { return s[Difference] != "same" || s.SubscriberVersion() != 0 })
}
