package simulation

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
)

// linkSeeds is the first seed of the runs in which the members have a second network. They end at
// guaranteedSeeds.
const linkSeeds = 1 << 39

// These are the deliberate bugs for runs with two networks. TestLinkMutants describes each one.
const (
	lateEchoCounts mutant = 200 + iota
	addresseeUnchecked
	heartbeatOnlyLooksFit
	firstAddressOnly
	waitForRaftTimeout
	spareLinkUnchecked
)

const (
	// switchDelay is the longest time until a member abandons a silent link.
	switchDelay = heartbeatEvery
	// cableOut is how long a cable stays out. A failover that it requires must begin within that time.
	cableOut = 12 * time.Second
)

// links adds a heartbeat network to the simulation. sim.net is the clients' network. Probes, writes and WAL
// use only the clients' network. The members' messages prefer the heartbeat network, and use the other one if
// that link is lost. The runs check these rules, which are under "Several networks" in docs/dev/safety.md:
//
//	N1  While some network connects each pair of members, there is no election and no lease expires.
//	N2  A primary whose host has lost only the clients' network is replaced.
//	N3  A dead link is reported.
type links struct {
	sim *sim
	// joined is false for a host that is not on the heartbeat network, such as a witness.
	joined [3]bool
	// heartbeatOut and serviceOut hold the time at which each host's cable was pulled, or 0 if it is in.
	heartbeatOut, serviceOut [3]time.Duration
	// loopsBack is true if, by a typing error, each member's file has its own host as a further address of the
	// other members.
	loopsBack bool
	// lateCopies is true if some messages arrive a second time, seconds later, even if the cable is out by then.
	lateCopies bool
}

// newLinks returns the model of the second network and plans its faults, which replace the usual ones. It
// returns nil if the seed selects a run with one network.
func newLinks(s *sim) *links {
	if s.seed < linkSeeds || s.seed >= guaranteedSeeds {
		return nil
	}
	s.shape = shape{servers: s.shape.servers, belief: s.shape.belief, skew: s.shape.skew, disk: 3 * time.Millisecond}
	l := &links{sim: s, joined: [3]bool{true, true, s.shape.servers == 3 || s.chance(0.5)}, loopsBack: s.chance(0.3), lateCopies: s.chance(0.3)}
	if s.mutant == lateEchoCounts || s.mutant == addresseeUnchecked { // these need a deposed leader that still believes in itself
		s.shape.belief, l.loopsBack, l.lateCopies = 5*time.Second, true, true
	}
	at := 8 * time.Second
	for range 2 {
		s.after(at+s.between(0, time.Second), l.pull)
		at += cableOut + 10*time.Second
	}
	s.healed = at - 8*time.Second
	return l
}

// byHeartbeat reports whether the heartbeat network connects two hosts.
func (l *links) byHeartbeat(a, b int) bool {
	return l.joined[a] && l.joined[b] && l.heartbeatOut[a] == 0 && l.heartbeatOut[b] == 0
}

func (l *links) connects(a, b int) bool { return l.byHeartbeat(a, b) || l.sim.net.reaches(a, b) }

// isolated reports whether a host has no link on the heartbeat network. It is true in a run with one network.
func (l *links) isolated(host int) bool {
	return l == nil || !l.joined[host] || l.heartbeatOut[host] != 0
}

// carrier reports whether a member sees a carrier on the clients' network.
func (l *links) carrier(host int) bool {
	return l == nil || l.serviceOut[host] == 0 || l.sim.mutant == heartbeatOnlyLooksFit
}

// send delivers a message between members. Around the loss of a link, the message is repeated on the other
// network, and its first copy may still arrive when the link returns.
func (l *links) send(from, to int, f func()) {
	s := l.sim
	delay := s.between(100*time.Microsecond, 2*time.Millisecond)
	if lost := max(l.heartbeatOut[from], l.heartbeatOut[to]); from != to && !l.byHeartbeat(from, to) {
		wait := switchDelay
		switch s.mutant {
		case firstAddressOnly:
			return
		case waitForRaftTimeout:
			wait = time.Second
		default:
		}
		if lost != 0 && s.now < lost+wait {
			delay += lost + wait - s.now
			s.after(lost+cableOut+delay-s.now, f)
			s.truth.count["links: repeated"]++
		}
	}
	if l.lateCopies && from != to && l.byHeartbeat(from, to) && s.chance(0.2) {
		s.after(s.between(0, 5*time.Second), f)
	}
	s.after(delay, func() {
		if from == to || l.connects(from, to) {
			f()
		}
	})
}

