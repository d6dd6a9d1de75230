package simulation

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// These bits of a seed select asynchronous replication with failover.max_loss. With coldStartSeeds, the only fault is a
// power failure of all hosts.
const (
	boundedSeeds   = 1 << 53
	coldStartSeeds = 1 << 52
)

// startWait is failover.start_wait.
const startWait = 10 * time.Second

// limitLoss adjusts the shape of a run that has one of those bits.
func (s *sim) limitLoss() {
	if s.shape.sync = ""; !s.shape.defaults {
		s.shape.rule = nil
	}
	s.shape.maxLoss = s.between(8*time.Second, 12*time.Second).Round(time.Second)
	s.shape.faults /= 2
	s.healed += 25 * time.Second
}

// planLosses schedules the faults that can cost more than failover.max_loss, and an operator who ends the quarantines.
func (s *sim) planLosses() {
	at := s.between(4*time.Second, 10*time.Second)
	if s.chance(0.7) {
		s.after(at, s.loseAfterLag)
	} else {
		s.after(at, s.writeDirectly)
	}
	var recoverKept func()
	recoverKept = func() {
		if m := s.leader(); m != nil && !m.paused && !m.lease.proposing {
			if i := slices.IndexFunc(m.state.Backends, func(b cluster.Backend) bool { return m.state.KeepsCommits(b.Name) }); i >= 0 {
				s.truth.count["commits kept"]++
				s.server(m.state.Backends[i].Name).givenUp = true
				m.proposeAll([]cluster.Command{{Kind: cluster.KindRecover, At: m.clock(), Backend: m.state.Backends[i].Name, Reason: "an operator wants it"}})
			}
		}
		s.after(time.Second, recoverKept)
	}
	s.after(s.healed, recoverKept)
}

// loseAfterLag lets no standby receive WAL for some time, and then takes the primary or its host away.
func (s *sim) loseAfterLag() {
	s.trace("replication stalls")
	s.stalled = true
	s.after(s.between(time.Second, 2*s.shape.maxLoss), func() {
		if p := s.server(s.latest().Primary); p != nil && s.chance(0.5) {
			p.crash()
		} else if p != nil {
			s.cutPower(p.host)
		}
		s.stalled = false
	})
}

// writeDirectly cuts the primary's host off and ends its pgproxy, while a client keeps writing to the server itself.
func (s *sim) writeDirectly() {
	p := s.server(s.latest().Primary)
	if p == nil {
		return
	}
	s.trace("h%d: cut off, with a direct client", p.host+1)
	s.isolate(p.host, true)
	s.members[p.host].crash()
	for after := range int(s.between(time.Second, 2*s.shape.maxLoss) / time.Second) {
		s.after(time.Duration(after)*time.Second, func() {
			if p.writable() && !s.members[p.host].up {
				p.append(s.record())
			}
		})
	}
}

// coldStart cuts the power of one host after another, the primary's last. They return in any order, and one of the
// others may stay off. No acknowledged write may be lost, because the primary's host returns in time (S4).
func (s *sim) coldStart() {
	p := s.server(s.latest().Primary)
	if p == nil || s.latest().Operation != nil {
		return
	}
	s.truth.count["cold starts"]++
	s.truth.keepsAll = true
	others := slices.DeleteFunc(s.rng.Perm(len(s.members)), func(host int) bool { return host == p.host })
	s.cutPower(others[0])
	s.after(s.between(0, 5*time.Second), func() {
		s.cutPower(others[1])
		s.cutPower(p.host)
		s.rng.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
		// Two hosts are needed for the first leader, which may take longer than start_wait.
		first, second, third := s.between(0, 3*time.Second), s.between(3*time.Second, 2*startWait), s.between(0, startWait/2)
		order := []int{p.host, others[0], others[1]}
		s.rng.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
		for i, at := range []time.Duration{first, second, second + third} {
			if staysOff := i == 2 && order[i] != p.host && s.chance(0.7); !staysOff {
				s.after(at, func() { s.powerOn(order[i]) })
			}
		}
		for _, v := range s.servers {
			if v != nil {
				v.launchTakes = s.between(0, 2*time.Second)
			}
		}
	})
}

// examine models ActionExamine.
func (a *agent) examine(step plan.Step) {
	a.examined = plan.Examined{Of: step.Surplus}
	if rest := commitsIn(a.v.log[min(records(max(step.Surplus.From, lsn(0))), len(a.v.log)):]); len(rest) > 0 {
		a.examined.Commits, a.examined.Span = true, spanOf(rest)
	}
}

func commitsIn(log []record) []record {
	return slices.DeleteFunc(slices.Clone(log), func(r record) bool { return r.kind != applicationCommit })
}

func spanOf(log []record) time.Duration { return log[len(log)-1].at - log[0].at }

// assertWithinLimit checks that the acknowledged writes that a new primary lacks span at most failover.max_loss (S5).
// A pause between two writes counts as a short one, because the cluster may have had no leader.
func (s *sim) assertWithinLimit(primary string, missing []uint64) {
	if len(missing) > 0 && s.truth.keepsAll {
		s.fail("S4: %s is the primary without %d acknowledged writes, although the old primary has returned in time", primary, len(missing))
	}
	var times []time.Duration
	for _, id := range missing {
		times = append(times, s.truth.acks[id].at)
	}
	slices.Sort(times)
	var span time.Duration
	for i := 1; i < len(times); i++ {
		span += min(times[i]-times[i-1], 5*writeEvery)
	}
	if limit := s.shape.maxLoss; limit > 0 && span > withDrift(limit) && !s.truth.meddled {
		s.fail("S5: %s is the primary without the acknowledged writes of %v, and failover.max_loss is %v", primary, span, limit)
	}
}

// assertExpendable checks that a rewind or a rebuild deletes at most failover.max_loss of commits by itself (S6).
func (s *sim) assertExpendable(v, from *server) {
	common := 0
	for common < min(len(v.log), len(from.log)) && v.log[common] == from.log[common] {
		common++
	}
	if rest := commitsIn(v.log[common:]); s.shape.maxLoss > 0 && len(rest) > 0 && !v.givenUp && !v.byHand && spanOf(rest) > s.shape.maxLoss {
		s.fail("S6: %s loses the commits of %v, and failover.max_loss is %v", v.name, spanOf(rest), s.shape.maxLoss)
	}
	v.givenUp = false
}
