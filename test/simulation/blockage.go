package simulation

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// blockedSeeds is the bit of a seed that adds a blockage of one host or of all. The model has only what the members report of
// it, and the WAL that stalls behind it.
const blockedSeeds = 1 << 51

// blockedWithin is the time in which a blocked primary must be replaced.
const blockedWithin = 30 * time.Second

// blockage is the true state of the hosts' networks.
type blockage struct {
	of    cluster.Traffic
	hosts []bool // true while new connections or large packets do not reach a host
	pure  bool   // the run has no other fault

	// The last host that was the only blocked one, and the period in which it was. until is 0 while that lasts.
	only         int
	since, until time.Duration
}

// planBlockage schedules a blockage. It reports whether the run must have no other fault.
func (s *sim) planBlockage() (pure bool) {
	b := &s.blockage
	b.of = []cluster.Traffic{cluster.LargePackets, cluster.RejectedConnection, cluster.SilentConnection}[s.rng.IntN(3)]
	b.hosts, b.only = make([]bool, len(s.members)), -1
	pure = s.chance(0.5)
	b.pure = pure
	if s.healed += blockedWithin; pure {
		h := &s.shape
		h.loss, h.late, h.pauses, h.sync = 0, 0, 0, ""
	}
	s.after(s.between(6*time.Second, 10*time.Second), func() {
		primary := s.server(s.latest().Primary)
		if primary == nil || s.chance(0.3) {
			s.blockAll()
			return
		}
		host := []int{primary.host, s.rng.IntN(len(s.members))}[s.rng.IntN(2)]
		s.block(host, true)
		s.after(blockedWithin, func() {
			if pure && s.latest().LastPrimary() == s.members[host].name {
				s.fail("S4: %s is still the primary after %v of %s", s.members[host].name, blockedWithin, b.of)
			}
			s.block(host, false)
		})
	})
	return pure
}

// blockAll blocks all hosts alike. The fault begins and ends on one host after another.
func (s *sim) blockAll() {
	s.truth.count["all hosts blocked"]++
	for host := range s.members {
		s.after(s.between(0, 2*time.Second), func() { s.block(host, true) })
		s.after(15*time.Second+s.between(0, 4*time.Second), func() { s.block(host, false) })
	}
}

func (s *sim) block(host int, blocked bool) {
	s.trace("h%d: %s blocked: %t", host+1, s.blockage.of, blocked)
	b := &s.blockage
	b.hosts[host] = blocked
	if first := slices.Index(b.hosts, true); first >= 0 && !slices.Contains(b.hosts[first+1:], true) {
		b.only, b.since, b.until = first, s.now, 0
	} else if b.until == 0 {
		b.until = s.now
	}
}

// blocks reports whether the checks of the path from one host to another fail.
func (b *blockage) blocks(from, to int) bool {
	return b.hosts != nil && from != to && (b.hosts[to] || b.of == cluster.LargePackets && b.hosts[from])
}

// stallsWAL reports whether the blockage keeps WAL from passing between two hosts.
func (b *blockage) stallsWAL(from, to int) bool {
	return b.of == cluster.LargePackets && b.blocks(from, to)
}

// checkPath records the check of the path to a server that accompanies a probe. A silence ends the evidence.
func (m *member) checkPath(g *lastProbe, v *server, began time.Time) {
	if b := &m.sim.blockage; g.result.Alive && b.blocks(m.host, v.host) {
		g.blockage.Failed(b.of, began)
	} else {
		g.blockage.End(m.clock())
	}
}

// reportBlockage adds the results of checkPath to a report.
func (m *member) reportBlockage(r *cluster.Report) {
	for i := range r.Probes {
		p := &r.Probes[i]
		b := m.probes[p.Backend].blockage.Report(m.clock())
		if b.Of == "" || m.sim.mutant == blockageForgotten && b.Ago > 0 {
			continue
		}
		r.MemberLinks = append(r.MemberLinks, cluster.MemberLink{To: p.Backend, Address: p.Address, State: cluster.LinkUp, Blockage: b})
		if b.Of != cluster.LargePackets {
			p.Evidence.Blockage = b
		}
	}
}

// assertBlocked checks that a primary is replaced for a blockage only if that has concerned its host alone (S4). It must
// have done so for some time, unless another fault may have hidden the blockage of a standby. It reports whether the command has that cause.
func (s *sim) assertBlocked(c *cluster.Command) bool {
	if !c.Cause.Is(cause.NoNewConnections, cause.NoLargePackets) {
		return false
	}
	s.truth.count["blocked: "+c.Operation.String()]++
	b, until := &s.blockage, s.blockage.until
	if until == 0 {
		until = s.now
	}
	host := s.server(c.Backend).host
	alone := b.only == host && until-b.since >= s.timers.Blocked()/2 && s.now-until <= s.reachBound()
	usable := func(v *server) bool { return v != nil && v.host != host && !b.hosts[v.host] }
	if !alone && (b.pure || !slices.ContainsFunc(s.servers, usable)) {
		s.fail("S4: %s is replaced for a blockage, which its host alone has not had: %s", c.Backend, c)
	}
	return true
}
