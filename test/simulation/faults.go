package simulation

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// firstOfTwo is a value of synchronous_standby_names that lets PostgreSQL switch its synchronous standby by
// itself. A slow primary reports such a switch late, which is a known limit described in docs/dev/safety.md,
// S5.
const firstOfTwo = `FIRST 1 (h1, h2, h3)`

// planFaults schedules the random faults and their final repair.
func (s *sim) planFaults() {
	if s.shape.restores {
		s.after(s.healed-time.Second, s.restoreDisk)
		return
	}
	if s.shape.harmless {
		s.planHarmless()
		return
	}
	if s.shape.loneFault {
		s.after(loneFaultAt, s.injectLoneFault)
		s.after(s.healed, s.heal)
		return
	}
	if s.shape.coldStart {
		s.after(s.between(5*time.Second, 8*time.Second), s.coldStart)
		s.after(s.healed+startWait, s.heal)
		s.healed += startWait
		return
	}
	if s.shape.blocked && s.planBlockage() {
		s.after(s.healed, s.heal)
		return
	}
	if s.shape.maxLoss > 0 {
		s.planLosses()
	}
	if s.shape.siteLoss != noSiteLoss {
		s.after(siteLossAt, s.loseOnce)
		return
	}
	for range s.shape.faults {
		s.after(s.between(3*time.Second, s.healed), s.fault)
	}
	if s.shape.switches {
		for range 1 + s.rng.IntN(3) {
			s.after(s.between(3*time.Second, s.healed), s.switchover)
		}
	}
	if s.shape.upgrades {
		s.planUpgrades()
	}
	if s.shape.updates {
		s.planUpdates()
	}
	if s.shape.meddling {
		for range 1 + s.rng.IntN(2) {
			s.after(s.between(3*time.Second, s.healed), s.meddle)
		}
	}
	if s.shape.sync != "" && s.shape.servers == 3 {
		s.planLists()
	}
	if s.shape.rule != nil {
		s.planGuarantee()
	}
	if s.disks != nil {
		s.disks.planFaults()
	}
	s.after(s.healed, s.heal)
}

// planLists schedules up to two changes of synchronous_standby_names by an operator, on all servers. It uses
// its own random generator, so that it does not alter the other random choices of the run.
func (s *sim) planLists() {
	rng := rand.New(rand.NewPCG(s.seed, 1))
	lists := []string{"h1, h2", "h2, h3", "h3, h1", "ANY 1 (h1, h2)", "ANY 1 (h2, h3)", "ANY 1 (h3, h1)", "ANY 1 (*)"}
	for range rng.IntN(3) * rng.IntN(2) {
		list := lists[rng.IntN(len(lists))]
		s.after(3*time.Second+time.Duration(rng.Int64N(int64(s.healed-3*time.Second))), func() {
			s.trace("operator: synchronous_standby_names is %s", list)
			s.truth.relisted = append(s.truth.relisted, s.now)
			for _, v := range s.servers {
				v.waitFor(list) // safe on a frozen server too, because this releases no commits
			}
		})
	}
}

// fault injects one random fault. It prefers the hosts of the primary and the leader.
func (s *sim) fault() {
	if s.disks != nil && !s.disks.held() {
		return
	}
	host := s.rng.IntN(len(s.members))
	switch p, l := s.server(s.latest().Primary), s.leader(); s.rng.IntN(4) {
	case 0, 1:
		if p != nil {
			host = p.host
		}
	case 2:
		if l != nil {
			host = l.host
		}
	}
	m, v := s.members[host], s.servers[host]
	switch n := s.rng.IntN(100); {
	case s.shape.links:
		s.breakLink(host, (host+1+s.rng.IntN(len(s.members)-1))%len(s.members))
	case s.shape.sites != nil && s.chance(0.4):
		s.siteFault(s.siteOf(host))
	case n < 15 && v != nil:
		v.crash()
	case n < 24 && v != nil:
		v.freeze()
		s.after(s.between(500*time.Millisecond, 8*time.Second), v.thaw)
	case n < 32 && v != nil && s.shape.sync != firstOfTwo:
		s.truth.count["burdened"]++
		v.overload(s.between(500*time.Millisecond, 10*time.Second), s.between(2*time.Second, 15*time.Second))
	case n < 45:
		s.trace("h%d: cut off", host+1)
		s.isolate(host, true)
		s.after(s.between(s.shape.apart, max(14*time.Second, s.shape.apart+6*time.Second)), func() {
			s.trace("h%d: joined again", host+1)
			s.isolate(host, false)
		})
	case n < 55:
		s.breakLink(host, (host+1+s.rng.IntN(len(s.members)-1))%len(s.members))
	case n < 68:
		m.crash()
		s.after(s.between(100*time.Millisecond, 5*time.Second), m.restart)
	case n < 82:
		m.pause(s.between(100*time.Millisecond, 5*time.Second))
	case n < 92:
		s.powerOff(host)
	default:
		s.wipe(m)
	}
}

