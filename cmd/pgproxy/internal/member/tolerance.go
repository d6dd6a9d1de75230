package member

import (
	"slices"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// This file applies the recorded failover.tolerance to this host's agent and virtual IPs.

// agentBounds returns the agent's current limits.
func (m *member) agentBounds() agent.Bounds {
	cfg, w := m.running(), m.main.watchdog
	b, timers := cfg.agent(), cfg.Timers().WithTolerance(w.State().Tolerance)
	if b.FenceAfter = timers.FenceAfter(); w.TakesOver() {
		b.FenceAfter = timers.FenceAfterOfPair()
	}
	return b
}

// keepUntil implements vip.Deps.Kept. The leader moves a virtual IP for reads without any wait, so that one is not kept.
func (m *member) keepUntil(address string) (until time.Time, withoutCarrier time.Duration) {
	forReads := slices.ContainsFunc(m.running().VIP, func(c vip.Config) bool { return c.Address == address && c.Role == vip.RoleStandby })
	if forReads || m.holdUntil(address).IsZero() {
		return time.Time{}, 0
	}
	return m.main.watchdog.AddressesKept(), m.main.watchdog.State().Timers().GiveUp()
}

// gatewayNoticed is the shortest time for which a gateway has been silent when package vip reports that.
const gatewayNoticed = 2 * time.Second

// offlineLinks tracks the virtual IPs whose interface has no carrier or no gateway.
type offlineLinks struct {
	sync.Mutex
	byAddress map[string]offlineLink
}

// offlineLink is the status of a virtual IP at the start of such a failure.
type offlineLink struct {
	since         time.Time
	carrier, held bool
}

// complete sets Offline in each link. It returns the length of a failure that a held virtual IP has just outlasted, or 0.
func (o *offlineLinks) complete(links []cluster.Link) (outlasted time.Duration) {
	o.Lock()
	defer o.Unlock()
	before, now := o.byAddress, time.Now()
	o.byAddress = map[string]offlineLink{}
	for i := range links {
		l := &links[i]
		was, failed := before[l.Address]
		switch {
		case l.Carrier && l.Gateway:
			if was.held && l.Held {
				outlasted = max(outlasted, now.Sub(was.since))
			}
			continue
		case !l.Carrier && (!failed || was.carrier): // an earlier loss of the gateway may be that of all members
			was = offlineLink{since: now, held: l.Held}
		case !failed:
			was = offlineLink{since: now.Add(-gatewayNoticed), held: l.Held}
		}
		was.carrier = l.Carrier
		o.byAddress[l.Address], l.Offline = was, now.Sub(was.since)
	}
	return outlasted
}

// noteOffline sets Offline in each link, and records a silence that a virtual IP has outlasted.
func (m *member) noteOffline(links []cluster.Link) {
	if d, w := m.offline.complete(links), m.main.watchdog; d > 0 && d < w.State().Timers().GiveUp() {
		w.NoteSilence(cluster.SilenceInterface, d)
	}
}
