package simulation

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// consumerSeeds is the bit of a seed that adds a consumer of a protected logical slot to the run.
const consumerSeeds = 1 << 60

const (
	slotName     = "cdc"
	consumeEvery = 40 * time.Millisecond
)

// consumer models a subscriber. Every server has a copy of its slot, so only pgproxy keeps it from resuming with a gap.
// It connects directly, so it also reads from a primary that is cut off.
type consumer struct {
	got      []record // the WAL that it has received
	timeline uint32   // it reads from no older timeline
	lostOn   uint32   // LostSlot.Timeline of the last loss, after which it has started over
}

// logicalServer is the part of a server that concerns the consumer.
type logicalServer struct {
	listed    []string       // synchronized_standby_slots
	confirmed map[string]int // position of each physical slot, in WAL records
}

// consume lets the consumer read, and checks that a slot that has survived has sent no WAL beyond the fork (S13).
func (s *sim) consume() {
	s.after(consumeEvery, s.consume)
	c, state := s.consumer, s.latest()
	if l := state.Logical; l != nil && len(l.Lost) > 0 && l.Lost[0].Timeline != c.lostOn {
		*c = consumer{timeline: l.Lost[0].Timeline, lostOn: l.Lost[0].Timeline}
		s.truth.count["slot lost"]++
	}
	if state.Logical.Slot(slotName).Name == "" { // a new slot has no copy before the leader has recorded it
		c.timeline = state.Timeline
		return
	}
	for _, v := range s.servers {
		if v == nil || !v.writable() || v.timeline < c.timeline || !slices.Contains(state.PrimaryTerms, cluster.PrimaryTerm{Timeline: v.timeline, Backend: v.name}) {
			continue
		}
		if len(c.got) > len(v.log) || len(c.got) > 0 && c.got[len(c.got)-1] != v.log[len(c.got)-1] {
			s.fail("S13: the slot has survived on %s, but its consumer has WAL that this server lacks", v.name)
			return
		}
		if len(c.got) > 0 && c.timeline != v.timeline {
			s.truth.count["slot survived"]++
		}
		c.timeline, c.got = v.timeline, v.log[:max(len(c.got), v.decodable())]
	}
}

// decodable returns the number of WAL records that synchronized_standby_slots lets the consumer receive.
func (v *server) decodable() int {
	for _, to := range v.senders {
		v.logical.confirmed[plan.SlotName(to.to.name)] = to.flushed
	}
	n := len(v.log)
	for _, slot := range v.logical.listed {
		n = min(n, v.logical.confirmed[slot])
	}
	return n
}

// awaitStandbys sets synchronized_standby_slots.
func (v *server) awaitStandbys(standbys []string) {
	v.logical.listed = nil
	for _, name := range standbys {
		v.logical.listed = append(v.logical.listed, plan.SlotName(name))
	}
}

// keepSlots maintains synchronized_standby_slots, which the real agent does concurrently with its steps.
func (a *agent) keepSlots() {
	v, state := a.v, a.m.state
	slots := []cluster.SlotState{{Name: slotName, Failover: true, Synced: true}}
	if !v.writable() || v.stopping || state.Primary != v.name || state.Timeline != v.timeline {
		a.watch, a.slots = plan.LogicalWatch{}, &cluster.LogicalReport{Slots: slots}
		return
	}
	view := plan.LogicalView{Now: a.m.clock(), State: state, Listed: v.logical.listed, Usable: v.logical.listed, Flushed: v.end()}
	for _, to := range v.senders {
		view.Senders = append(view.Senders, plan.Sender{Slot: plan.SlotName(to.to.name), Streams: true, Flush: lsn(to.flushed)})
	}
	step := a.watch.Next(view)
	step.Report.Slots, a.slots = slots, &step.Report
	a.m.nudge()
	switch {
	case state.Logical == nil:
	case a.m.sim.mutant == chosenIsHolder && len(state.Logical.Holders) == 0:
		step.Report.InForce = state.Logical.ID
	case a.m.sim.mutant == listShrinksAlone && slices.ContainsFunc(state.Logical.Holders, func(name string) bool { return slices.Contains(step.Report.Gone, name) }):
		v.awaitStandbys(step.Report.Streaming)
	case step.Set:
		a.m.confirmed(v.guard(func() {
			if now := a.m.state; now.Primary == v.name && now.Logical == state.Logical {
				v.awaitStandbys(state.Logical.Standbys)
			}
		}))
	}
}