func (s *sim) breakLink(a, b int) {
	both := s.chance(0.6)
	s.trace("h%d: nothing reaches h%d, both ways %t", a+1, b+1, both)
	s.cutLink(a, b, true)
	if both {
		s.cutLink(b, a, true)
	}
	s.after(s.between(s.shape.apart, max(10*time.Second, s.shape.apart+6*time.Second)), func() {
		s.trace("h%d and h%d: joined again", a+1, b+1)
		s.cutLink(a, b, false)
		s.cutLink(b, a, false)
	})
}

// powerOff turns a host off, with its pgproxy and its server, and schedules it to be turned on again.
func (s *sim) powerOff(host int) {
	s.cutPower(host)
	s.after(s.between(time.Second, 8*time.Second), func() { s.powerOn(host) })
}

func (s *sim) cutPower(host int) {
	m, v := s.members[host], s.servers[host]
	s.trace("h%d: powered off", host+1)
	m.crash()
	m.address.until = 0
	if v != nil {
		v.crash()
		v.powered = false
	}
	if m.keeper != nil {
		m.keeper.host.PowerOff()
	}
}

func (s *sim) powerOn(host int) {
	if v := s.servers[host]; v != nil {
		v.powered = true
	}
	s.members[host].restart()
}

// wipe crashes a member, erases its disk and restarts it. It does nothing unless all members are voters and
// the others are running, because the cluster survives only one such loss at a time.
func (s *sim) wipe(m *member) {
	voters := s.committed[len(s.committed)-1].voters
	for _, o := range s.members {
		if o != m && !o.up || !slices.Contains(voters, o.raft.id) || !slices.Contains(o.raft.voters(), o.raft.id) {
			return
		}
	}
	m.crash()
	m.wipe()
	s.after(s.between(100*time.Millisecond, time.Second), m.restart)
}

// leader returns the leader with the highest Raft term, or nil if there is no leader.
func (s *sim) leader() *member {
	var best *member
	for _, m := range s.members {
		if m.up && m.leads() && m.lease.grantor != nil && (best == nil || m.raft.term > best.raft.term) {
			best = m
		}
	}
	return best
}

// switchover models an operator who requests a switchover.
func (s *sim) switchover() {
	m := s.leader()
	if m == nil || m.paused || m.lease.proposing || m.state.Primary == "" {
		return
	}
	for _, b := range m.state.Backends {
		if b.Role == cluster.RoleStandby && b.Status == cluster.StatusUp || m.state.Passive(b.Name) {
			m.proposeAll([]cluster.Command{{
				Kind: cluster.KindBegin, At: m.clock(), Expect: m.state.Epoch, Operation: cluster.Switchover,
				Backend: m.state.Primary, Target: b.Name, Reason: "an operator wants it",
			}})
			return
		}
	}
}

// meddle models an operator who promotes or stops a server without using pgproxy, or who requests a rebuild
// of a random server.
func (s *sim) meddle() {
	v := s.servers[s.rng.IntN(s.shape.servers)]
	switch a := s.members[v.host].agent; s.rng.IntN(3) {
	case 0:
		s.trace("operator: promotes %s", v.name)
		s.truth.meddled, v.byHand = true, true
		v.promote("operator", nil)
	case 1:
		s.trace("operator: stops %s", v.name)
		v.shutDown(func() { a.halted = s.members[v.host].up })
		s.after(s.between(time.Second, 8*time.Second), func() { s.startAgain(v) })
	default:
		m := s.leader()
		if m != nil && !m.paused && !m.lease.proposing {
			v.givenUp = true
			m.proposeAll([]cluster.Command{{
				Kind: cluster.KindRecover, At: m.clock(), Backend: v.name, Reason: "an operator wants it",
			}})
		}
	}
}

// startAgain models an operator who restarts a stopped server.
func (s *sim) startAgain(v *server) {
	a := s.members[v.host].agent
	if !v.up && v.powered && a.task == nil && !v.torn {
		s.trace("operator: starts %s", v.name)
		v.start(func(bool) {})
	}
}

// heal ends all faults.
func (s *sim) heal() {
	s.trace("all is healed")
	for i, m := range s.members {
		s.isolate(i, false)
		s.powerOn(i)
		m.resume()
		if v := s.servers[i]; v != nil {
			v.thaw()
			v.delay = 0
			s.after(10*time.Second, func() {
				// No agent starts a server before a primary was recorded.
				if m.agent.halted || s.latest().Timeline == 0 {
					s.startAgain(v)
				}
			})
		}
	}
}
