package scenario

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

// An installation with power cuts has these values of failover.start_wait and failover.max_loss, so that its rounds are short.
const (
	shortStartWait = 12 * time.Second
	shortMaxLoss   = 10 * time.Second
)

const (
	latestBoot      = 6 * time.Second // after the blackout, unless the host is late or missing
	slowestLaunch   = 3 * time.Second
	slowestRecovery = shortStartWait + 3*time.Second
	// bootMargin is the time that a booted host needs until its member has joined and can launch the server.
	bootMargin = 4 * time.Second
)

// arrival says from which moment the return of a host is timed.
type arrival uint8

const (
	afterBlackout arrival = iota // the last cut
	afterLeader                  // the first election after the blackout
	afterWrites                  // the first acknowledged row after the blackout
)

// outage is the plan for one host in a round with power cuts.
type outage struct {
	host             *rig.Host
	off              time.Duration // from the start of the round to the cut
	arrival          arrival
	on               time.Duration // from that moment to the boot
	launch, recovery time.Duration // see rig.Host.SlowStart
}

func (o outage) String() string {
	moment := []string{"the blackout", "the first leader", "writes resume"}[o.arrival]
	return fmt.Sprintf("%s loses power after %v and boots %v after %s; its server's launch takes %v more, and its recovery %v",
		o.host.Name, o.off, o.on, moment, o.launch, o.recovery)
}

// powerPlan lists the outages of a round in the order of their cuts.
type powerPlan []outage

// drawPowerPlan returns an outage for each host with a server, and in half of the draws for the witness.
func (t target) drawPowerPlan(p site.PowerCut) (plan powerPlan) {
	gap := t.between(2*time.Second, 2*shortMaxLoss)
	if p.Cut == site.PrimaryFirst {
		gap = t.between(0, 15*time.Second) // a failover begins after about 5 s, or 12 s with a fence
	}
	for _, h := range t.Hosts {
		if !h.HasServer && t.random.IntN(2) == 0 {
			continue
		}
		o := outage{host: h, on: t.between(2*rig.FenceTime, latestBoot)}
		switch {
		case p.Cut == site.Staggered:
			o.off = t.between(0, 8*time.Second)
		case p.Cut == site.StandbyFirst && h != t.other, p.Cut == site.PrimaryFirst && h != t.Primary:
			o.off = gap
		}
		if h.HasServer {
			o.launch = t.between(0, slowestLaunch)
			if t.random.IntN(3) == 0 {
				o.recovery = t.between(0, slowestRecovery)
			}
		}
		plan = append(plan, o)
	}
	slices.SortStableFunc(plan, func(a, b outage) int { return cmp.Compare(a.off, b.off) })
	primary := &plan[slices.IndexFunc(plan, func(o outage) bool { return o.host == t.Primary })]
	switch p.Return {
	case site.StandbyMissing:
		standby := plan.lastStandby(t.Primary)
		standby.arrival, standby.on = afterWrites, 0
	case site.PrimaryLate:
		primary.arrival, primary.on = afterLeader, t.between(0, shortStartWait-primary.launch-bootMargin)
	case site.PrimaryMissing:
		primary.arrival, primary.on = afterWrites, 0
	}
	return plan
}

// lastStandby returns the outage of the standby that is the last to lose power.
func (plan powerPlan) lastStandby(primary *rig.Host) *outage {
	for i, o := range slices.Backward(plan) {
		if o.host.HasServer && o.host != primary {
			return &plan[i]
		}
	}
	panic("BUG: the plan has no standby")
}
