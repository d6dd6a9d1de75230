package simulation

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// harmlessSeeds is the bit of a seed that selects a harmless condition, and later one real fault on top of it.
const harmlessSeeds = 1 << 48

const (
	aloneFor      = 20 * time.Second // how long a condition lasts by itself
	harmlessPause = 4 * time.Second  // how long commits may pause meanwhile, beyond what the servers require
	idleFor       = 15 * time.Second // how long the clients are idle before the fault; it exceeds every drawn failover.max_loss

	recordTakes = 20 * time.Millisecond // time for one WAL record on a narrow link
	backlog     = 20 * time.Second      // time for the WAL of one maintenance on that link
)

// condition is a harmless condition. Consecutive seeds take them in turn.
type condition string

const (
	noDescriptors   condition = "no descriptors"   // a member can open and accept no connection
	rateLimit       condition = "rate limit"       // the members' port rejects new connections for a while
	maintenance     condition = "maintenance"      // autovacuum writes WAL, which the standbys receive slowly
	openTransaction condition = "open transaction" // WAL follows the last commit, and is not flushed
	slowDisk        condition = "slow disk"        // each flush of a server and its member takes long
)

var conditions = []condition{noDescriptors, rateLimit, maintenance, openTransaction, slowDisk}

// harmless is the true state of a run's harmless condition.
type harmless struct {
	is    condition // "" before it begins and after it ends
	hosts []bool    // the affected hosts
	since time.Duration
	alone bool // there has been no real fault yet
	idle  bool // the clients write nothing

	flushTakes time.Duration // on a slow disk
	noProbes   bool          // the member without descriptors has lost the connections of its probes
	stalls     bool          // the check of the path to that member stalls, as if large packets were lost
	refusing   []bool        // the hosts whose members' port admits no connection now
}

// affects reports whether a host has the condition c.
func (h *harmless) affects(host int, c condition) bool { return h.is == c && h.hosts[host] }

// flushOn returns the time that a slow disk adds to each flush on a host.
func (h *harmless) flushOn(host int) time.Duration {
	if h.affects(host, slowDisk) {
		return h.flushTakes
	}
	return 0
}

// planHarmless schedules a condition, the fault on top of it, and the end of both.
func (s *sim) planHarmless() {
	c, faultAt := conditions[s.seed%uint64(len(conditions))], loneFaultAt+aloneFor
	if s.shape.rule != nil { // With strict, commits wait for a lost standby.
		s.shape.rule.Strict = false
	}
	s.after(loneFaultAt, func() { s.beginCondition(c) })
	if c == maintenance || c == openTransaction {
		s.after(faultAt, s.fallIdle)
		faultAt += idleFor
	}
	s.after(faultAt, s.injectOnTop)
	s.healed = faultAt + loneFaultBound + time.Second
	s.after(s.healed, func() {
		s.harmless.is = ""
		s.heal()
	})
}

func (s *sim) beginCondition(c condition) {
	p := s.server(s.latest().Primary)
	if p == nil {
		s.fail("liveness: there is no primary after %v without a fault", loneFaultAt)
		return
	}
	h := &s.harmless
	*h = harmless{is: c, since: s.now, alone: true, hosts: make([]bool, len(s.members)), refusing: make([]bool, len(s.members))}
	host, all := p.host, (c == rateLimit || c == slowDisk) && s.chance(0.4)
	if c != maintenance && c != openTransaction && s.chance(0.4) {
		host = s.rng.IntN(len(s.members))
	}
	for i := range h.hosts {
		h.hosts[i] = all || i == host
	}
	s.trace("%s on the hosts %v", c, h.hosts)
	s.truth.count["harmless: "+string(c)]++
	switch c {
	case noDescriptors: // The kernel completes connections until its queue is full.
		h.noProbes, h.stalls = s.chance(0.5), s.chance(0.5)
		s.after(s.between(0, aloneFor), func() { h.refusing[host] = true })
	case rateLimit:
		s.toggleRefusals()
	case maintenance, openTransaction:
		s.writeWithoutCommits(p)
	case slowDisk:
		h.flushTakes = s.between(200*time.Millisecond, time.Second)
	}
	s.assertUnhindered(0)
}

// toggleRefusals lets the rate limit of each affected host reject new connections most of the time.
func (s *sim) toggleRefusals() {
	if h := &s.harmless; h.is == rateLimit {
		for host, limited := range h.hosts {
			h.refusing[host] = limited && s.chance(0.8)
		}
		s.after(s.between(5*time.Second, aloneFor), s.toggleRefusals)
	}
}

// writeWithoutCommits lets the maintenance or the open transaction write its WAL on the primary p. Just before that,
// an application commits.
func (s *sim) writeWithoutCommits(p *server) {
	p.append(s.record())
	if s.harmless.is == openTransaction {
		p.unflushed = 1
		return
	}
	for range backlog / recordTakes {
		p.log = append(p.log, record{id: s.record(), timeline: p.timeline, at: s.now, kind: noCommit})
	}
	p.log[len(p.log)-1].kind = maintenanceCommit
}

// fallIdle stops the clients. When the standbys have all commits, more WAL without commits follows.
func (s *sim) fallIdle() {
	h, p := &s.harmless, s.server(s.latest().Primary)
	c := h.is
	h.idle, h.is = true, ""
	s.after(time.Second, func() {
		h.is = c
		s.writeWithoutCommits(p)
	})
}