// echoed records a voter's echo for the round r. With the mutant, it counts for the round in progress, like an
// echo without a nonce.
func (m *member) echoed(r *round, voter string) {
	if m.sim.mutant == lateEchoCounts && m.lease.round != nil {
		r = m.lease.round
	}
	r.echoes[voter] = true
	m.roundEnds(r)
}

// echoesItself reports whether the leader's nonce for another voter reaches the leader itself and counts.
func (l *links) echoesItself() bool {
	return l != nil && l.loopsBack && l.sim.mutant == addresseeUnchecked
}

// report returns the state of a member's links on the heartbeat network.
func (l *links) report(host int) (all []cluster.MemberLink) {
	if l == nil || !l.joined[host] {
		return nil
	}
	for _, to := range l.sim.members {
		if to.host == host || !l.joined[to.host] {
			continue
		}
		link := cluster.MemberLink{To: to.name, Address: "heartbeat", State: cluster.LinkUp}
		if lost := max(l.heartbeatOut[host], l.heartbeatOut[to.host]); lost != 0 && l.sim.mutant != spareLinkUnchecked {
			link.State, link.For = cluster.LinkDown, l.sim.now-lost
		}
		all = append(all, link)
	}
	return all
}

// pull pulls one or both cables of a host, or those of the whole heartbeat network, for cableOut.
func (l *links) pull() {
	s := l.sim
	if s.unhealthyReason() != "" {
		return
	}
	primary := s.server(s.latest().Primary)
	host := []int{primary.host, s.leader().host, s.rng.IntN(len(s.members))}[s.rng.IntN(3)]
	kind := []string{"heartbeat cable", "service cable", "both cables", "heartbeat network"}[s.rng.IntN(4)]
	s.trace("h%d: loses: %s", host+1, kind)
	s.truth.count["links: "+kind]++
	if kind == "service cable" || kind == "both cables" {
		l.serviceOut[host] = s.now
		s.isolate(host, true)
	}
	for i := range s.members {
		if kind == "heartbeat network" || i == host && kind != "service cable" {
			l.heartbeatOut[i] = s.now
		}
	}
	connected := l.connects(0, 1) && l.connects(0, 2) && l.connects(1, 2)
	if connected {
		l.assertUndisturbed(s.leader().raft.term, s.now+cableOut)
	}
	s.after(cableOut, func() {
		// A leader that no longer hears the witness hands over to the other member, which is not modeled.
		needsHandover := !connected && s.leader() == s.members[host] && !l.isolated(host)
		switch replaced := s.latest().Primary != primary.name; {
		case l.serviceOut[primary.host] != 0 && !replaced && !needsHandover:
			s.fail("N2: %s has been without the clients' network for %v, and is still the primary", primary.name, cableOut)
		case connected && l.serviceOut[host] == 0 && l.joined[host]:
			l.assertReported()
		}
		s.trace("all cables are in")
		s.isolate(host, false)
		l.heartbeatOut, l.serviceOut = [3]time.Duration{}, [3]time.Duration{}
	})
}

// assertUndisturbed checks every 20 ms, until the given time, that the Raft term stays the same and that every
// member holds a lease (N1).
func (l *links) assertUndisturbed(term uint64, until time.Duration) {
	s := l.sim
	for _, m := range s.members {
		if m.raft.term != term || !m.clock().Before(m.holder.End()) {
			s.fail("N1: a network connects all members, but %s is in term %d instead of %d, or has no lease", m.name, m.raft.term, term)
		}
	}
	if s.now < until {
		s.after(20*time.Millisecond, func() { l.assertUndisturbed(term, until) })
	}
}

// assertReported checks that the leader's reports show a problem (N3).
func (l *links) assertReported() {
	m := l.sim.leader()
	if m != nil && len(diagnosis.Find(diagnosis.Snapshot{State: new(cluster.State), NoBackends: true, Network: m.lease.reports})) == 0 {
		l.sim.fail("N3: a link has been dead for %v, and there is no problem", cableOut)
	}
}
