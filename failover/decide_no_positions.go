package failover

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// This file has the steps for servers that provide no WAL positions. Nothing then shows which of two primaries has
// the current data, so pgproxy follows only a change of roles that it has seen.

// lacksPositions reports whether a running primary provides no WAL positions.
func (p *pass) lacksPositions() bool {
	return slices.ContainsFunc(p.observedPrimaries(""), func(o cluster.Observation) bool { return o.NoPositions != "" })
}

// byTimeline returns a step that does nothing if Patroni determines the primary, or a primary's timeline is unknown.
func byTimeline(step func(*pass)) func(*pass) {
	return unlessPatroni(func(p *pass) {
		if !p.lacksPositions() {
			step(p)
		}
	})
}

// followOnlyWriter takes the place of the steps that compare timelines:
//  1. While several servers are primaries, none gets writes.
//  2. The last primary gets them again if it is the only one.
//  3. Another server gets them if it is the only primary, was a standby of the last primary, and that one is down,
//     accepts no sessions or is a standby. A primary that was replaced earlier thus never returns by itself.
func followOnlyWriter(p *pass) {
	last := p.state.Backend(p.state.LastPrimary())
	onlyObserves := !p.managed() && p.state.Operation == nil
	if last == nil || !onlyObserves || !p.lacksPositions() {
		return
	}
	others := p.observedPrimaries(last.Name)
	o, ready := p.readyObservation(last)
	runs := ready && p.seenAsPrimary(o) && last.Status != cluster.StatusDetached
	gone := ready || o.StartsOrStops || last.DownOrDetached()
	standbyPromoted := len(others) == 1 && p.state.Backend(others[0].Backend).Role == cluster.RoleStandby
	switch {
	case len(others) > 1, runs && len(others) > 0:
		why := &cause.Cause{Code: cause.SeveralPrimaries}
		p.clearPrimary(why)
		p.wait("%s: %s", why, p.describeBackends())
	case runs && p.state.Primary == "" && !slices.ContainsFunc(p.activeBackends(), p.inDoubt):
		p.adoptOnlyWriter(o, "the former primary is back")
	case standbyPromoted && gone && p.followsPromotions():
		p.adoptOnlyWriter(others[0], "promoted outside of pgproxy")
	}
}

// adoptOnlyWriter records the observed server as the primary. Each server that does not respond loses its role,
// because it is not known to be a standby of this primary.
func (p *pass) adoptOnlyWriter(o cluster.Observation, reason string) {
	p.propose(cluster.Command{
		Kind: cluster.KindAdoptPrimary, Backend: o.Backend, Timeline: p.state.TimelineFor(o), SystemID: o.SystemID, Override: true, Reason: reason,
	})
	for _, b := range p.activeBackends() {
		if _, ready := p.readyObservation(b); !ready {
			p.setRole(b, cluster.RoleUnknown)
		}
	}
}