// passable returns the part of the primary's WAL that has passed its narrow link to the standby v by now.
func (v *server) passable(from *server, log []record) []record {
	s := v.sim
	if !s.harmless.affects(from.host, maintenance) {
		return log
	}
	v.passedAt = max(v.passedAt, s.now-receiverRetry) // An idle link saves up no bandwidth.
	n := (s.now - v.passedAt) / recordTakes
	v.passedAt += n * recordTakes
	return log[:min(len(log), len(v.log)+int(n))]
}

// findQuiet models package commits. For each standby that has used up a quarter of failover.max_loss, the primary's agent
// makes the server flush its WAL, and reads that up to the first commit of an application.
func (a *agent) findQuiet() {
	v, state := a.v, a.m.state
	if a.quiet = nil; !v.writable() || state.Primary != v.name || state.Operation != nil || !state.LimitsLoss() {
		return
	}
	for _, to := range v.senders {
		if span, _ := state.MayLack(lsn(to.flushed)); span <= state.MaxLoss/4 || v.sim.mutant == maintenanceCounts {
			continue
		}
		if v.end() < state.Marks.Commits.End() {
			v.appendKind(v.sim.record(), maintenanceCommit)
		}
		end := to.flushed
		for end < len(v.log) && v.log[end].kind != applicationCommit {
			end++
		}
		a.quiet = append(a.quiet, cluster.Stretch{From: lsn(to.flushed), To: lsn(end)})
	}
}

// reportCondition adds what a member notices of the condition to its report.
func (m *member) reportCondition(r *cluster.Report) {
	s, h := m.sim, &m.sim.harmless
	if h.affects(m.host, noDescriptors) {
		r.NoDescriptors = max(s.now-h.since, 1)
		return
	}
	if h.is != noDescriptors && h.is != rateLimit {
		return
	}
	for _, to := range s.members {
		watch := &m.paths[to.host]
		switch {
		case to == m:
			continue
		case !to.up || !s.connected(m.host, to.host, 0):
			watch.End(m.clock())
		case h.affects(to.host, noDescriptors) && h.stalls:
			watch.Failed(cluster.LargePackets, m.clock())
			i := slices.IndexFunc(r.Probes, func(p cluster.ProbeResult) bool { return p.Backend == to.name })
			if i >= 0 && s.mutant != serverNotTested { // A server that responds also passes the test with a large message.
				r.Probes[i].Evidence.ExchangedLarge = r.Probes[i].Evidence.Answered
			}
		case !h.refusing[to.host]:
			watch.End(m.clock())
		case h.is == rateLimit:
			watch.Failed(cluster.RejectedConnection, m.clock())
		default:
			watch.Failed(cluster.SilentConnection, m.clock())
		}
		if b := watch.Report(m.clock()); b.Of != "" {
			r.MemberLinks = append(r.MemberLinks, cluster.MemberLink{To: to.name, Address: to.name, State: cluster.LinkUp, Blockage: b})
		}
	}
}

// skipsProbe reports whether the member lacks a descriptor for its probe of v. A server's restart has closed its connection.
func (m *member) skipsProbe(v *server) bool {
	h := &m.sim.harmless
	return h.affects(m.host, noDescriptors) && (h.noProbes || !v.up || v.since > h.since)
}

// assertUnhindered checks that the condition by itself neither changes the primary nor pauses commits. paused is the
// time since the last acknowledgment in which commits have had no reason to wait.
func (s *sim) assertUnhindered(paused time.Duration) {
	h, state := &s.harmless, s.latest()
	if !h.alone {
		return
	}
	p := s.server(state.Primary)
	if state.Operation != nil || s.changedPrimary() > h.since || p == nil || !p.writable() {
		s.fail("harmless: the condition %q has ended the term of %s", h.is, state.LastPrimary())
		return
	}
	hasAll := func(v *server) bool { return v != nil && v != p && len(v.log) == len(p.log) }
	switch {
	case h.idle || s.now-s.truth.acknowledgedAt < writeEvery:
		paused = 0
	case !s.synchronous() || slices.ContainsFunc(s.servers, hasAll):
		paused += writeEvery
	}
	if paused >= harmlessPause+h.flushTakes {
		s.fail("harmless: the condition %q has paused commits for %v without need", h.is, paused)
	}
	s.after(writeEvery, func() { s.assertUnhindered(paused) })
}

// injectOnTop crashes the primary, or loses one host until the end of the run. Writes must return without an operator.
func (s *sim) injectOnTop() {
	h, p := &s.harmless, s.server(s.latest().Primary)
	s.truth.keepsAll = h.idle // The standbys have every commit.
	h.alone, h.idle = false, false
	host := p.host
	if s.chance(0.3) {
		host = s.rng.IntN(len(s.members))
	}
	if h.is == noDescriptors { // That member cannot connect for an election, so the other two must remain.
		host = slices.Index(h.hosts, true)
	}
	switch s.rng.IntN(4) {
	case 0:
		p.crash()
	case 1:
		s.trace("h%d: cut off", host+1)
		s.isolate(host, true)
		s.truth.keepsAll = false // Its client writes as long as the lease lasts.
	default:
		s.cutPower(host)
	}
	s.after(loneFaultBound, func() {
		if s.now-s.truth.acknowledgedAt > 5*time.Second {
			s.fail("harmless: no write is acknowledged %v after a single fault on top of the condition %q", loneFaultBound, h.is)
		}
	})
}
