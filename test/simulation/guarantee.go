package simulation

import (
	"strings"
	"time"

	real "github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// guaranteedSeeds are the seeds of schedules in which pgproxy has commits wait for standbys (failover.synchronous). The others stay
// as they are without.
const guaranteedSeeds = 1 << 40

// drawRule decides how commits are to wait.
func (s *sim) drawRule() *cluster.SyncRule {
	if s.seed < guaranteedSeeds || s.seed >= diskSeeds {
		return nil
	}
	s.shape.sync, s.shape.meddling = "", false
	rule := &cluster.SyncRule{Strict: s.chance(0.3), Method: cluster.SyncFirst, Standbys: 1}
	if s.chance(0.4) {
		rule.Method = cluster.SyncAny
	}
	return rule
}

// synchronous reports whether a failover must lose nothing.
func (s *sim) synchronous() bool { return s.shape.sync != "" || s.shape.rule != nil }

const (
	guaranteeEvery = 250 * time.Millisecond
	cancelEvery    = 700 * time.Millisecond // that somebody cancels the commits that wait
	turnEvery      = 4 * time.Second        // that servers are lost in turn
)

// planGuarantee plans what synchronous replication is for: commits that are cancelled, and standbys that are lost just before the
// primary.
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

// loseInTurn keeps the log from some standbys for a moment. Then the primary crashes, and maybe those that got it.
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

// setNames sets synchronous_standby_names of a running server. Its processes go by it a little later, and its checkpointer, whose flag
// has commits wait at all, maybe much later.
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

// cancelWaits has somebody cancel the commits that wait. PostgreSQL calls them successful, and warns.
func (v *server) cancelWaits() {
	waits := v.waits
	v.waits = nil
	for _, w := range waits {
		if w.cancelled != nil {
			w.cancelled()
		}
	}
}

// guarantee looks after synchronous_standby_names, as the agent does beside its steps.
func (a *agent) guarantee() {
	v, s := a.v, a.m.sim
	a.inForce, a.followers, a.renamed = 0, nil, false
	if !v.up || v.starting || v.stopping || v.frozen {
		return
	}
	view := real.GuaranteeView{
		Backend: v.name, State: a.m.state, Standby: v.standby, Setting: v.list, Own: true, Tested: a.tested,
		Primary: !v.standby && a.m.state.Primary == v.name && a.m.state.Timeline == v.timeline,
	}
	if s.mutant == spareNames && v.list != "" {
		view.Setting = a.ordered // and nobody notices
	}
	for _, to := range v.senders {
		sender := real.Sender{Name: to.to.name, Slot: "pgproxy_" + to.to.name, Streams: true, Flush: lsn(to.flushed)}
		if g := a.m.state.Guarantee; g != nil { // the model's standbys change their names at once
			sender.Name = g.StandbyName(to.to.name)
		}
		for i, name := range v.names.Names {
			if name == to.to.name && (s.mutant != spareNames || i == 0) {
				sender.Priority = i + 1
			}
		}
		view.Senders = append(view.Senders, sender)
	}
	step := real.NextGuarantee(view)
	a.inForce = step.InForce
	if view.Primary {
		a.followers, a.renamed = view.Followers(), view.Renamed()
	}
	g := a.m.state.Guarantee
	if s.mutant == shownIsInForce && g != nil && view.Primary && v.list == g.Setting() {
		a.inForce = g.ID
	}
	switch {
	case step.Set != nil && view.Primary:
		a.m.confirmed(func() {
			if now := a.m.state; now.Guarantee != nil && now.Guarantee.ID == g.ID && !now.Operation.BarrierBegun() && v.up {
				v.guard(func() { v.setNames(a.spoiltNames(*step.Set)) })()
			}
		})
	case step.Set != nil:
		v.setNames(*step.Set)
	case step.Test && v.waiting:
		v.append(s.record())
		a.tested = real.TestWrite{ID: g.ID, End: v.end()}
	}
	a.m.nudge()
}

// spoiltNames lets PostgreSQL itself choose among all standbys.
func (a *agent) spoiltNames(list string) string {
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

// onlyOld forgets, while the standbys are changed, that the new ones may have acknowledged alone.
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
