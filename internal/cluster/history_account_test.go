package cluster

import (
	"reflect"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

func orderedBy(operator string, c Command) Command {
	c.Cause = &cause.Cause{Code: cause.Ordered, Operator: operator}
	return c
}

// guarded lets h2 or h3 confirm each commit.
func (s *scene) guarded() {
	s.apply(Command{Kind: KindGuarantee, Chosen: &Chosen{Rule: SyncRule{Method: SyncAny, Standbys: 1}, Num: 1, Names: []string{"h2", "h3"}}}, Command{Kind: KindInForce})
}

func (s *scene) losePrimary() {
	s.apply(Command{Kind: KindSetStatus, Backend: "h1", Status: StatusDown})
}

func (s *scene) blockFailover() {
	s.losePrimary()
	s.apply(Command{Kind: KindTrouble, Backend: "h1", Problem: ProblemNotReplaced, Reason: "it waits"})
}

// completeWith ends the current operation, or else a new failover, with h2 as the primary.
func (s *scene) completeWith(p Promoted) *Change {
	if s.Operation == nil {
		s.beginFailover()
	}
	s.apply(Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2"})
	s.apply(Command{Kind: KindAdoptPrimary, Backend: "h2", Timeline: 4, SystemID: 7, Promoted: &p}.For(&s.State))
	return s.LastChange()
}

func describeOrder(o *Order) string {
	if o == nil {
		return ""
	}
	return o.Cause.Operator + ": " + o.Command
}

func TestWhoDecided(t *testing.T) {
	accept, detach := orderedBy("anna", Command{Kind: KindAcceptLoss, Backend: "h2"}), orderedBy("bob", Command{Kind: KindDetach, Backend: "h3"})
	takeover := func(member string, lossAccepted bool, off ...string) Command {
		return orderedBy("carl", Command{Kind: KindTakeover, Takeover: &Takeover{Member: member, Off: off, Manual: true, LossAccepted: lossAccepted}})
	}
	checkScenes(t, (*scene).guarded, func(s *scene) string {
		s.Outbox = &Outbox{}
		order := describeOrder(s.completeWith(Promoted{}).Order)
		if told := describeOrder(s.Outbox.Notices[0].Order); told != order {
			s.t.Errorf("the hooks get the order %q, want %q", told, order)
		}
		return order
	}, []sceneRow[string]{
		{"pgproxy", (*scene).losePrimary, ""},
		{"a loss is accepted", func(s *scene) { s.blockFailover(); s.apply(accept) }, "anna: promote --accept-loss"},
		{"a server is detached afterward", func(s *scene) { s.blockFailover(); s.apply(accept, detach) }, "anna: promote --accept-loss"},
		{"the primary was back meanwhile", func(s *scene) {
			s.blockFailover()
			s.apply(accept, detach, Command{Kind: KindSetStatus, Backend: "h1", Status: StatusUp})
		}, ""},
		{"a missing standby is given up", func(s *scene) { s.blockFailover(); s.apply(detach) }, "bob: detach h3"},
		{"a standby was detached earlier", func(s *scene) { s.apply(detach); s.blockFailover() }, ""},
		{"a standby is detached while the failover has no obstacle", func(s *scene) {
			s.losePrimary()
			s.apply(Command{Kind: KindTrouble, Backend: "h2", Problem: ProblemSlow, Reason: "load"}, detach)
		}, ""},
		{"the obstacle has ended by itself", func(s *scene) {
			s.blockFailover()
			s.apply(detach, Command{Kind: KindTrouble, Backend: "h1", Problem: ProblemNotReplaced, Off: true})
		}, ""},
		{"another problem has ended, and a standby has returned", func(s *scene) {
			s.blockFailover()
			s.apply(detach)
			s.Events = append(s.Events, Event{Kind: EventTroubleOver, Backend: "h1", Problem: ProblemSlow}, Event{Kind: EventNodeUp, Backend: "h2"})
		}, "bob: detach h3"},
		{"the order concerned an earlier primary", func(s *scene) {
			s.blockFailover()
			s.apply(detach)
			s.Events = append(s.Events, Event{Kind: EventPrimary, Backend: "h1"})
		}, ""},
		{"the lost primary is detached", func(s *scene) { s.losePrimary(); s.apply(orderedBy("bob", Command{Kind: KindDetach, Backend: "h1"})) }, "bob: detach h1"},
		{"the loss was accepted for another standby", func(s *scene) {
			s.blockFailover()
			s.apply(orderedBy("anna", Command{Kind: KindAcceptLoss, Backend: "h3"}))
			s.Guarantee.Accepted = ""
		}, ""},
		{"failover was turned on before the failure", func(s *scene) {
			s.apply(Command{Kind: KindSetFailover, Off: true}, orderedBy("anna", Command{Kind: KindSetFailover}))
		}, ""},
		{"failover is turned on", func(s *scene) {
			s.apply(Command{Kind: KindSetFailover, Off: true})
			s.blockFailover()
			s.apply(orderedBy("anna", Command{Kind: KindSetFailover}))
		}, "anna: failover on"},
		{"a takeover", func(s *scene) { s.apply(takeover("h2", false, "h1", "h3")) }, "carl: takeover"},
		{"a takeover with a loss", func(s *scene) { s.apply(takeover("h2", true, "h1", "h3")) }, "carl: takeover --accept-loss"},
		{"an earlier takeover has kept the primary", func(s *scene) { s.apply(takeover("h1", false, "h3")) }, ""},
		{"members of 1.5.0 remain", func(s *scene) { s.Format = Release150; s.blockFailover(); s.apply(accept) }, ""},
	})
	checkScenes(t, nil, func(s *scene) string { return describeOrder(s.Changes[0].Order) }, []sceneRow[string]{
		{"adopt", func(s *scene) {
			s.apply(orderedBy("anna", Command{Kind: KindAdoptPrimary, Backend: "h2", Timeline: 1, SystemID: 9, Override: true}))
		}, "anna: adopt"},
		{"a takeover ends an outage", func(s *scene) {
			s.apply(takeover("h1", false, "h2", "h3"), Command{Kind: KindOutage, Silent: time.Minute}, Command{Kind: KindOutage, Off: true})
		}, "carl: takeover"},
		{"it preceded the outage", func(s *scene) {
			s.apply(takeover("h1", false, "h2", "h3"))
			s.now = s.now.Add(time.Hour)
			s.apply(Command{Kind: KindOutage, Silent: time.Minute}, Command{Kind: KindOutage, Off: true})
		}, ""},
		{"members of 1.5.0 would record no takeover", func(s *scene) {
			s.Format = Release150
			s.apply(takeover("h1", false, "h2", "h3"), Command{Kind: KindOutage, Silent: time.Minute}, Command{Kind: KindOutage, Off: true})
		}, ""},
	})
}

func TestOnlyAProvenFailoverIsProtected(t *testing.T) {
	checkScenes(t, func(s *scene) {
		s.guarded()
		s.beginFailover()
		s.apply(Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2"})
	}, func(s *scene) bool { return s.guaranteesCommitsTo("h2") }, []sceneRow[bool]{
		{"the failover promotes the standby", nil, true},
		{"another tool has promoted it", func(s *scene) { s.Operation = nil }, false},
		{"the old primary was removed", func(s *scene) { s.Backends = s.Backends[1:] }, false},
		{"a synchronous standby was removed", func(s *scene) { s.Backends = s.Backends[:2] }, false},
		{"commits did not wait", func(s *scene) { s.Sync.Method = SyncNone }, false},
		{"the event of an accepted loss was dropped", func(s *scene) { s.Guarantee.Accepted = "h2" }, false},
	})
}

func TestAccountKeepsWhatIsKnown(t *testing.T) {
	s := newScene(t)
	s.guarded()
	s.apply(Command{Kind: KindBegin, Operation: Switchover, Backend: "h1", Target: "h2"})
	s.advance(PhaseDrain, PhaseBarrier, PhaseStop)
	s.apply(Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2"})
	for situation, tt := range map[string]struct{ before, want Change }{
		"nothing was lost":        {Change{Lost: &Loss{}}, Change{Lost: &Loss{}}},
		"unlogged rows were lost": {Change{Lost: &Loss{}, Unlogged: true}, Change{Lost: &Loss{}, Unlogged: true}},
		"the loss is unknown":     {Change{Unknown: "why"}, Change{Unknown: "why", LastCommit: testStart.UTC()}},
	} {
		got := tt.before
		got.From, got.To, tt.want.From, tt.want.To = "h1", "h2", "h1", "h2"
		if got.addAccount(&s.State, Command{Promoted: &Promoted{LastCommit: testStart}}); !reflect.DeepEqual(got, tt.want) {
			t.Errorf("%s: got %+v, want %+v", situation, got, tt.want)
		}
	}
}

func TestWhatAFailoverMayLose(t *testing.T) {
	const nothing, bounded, unknown = "no acknowledged commit", "the commits after a time", "unknown"
	checkScenes(t, (*scene).guarded, func(s *scene) string {
		switch c := s.completeWith(Promoted{LastCommit: testStart}); {
		case c.Protected && c.LastCommit.IsZero():
			return nothing
		case !c.Protected && c.LastCommit.Equal(testStart):
			return bounded
		}
		return unknown
	}, []sceneRow[string]{
		{"the guarantee is in force", nil, nothing},
		{"replication is asynchronous", func(s *scene) { s.Guarantee, s.Sync = nil, Sync{} }, bounded},
		{"the operator manages the standbys", func(s *scene) { s.Guarantee = nil }, bounded},
		{"the guarantee is suspended", func(s *scene) { s.Guarantee.Suspended = testStart }, bounded},
		{"no standby has caught up with a new primary", func(s *scene) { s.Sync.Standbys = nil }, bounded},
		{"a setting weakens it", func(s *scene) {
			s.apply(Command{Kind: KindTrouble, Backend: "h1", Problem: ProblemDurability, Reason: "a role"})
		}, bounded},
		{"a loss is accepted", func(s *scene) { s.losePrimary(); s.apply(Command{Kind: KindAcceptLoss, Backend: "h2"}) }, bounded},
		{"that order is withdrawn too late", func(s *scene) {
			s.losePrimary()
			s.apply(Command{Kind: KindAcceptLoss, Backend: "h2"})
			s.Guarantee.Accepted = ""
		}, bounded},
		{"a synchronous standby is given up", func(s *scene) { s.apply(Command{Kind: KindDetach, Backend: "h3"}) }, bounded},
		{"the primary has lost WAL", func(s *scene) { s.apply(Command{Kind: KindRestored, Backend: "h1"}) }, bounded},
		{"members of 1.5.0 remain", func(s *scene) { s.Format = Release150 }, unknown},
	})
}

func TestPromotionEmptiesUnloggedTables(t *testing.T) {
	switchover := func(why *cause.Cause) func(*scene) {
		return func(s *scene) {
			s.apply(Command{Kind: KindBegin, Operation: Switchover, Backend: "h1", Target: "h2", Cause: why})
			s.advance(PhaseDrain, PhaseBarrier, PhaseStop)
		}
	}
	checkScenes(t, nil, func(s *scene) bool { return s.completeWith(Promoted{Unlogged: true}).EmptiedUnlogged() }, []sceneRow[bool]{
		{"a failover", nil, true},
		{"an automatic switchover", switchover(&cause.Cause{Code: cause.NoLargePackets}), true},
		{"an operator's switchover has found no rows", switchover(&cause.Cause{Code: cause.Ordered}), false},
	})
}
