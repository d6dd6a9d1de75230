package simulation

import (
	"math/big"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/watchdog/takeover"
)

// majority returns h and the members that follow it, or nil if h cannot be the leader.
func (s *site) majority(h *siteHost) []*siteHost {
	if !h.up || !h.voting || h.split || h.ailment.diskFailed() || !slices.Contains(h.voters, h.name) {
		return nil
	}
	group, votes := []*siteHost{h}, 1
	for _, o := range s.reached(h) {
		switch {
		case h.ailment != healthy || o.ailment != healthy:
			continue
		case o.cluster == "":
		case o.cluster != h.cluster || !o.voting:
			continue
		case o.index > h.index || o.split:
			return nil
		case slices.Contains(h.voters, o.name):
			votes++
		}
		group = append(group, o)
	}
	if votes <= len(h.voters)/2 {
		return nil
	}
	return group
}

// commit stores log on all members of the group. Only the leader, which is the first, learns that the entry is
// committed.
func (s *site) commit(group []*siteHost, log siteLog) {
	log.index++
	for _, h := range group {
		if h.applied = h.state; h == group[0] || h.cluster == "" {
			h.applied = log.state
		}
		h.siteLog, h.lastEntry = log, s.now
	}
}

// stopInOrder stops the member on h. The entry that withdraws its vote does not reach it.
func (s *site) stopInOrder(h *siteHost) {
	for _, leader := range s.reached(h) {
		may := takeover.MayHandBack(leader.state, h.name, leader.voters) || s.mistake == primaryHandsBack
		if group := s.majority(leader); may && len(s.hosts) == 2 && slices.Contains(group, h) {
			log := leader.siteLog
			log.voters = []string{leader.name}
			s.commit(group[:1], log)
			s.count["handed back"]++
			if h.name == log.state.Primary {
				s.fail("%s has no vote while its server is the primary", h.name)
			}
		}
	}
	h.up = false
}

// switchOver makes the server of the leader h the primary. The link may fail immediately afterward.
func (s *site) switchOver(h *siteHost) {
	group := s.majority(h)
	if group == nil || h.name == "w" || !slices.Contains(group, s.host(h.state.Primary)) || !slices.Contains(h.state.Guarantee.Names(), h.name) {
		return
	}
	log, next, g := h.siteLog, *h.state, *h.state.Guarantee
	g.Standbys = []cluster.GuaranteedBy{{Backend: next.Primary}}
	next.Primary, next.Guarantee, log.state = h.name, &g, &next
	s.commit(group, log)
	s.cut[h.name] = s.rng.IntN(2) == 0
}

// serve lets every cluster that has a majority reconcile its state and commit once.
func (s *site) serve() {
	var served []string
	var primaries []*siteHost
	for _, h := range s.hosts {
		group := s.majority(h)
		if group == nil || slices.Contains(served, h.cluster) {
			continue
		}
		served = append(served, h.cluster)
		if primary := s.lead(group); primary != nil {
			primaries = append(primaries, primary)
		}
	}
	switch {
	case len(primaries) < 2:
	case !s.excused:
		s.fail("two primaries accept commits")
	case slices.Contains(s.reached(primaries[0]), primaries[1]):
		s.fail("two primaries accept commits although they have met")
	}
}

// lead performs the work of the leader group[0], and returns the primary if it has committed.
func (s *site) lead(group []*siteHost) *siteHost {
	log, state, g := group[0].siteLog, *group[0].state, *group[0].state.Guarantee
	log.state, state.Guarantee = &state, &g
	for _, h := range group {
		if h.cluster != "" && h.index == log.index && !slices.Contains(log.voters, h.name) {
			log.voters = append(slices.Clip(log.voters), h.name)
		}
	}
	state.Backends = slices.Clone(state.Backends)
	for i, b := range state.Backends {
		if slices.Contains(group, s.host(b.Agent)) {
			state.Backends[i].Status = cluster.StatusUp
		}
	}
	primary, standby := s.hosts[0], s.hosts[1]
	if state.Primary != primary.name {
		primary, standby = standby, primary
	}
	if !slices.Contains(group, primary) && slices.Contains(group, standby) && (state.Successor == standby.name || g.Suspended.IsZero() && g.By(standby.name) != nil) {
		primary, standby = standby, primary
		state.Primary, g.Standbys = primary.name, []cluster.GuaranteedBy{{Backend: standby.name}}
		g.InForce = false
	}
	writes, streams := slices.Contains(group, primary), slices.Contains(group, standby)
	switch {
	case !writes:
	case streams:
		g.Standbys, g.Num, g.InForce, g.Suspended = []cluster.GuaranteedBy{{Backend: standby.name}}, 1, true, cluster.Guarantee{}.Suspended
		state.StrictSuspended, state.Successor = g.Suspended, ""
	case g.Rule.Strict && state.StrictSuspended.IsZero():
		writes = false
	default:
		g.Standbys, g.Num, g.InForce, g.Suspended, state.Successor = nil, 0, false, s.clock(primary), ""
	}
	s.commit(group, log)
	for _, h := range group {
		h.paired = slices.Contains(log.voters, h.name)
	}
	if !writes {
		return nil
	}
	if lost := new(big.Int).AndNot(&s.acked, &primary.data); lost.AndNot(lost, &s.givenUp).Sign() != 0 && !s.excused {
		s.fail("the primary %s lacks acknowledged commits that no operator has given up", primary.name)
	}
	s.commits++
	s.acked.SetBit(&s.acked, s.commits, 1)
	primary.data.SetBit(&primary.data, s.commits, 1)
	if streams {
		standby.data.Set(&primary.data)
	}
	return primary
}
