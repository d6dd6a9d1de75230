package simulation

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	virtualAddress = "10.0.0.1/24"
	addressRenewed = 400 * time.Millisecond
	// addressLives is the longest time for which the kernel keeps the virtual IP after a renewal.
	addressLives = 2500 * time.Millisecond

	// idleBound is how long a host may keep the virtual IP while its pgproxy is dead or suspended (S8).
	idleBound = addressLives + addressRenewed + 100*time.Millisecond
)

// address is the state of the virtual IP on a member's host. Its times are true time, because the kernel
// keeps the IP regardless of the pgproxy process.
type address struct {
	until time.Duration // when the kernel removes the virtual IP
	seen  time.Duration // when pgproxy last renewed or removed the virtual IP
	left  time.Duration // when the cluster state assigned the virtual IP to another member
}

// startAddress removes a virtual IP that an earlier process left behind, and starts the periodic renewal.
func (m *member) startAddress() {
	m.address = address{left: m.address.left, seen: m.sim.now}
	run := m.run
	var again func()
	again = func() {
		if m.run != run || !m.up {
			return
		}
		if !m.paused {
			m.keepAddress()
		}
		m.sim.after(addressRenewed, again)
	}
	m.sim.after(addressRenewed, again)
}

// wantsAddress reports whether this member should have the virtual IP on its host now.
func (m *member) wantsAddress() bool {
	a := m.state.Address(m.ownAddress())
	kept, _ := m.holder.Kept()
	keeps := m.address.until > 0 && m.clock().Before(kept)
	return a != nil && a.Holder == m.name && (m.clock().Before(m.holder.End()) || keeps || m.sim.mutant == addressWithoutLease)
}

// keepAddress renews the virtual IP if this member should have it, and otherwise removes it.
func (m *member) keepAddress() {
	s, a := m.sim, &m.address
	a.seen = s.now
	if !m.wantsAddress() {
		a.until = 0
		return
	}
	a.until = s.now + addressLives
	if s.mutant == addressForEver {
		a.until = s.now + time.Hour
	}
}

// assertAddresses checks every 100 ms that no host keeps the virtual IP for longer than S8 allows.
func (s *sim) assertAddresses() {
	s.after(100*time.Millisecond, s.assertAddresses)
	for _, m := range s.members {
		a, now := &m.address, s.latest().Address(m.ownAddress())
		switch {
		case a.until <= s.now:
		case s.now-a.seen > idleBound:
			s.fail("S8: %s has had the address for %v, and its pgproxy does nothing", m.name, s.now-a.seen)
		case (now == nil || now.Holder != m.name) && s.now-a.left > s.formerBound():
			s.fail("S8: %s has the address, which was given to another %v ago", m.name, s.now-a.left)
		}
		if now != nil && now.Holder == m.name && s.shape.sites == nil { // a site may have no better holder
			s.assertHolderReaches(m)
		}
	}
}

// assertHolderReaches checks that the virtual IP does not stay on a host that cannot reach the primary,
// provided that the leader reaches all members (S8).
func (s *sim) assertHolderReaches(holder *member) {
	state, leader, apartBound := s.latest(), s.leader(), s.apartBound()
	p := s.server(state.Primary)
	if p == nil || leader == nil || leader == holder || holder.host == p.host || state.Operation != nil || !s.calm() ||
		!p.writable() || p.delay > 0 || s.now-p.since < apartBound || s.now-s.changedPrimary() < apartBound {
		return
	}
	for _, m := range s.members {
		if !m.up || m.paused || m.clock().Sub(m.since) < apartBound || !s.connected(leader.host, m.host, apartBound) {
			return
		}
	}
	n := &s.net
	if leader.clock().Sub(leader.raft.elected) > apartBound && n.cut[holder.host][p.host] && s.now-n.parted[holder.host][p.host] > apartBound {
		s.fail("S8: %s has the address and has not reached the primary for %v", holder.name, apartBound)
	}
}

// assertHeld checks a move of the virtual IP (S8). The IP must not go to a witness, and it must not leave a
// healthy, reachable holder. If old is true, a former leader proposed the command. The second check is then
// skipped, because the reason for the move may have passed.
func (s *sim) assertHeld(prev *cluster.State, c *cluster.Command, old bool) {
	if c.Member != "" && s.servers[s.memberNamed(c.Member).host] == nil {
		s.fail("S8: %s is a witness and gets the address", c.Member)
	}
	if c.Member != "" && s.memberNamed(c.Member).ownAddress() != c.Address {
		s.fail("L5: %s gets the address %s of another site", c.Member, c.Address)
	}
	a := prev.Address(c.Address)
	if a == nil || a.Holder == "" || a.Holder == c.Member {
		return
	}
	holder := s.memberNamed(a.Holder)
	holder.address.left = s.now
	if old || !s.calm() || !holder.up || holder.paused || holder.clock().Sub(holder.since) < s.reachBound() || s.now-holder.resumed < s.reachBound() {
		return
	}
	for i := len(s.committed) - 1; i > 0 && s.now-s.changedAt[i] < s.keys.Lease; i-- {
		if !slices.Contains(s.committed[i].voters, holder.raft.id) {
			return // the holder lost its disk and has only just become a voter again
		}
	}
	for _, m := range s.members {
		if !s.connected(holder.host, m.host, s.reachBound()) {
			return
		}
	}
	if s.blockage.only == holder.host && s.blockage.of == cluster.LargePackets {
		return
	}
	s.fail("S8: the address leaves %s, which is there and reaches all: %s", holder.name, c)
}

// calm reports whether the run has no random message loss, delays, pauses or lag in addition to the planned
// faults.
func (s *sim) calm() bool {
	return s.shape.late == 0 && s.shape.loss == 0 && s.shape.pauses == 0 && s.shape.lagging == 0
}

func (s *sim) memberNamed(name string) *member {
	for _, m := range s.members {
		if m.name == name {
			return m
		}
	}
	return nil
}

// changedPrimary returns the time at which the current primary was most recently recorded in the cluster
// state.
func (s *sim) changedPrimary() time.Duration {
	now := s.latest()
	for i := len(s.states) - 1; i > 0; i-- {
		if s.states[i-1].Primary != now.Primary {
			return s.changedAt[i]
		}
	}
	return 0
}
