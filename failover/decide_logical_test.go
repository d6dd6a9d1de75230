package failover

import (
	"fmt"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// protectedSlot gives the primary the protected slot p, of which both standbys are holders and have a copy.
func (s *syncScene) protectedSlot() {
	s.state.Logical = &cluster.Logical{
		ID: 5, Slots: []cluster.LogicalSlot{{Name: "p", Protected: true, Held: true}}, Standbys: []string{"h2", "h3"}, Holders: []string{"h2", "h3"},
	}
	s.local("h1").Logical = &cluster.LogicalReport{Timeline: 1, Slots: []cluster.SlotState{{Name: "p", Failover: true}}, Streaming: []string{"h2", "h3"}}
	for _, name := range []string{"h2", "h3"} {
		s.local(name).Logical = &cluster.LogicalReport{Slots: []cluster.SlotState{{Name: "p", Failover: true, Synced: true}}}
	}
}

// logicalGone lets the primary report that only the standbys in streaming confirm WAL, and that those in gone have
// not for some seconds.
func (s *syncScene) logicalGone(streaming []string, gone ...string) {
	s.local("h1").Logical.Streaming, s.local("h1").Logical.Gone = streaming, gone
}

func TestLogicalSlotsAreRecorded(t *testing.T) {
	record := func(p *pass) string {
		manageLogicalSlots(p)
		l := p.state.Logical
		if l == nil {
			return "no record"
		}
		var all []string
		for _, s := range l.Slots {
			switch {
			case s.Held:
				s.Name += " held"
			case s.Protected:
				s.Name += " protected"
			}
			all = append(all, s.Name)
		}
		for _, s := range l.Lost {
			all = append(all, s.Name+" lost")
		}
		if l.ID != 5 {
			all = append(all, "with a new ID")
		}
		return fmt.Sprint(all)
	}
	slots := func(s *syncScene, all ...cluster.SlotState) { s.local("h1").Logical.Slots = all }
	p, q := cluster.SlotState{Name: "p", Failover: true}, cluster.SlotState{Name: "q", Failover: true}
	unproven := func(s *syncScene) { s.state.Logical.Slots[0].Held, s.state.Logical.Holders = false, nil }
	checkSyncRows(t, (*syncScene).protectedSlot, record, []syncRow{
		{"nothing changes", nil, "[p held]"},
		{"the first slot appears", func(s *syncScene) { s.state.Logical = nil }, "[p protected with a new ID]"},
		{"a second slot appears", func(s *syncScene) { slots(s, p, q) }, "[p held q protected with a new ID]"},
		{"a slot without the failover flag appears", func(s *syncScene) { slots(s, p, cluster.SlotState{Name: "q"}) }, "[p held q]"},
		{"the owner drops the last slot", func(s *syncScene) { slots(s) }, "no record"},
		{"a stopped server reports no slots", func(s *syncScene) { slots(s); s.stop("h1") }, "[p held]"},
		{"a report of an earlier term has no slots", func(s *syncScene) { slots(s); s.local("h1").Logical.Timeline = 0 }, "[p held]"},
		{"the agent has not read the slots", func(s *syncScene) { s.local("h1").Logical = nil }, "[p held]"},
		{"the slot is invalidated", func(s *syncScene) { s.local("h1").Logical.Slots[0].Invalid = true }, "[p lost with a new ID]"},
		{"the slot loses its failover flag", func(s *syncScene) { slots(s, cluster.SlotState{Name: "p"}) }, "[p with a new ID]"},
		{"failover.logical_slots is off", func(s *syncScene) { s.in.LogicalSlots = cluster.SlotsOff }, "[p with a new ID]"},
		{"another tool takes over the failover", func(s *syncScene) { s.in.Mode = ModeExternal }, "[p]"},
		{"the first slot appears under another tool", func(s *syncScene) { s.in.Mode, s.state.Logical = ModeExternal, nil }, "no record"},
		{"the agent reports a lapse", func(s *syncScene) { s.local("h1").Logical.Lapsed = true }, "[p held with a new ID]"},
		{"a standby joins", func(s *syncScene) { s.state.Logical.Standbys, s.state.Logical.Holders = []string{"h2"}, []string{"h2"} }, "[p held with a new ID]"},
		{"the list is not proven yet", unproven, "[p protected]"},
		{"the list is proven", func(s *syncScene) { unproven(s); s.local("h1").Logical.InForce = 5 }, "[p held]"},
		{"an empty list is proven", func(s *syncScene) {
			unproven(s)
			s.logicalGone(nil)
			s.state.Logical.Standbys, s.local("h1").Logical.InForce = nil, 5
		}, "[p protected]"},
	})
	checkSyncRows(t, func(s *syncScene) {
		s.protectedSlot()
		s.state.Logical.Unchecked, s.state.Logical.Copied, s.local("h1").Logical.Slots[0].Synced = true, true, true
	}, record, []syncRow{
		{"a new primary has its copy", nil, "[p held]"},
		{"it has no copy", func(s *syncScene) { slots(s) }, "[p lost with a new ID]"},
		{"the consumer has created the slot again", func(s *syncScene) { slots(s, p) }, "[p held p lost]"},
		{"the old primary has returned with its own slot", func(s *syncScene) { slots(s, p); s.state.Logical.Copied = false }, "[p held]"},
	})
}

func TestDefaultProtectsAllSlots(t *testing.T) {
	mode := func(p *pass) string {
		manageLogicalSlots(p)
		return string(p.state.Logical.Mode)
	}
	checkSyncRows(t, func(s *syncScene) { s.protectedSlot(); s.local("h1").Logical.CanCopy = true }, mode, []syncRow{
		{"the key is unset", nil, "all"},
		{"the server cannot copy slots", func(s *syncScene) { s.local("h1").Logical.CanCopy = false }, ""},
		{"a member has release 1.5.0", func(s *syncScene) { s.state.Format = cluster.Release150 }, ""},
		{"another tool promotes", func(s *syncScene) { s.in.Mode = ModeExternal }, ""},
		{"the key is flagged", func(s *syncScene) { s.in.LogicalSlots = cluster.SlotsFlagged }, "flagged"},
		{"the key is off", func(s *syncScene) { s.in.LogicalSlots = cluster.SlotsOff }, "off"},
	})
}

func TestConsumersWaitForStandbys(t *testing.T) {
	lists := func(p *pass) string {
		manageLogicalSlots(p)
		return fmt.Sprint(p.state.Logical.Standbys, " holders ", p.state.Logical.Holders)
	}
	const both, onlyH3, none = "[h2 h3] holders [h2 h3]", "[h3] holders [h3]", "[] holders []"
	h3 := []string{"h3"}
	failing := func(s *syncScene) {
		s.logicalGone(nil, "h2", "h3")
		s.missedBy("h1", "m2", "m3")
	}
	checkSyncRows(t, (*syncScene).protectedSlot, lists, []syncRow{
		{"both standbys stream", nil, both},
		{"h2 is briefly absent", func(s *syncScene) { s.logicalGone(h3) }, both},
		{"h2 is absent, and was not listed", func(s *syncScene) { s.logicalGone(h3); s.state.Logical.Standbys, s.state.Logical.Holders = h3, h3 }, onlyH3},
		{"h2 is gone", func(s *syncScene) { s.logicalGone(h3, "h2") }, onlyH3},
		{"both are gone", func(s *syncScene) { s.logicalGone(nil, "h2", "h3") }, none},
		{"h2 must not be promoted", func(s *syncScene) { s.backend("h2").Preference.Rank = -1 }, onlyH3},
		{"h2 has no agent", func(s *syncScene) { s.backend("h2").Agent = "" }, onlyH3},
		{"h2 needs a rebuild", func(s *syncScene) { s.backend("h2").Rebuild = true }, onlyH3},
		{"h2 is detached", func(s *syncScene) { s.backend("h2").Status = cluster.StatusDetached }, onlyH3},
		{"an impostor poses as h2", func(s *syncScene) { s.impostor() }, onlyH3},
		{"the connection of h2 is still being verified", func(s *syncScene) { s.impostor().Pending = true }, both},
		{"the agent reports a lapse", func(s *syncScene) { s.local("h1").Logical.Lapsed = true }, "[h2 h3] holders []"},
		{"the primary is failing", failing, both},
		{"the primary is failing, and has no holders", func(s *syncScene) { failing(s); s.state.Logical.Holders = nil }, none},
		{"the primary is failing, and h2 needs a rebuild", func(s *syncScene) { failing(s); s.backend("h2").Rebuild = true }, "[h2 h3] holders [h3]"},
	})
	checkSyncRows(t, func(s *syncScene) { s.protectedSlot(); s.strict(); s.logicalGone(nil, "h2", "h3") }, lists, []syncRow{
		{"both are gone under strict replication", nil, both},
		{"none was listed", func(s *syncScene) { s.state.Logical.Standbys, s.state.Logical.Holders = nil, nil }, "[h2 h3] holders []"},
		{"a takeover has suspended strict replication", func(s *syncScene) { s.state.StrictSuspended = s.ago(9) }, none},
		{"the operator manages synchronous replication", (*syncScene).operatorManages, none},
	})
}

func TestPromotionKeepsLogicalSlots(t *testing.T) {
	planFor := func(candidate string) func(*pass) string {
		return func(p *pass) string {
			plan := p.planSlots(candidate)
			return fmt.Sprint("lose ", plan.Lose, " wait for ", plan.Standbys)
		}
	}
	const kept, lost = "lose [] wait for [h3]", "lose [p] wait for []"
	base := func(s *syncScene) {
		s.protectedSlot()
		s.failingOver()
		s.state.Logical.Holders = []string{"h3"}
	}
	earlierLoss := func(s *syncScene, name string, drop bool) {
		s.state.Logical.Lose(cluster.LostSlot{Name: name, Drop: drop})
	}
	checkSyncRows(t, base, planFor("h2"), []syncRow{
		{"h2 has as much WAL as the holder h3", nil, kept},
		{"h2 has less WAL", func(s *syncScene) { s.local("h2").End = 99 }, lost},
		{"h2 has not detached", func(s *syncScene) { s.local("h2").Detached = false }, lost},
		{"no standby is a holder", func(s *syncScene) { s.state.Logical.Holders = nil }, lost},
		{"the operator has ordered a rebuild of the holder", func(s *syncScene) {
			b := s.backend("h3")
			b.Status, b.Recovery = cluster.StatusRecovering, &cluster.Recovery{ID: 1}
		}, lost},
		{"the holder has lost flushed WAL", func(s *syncScene) {
			s.local("h3").WAL, s.in.Known.Flushed = &cluster.WALExtent{Timeline: 1, High: 100}, map[string]cluster.LSN{"h3": 200}
		}, lost},
		{"the holder has not caught up since the slot became protected", func(s *syncScene) { s.state.Logical.Slots[0].Held = false }, lost},
		{"failover.logical_slots is off", func(s *syncScene) {
			s.state.Logical = &cluster.Logical{Mode: cluster.SlotsOff, Slots: []cluster.LogicalSlot{{Name: "p"}}}
		}, "lose [] wait for []"},
		{"an earlier failover has dropped another slot", func(s *syncScene) { earlierLoss(s, "q", true) }, "lose [q] wait for [h3]"},
		{"an earlier loss was only reported", func(s *syncScene) { earlierLoss(s, "q", false) }, kept},
		{"the slot was created again after its loss", func(s *syncScene) { earlierLoss(s, "p", true) }, kept},
		{"the old primary of a switchover will rejoin", (*syncScene).switchingOver, "lose [] wait for [h1 h3]"},
		{"a stopped standby will not rejoin after a switchover", func(s *syncScene) { s.switchingOver(); s.stop("h3") }, "lose [] wait for [h1]"},
	})
	checkSyncRows(t, func(s *syncScene) { base(s); s.oldPrimaryDetached() }, planFor("h1"), []syncRow{
		{"the old primary keeps its own slots", func(s *syncScene) {
			s.state.Logical.Slots = append(s.state.Logical.Slots, cluster.LogicalSlot{Name: "q"})
		}, "lose [] wait for [h2 h3]"},
	})
}

func TestReadyCopiesAreCounted(t *testing.T) {
	checkSyncRows(t, (*syncScene).protectedSlot, func(p *pass) int { return p.readyCopies(p.in.Reports["m2"].Local) }, []syncRow{
		{"the standby has a copy", nil, "1"},
		{"the copy is invalidated", func(s *syncScene) { s.local("h2").Logical.Slots[0].Invalid = true }, "0"},
		{"its slot of that name is no copy", func(s *syncScene) { s.local("h2").Logical.Slots[0].Synced = false }, "0"},
		{"the slot is not protected", func(s *syncScene) { s.state.Logical.Slots[0] = cluster.LogicalSlot{Name: "p"} }, "0"},
	})
}
