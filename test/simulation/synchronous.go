package simulation

import (
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// guaranteedSeeds is the first seed of the runs in which pgproxy manages synchronous replication
// (failover.synchronous). A separate range keeps the runs of lower seeds independent of this feature.
const guaranteedSeeds = 1 << 40

// drawRule returns a random value for failover.synchronous. It returns nil if the seed selects a run without
// that setting.
func (s *sim) drawRule() *cluster.SyncRule {
	if s.seed < guaranteedSeeds || s.seed >= diskSeeds {
		return nil
	}
	s.shape.sync, s.shape.meddling = "", false
	rule := &cluster.SyncRule{Strict: s.chance(0.3), Method: cluster.SyncFirst, Standbys: 1}
	if s.shape.defaults {
		return failover.Default().Rule()
	}
	if s.chance(0.4) {
		rule.Method = cluster.SyncAny
	}
	return rule
}

// synchronous reports whether the run uses synchronous replication, so that a failover must lose no
// acknowledged write.
func (s *sim) synchronous() bool { return s.shape.sync != "" || s.shape.rule != nil }

const (
	guaranteeEvery = 250 * time.Millisecond
	cancelEvery    = 700 * time.Millisecond // interval at which waiting commits are canceled
	turnEvery      = 4 * time.Second        // interval between calls of loseInTurn
)

// planGuarantee schedules the events that stress synchronous replication: canceled commits, and standbys that
// are cut off just before the primary crashes.
func (s *sim) planGuarantee() {
	for at := 3 * time.Second; at < s.healed; at += cancelEvery {
		s.after(at, func() {
			if p := s.server(s.latest().Primary); p != nil {
				p.cancelWaits()
			}
		})
	}
	for at := 5 * time.Second; at < s.healed; at += turnEvery {
		s.after(at, s.loseInTurn)
	}
}

// loseInTurn briefly cuts a random set of standbys off from the primary, and then crashes the primary. If any
// standby was cut off, the standbys that kept receiving WAL crash too.
func (s *sim) loseInTurn() {
	p := s.server(s.latest().Primary)
	if p == nil || !p.writable() {
		return
	}
	var without, with []*server
	for _, v := range s.servers {
		if v == nil || v == p {
			continue
		}
		if s.chance(0.6) {
			without = append(without, v)
			s.cutLink(p.host, v.host, true)
			s.cutLink(v.host, p.host, true)
		} else {
			with = append(with, v)
		}
	}
	s.after(s.between(300*time.Millisecond, 4*time.Second), func() {
		p.crash()
		for _, v := range with {
			if len(without) > 0 {
				v.crash()
			}
		}
		for _, v := range without {
			s.cutLink(p.host, v.host, false)
			s.cutLink(v.host, p.host, false)
		}
	})
}

// setNames sets synchronous_standby_names on a running server. The server's processes apply the new list
// after a short delay. The checkpointer, whose flag decides whether commits wait at all, may apply it much
// later.
func (v *server) setNames(list string) {
	v.list = list
	v.in(v.sim.between(time.Millisecond, 20*time.Millisecond), func() {
		if v.list == list {
			v.waitFor(list)
			v.release()
		}
	})
	late := v.sim.between(time.Millisecond, 20*time.Millisecond)
	if v.sim.chance(0.2) {
		late = v.sim.between(100*time.Millisecond, 2*time.Second)
	}
	v.in(late, func() {
		if v.list == list {
			v.waiting = list != ""
			v.release()
		}
	})
}

// cancelWaits cancels all commits that are waiting for a standby. PostgreSQL reports such a commit as
// successful, with a warning.
func (v *server) cancelWaits() {
	waits := v.waits
	v.waits = nil
	for _, w := range waits {
		if w.cancelled != nil {
			w.cancelled()
		}
	}
}

// guarantee maintains synchronous_standby_names, which the real agent does concurrently with its steps.
func (a *agent) guarantee() {
	v, s := a.v, a.m.sim
	a.inForce, a.followers, a.caughtUp, a.renamed, a.sendersKnown = 0, nil, nil, false, false
	if !v.up || v.starting || v.stopping || v.frozen {
		return
	}
	view := plan.GuaranteeView{
		Backend: v.name, State: a.m.state, Standby: v.standby, Setting: v.list, Own: true, Tested: a.tested,
		Primary: !v.standby && a.m.state.Primary == v.name && a.m.state.Timeline == v.timeline,
	}
	if s.mutant == spareNames && v.list != "" {
		view.Setting = a.ordered // hide the extra names from the production code
	}
	for _, to := range v.senders {
		sender := plan.Sender{Name: to.to.name, Slot: "pgproxy_" + to.to.name, Streams: true, Flush: lsn(to.flushed)}
		if g := a.m.state.Guarantee; g != nil { // simulated standbys change their application_name immediately
			sender.Name = g.StandbyName(to.to.name)
		}
		for i, name := range v.names.Names {
			if name == to.to.name && (s.mutant != spareNames || i == 0) {
				sender.Priority = i + 1
			}
		}
		view.Senders = append(view.Senders, sender)
	}
	step := plan.NextGuarantee(view)
	a.inForce = step.InForce
	if view.Primary {
		a.followers, a.renamed = view.Followers(), view.Renamed()
		a.caughtUp, a.sendersKnown, a.recentEnd = view.CaughtUp(a.recentEnd), true, v.end()
	}
	g := a.m.state.Guarantee
	if s.mutant == shownIsInForce && g != nil && view.Primary && v.list == g.Setting() {
		a.inForce = g.ID
	}
	switch {
	case step.Set != nil && view.Primary:
		a.m.confirmed(func() {
			if now := a.m.state; now.Guarantee != nil && now.Guarantee.ID == g.ID && !now.Operation.BarrierBegun() && v.up {
				v.guard(func() { v.setNames(a.mutateNames(*step.Set)) })()
			}
		})
	case step.Set != nil:
		v.setNames(*step.Set)
	case step.HandBack && v.list != "":
		a.m.confirmed(func() {
			if a.m.state.Guarantee == nil && v.up {
				v.guard(func() { v.setNames("") })()
			}
		})
	case step.Test && v.waiting:
		v.append(s.record())
		a.tested = plan.TestWrite{ID: g.ID, End: v.end()}
	}
	a.m.nudge()
}

// mutateNames records and returns the list for synchronous_standby_names. For the mutant spareNames it
// appends the other standbys, so that PostgreSQL chooses among them.
func (a *agent) mutateNames(list string) string {
	if a.ordered = list; a.m.sim.mutant != spareNames || list == "" {
		return list
	}
	names, err := cluster.ParseSyncNames(list)
	if err != nil {
		panic(err)
	}
	for _, b := range a.m.state.Backends {
		if b.Name != a.v.name && b.Name != backendNamed(names.Names[0]) {
			names.Names = append(names.Names, b.Name)
		}
	}
	return names.String()
}

// onlyOld removes the new synchronous standbys from the state while a change of standbys is in progress. This
// is a deliberate bug, because a new standby may be the only one that has confirmed a commit.
func onlyOld(s *cluster.State) {
	g := s.Guarantee
	if g == nil || g.InForce {
		return
	}
	var old []string
	for _, name := range s.Sync.Standbys {
		if by := g.By(name); by == nil || !by.Since.IsZero() {
			old = append(old, name)
		}
	}
	if len(old) > 0 {
		s.Sync.Standbys, s.Sync.Listed = old, len(old)
	}
}

// backendNamed returns the backend that a name in synchronous_standby_names stands for.
func backendNamed(name string) string {
	backend, _, _ := strings.Cut(name, "_")
	return backend
}
