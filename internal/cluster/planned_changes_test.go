package cluster

import "testing"

// TestPlannedChangesNeedRelease140 checks that a switchover records emptied unlogged tables, and a canceled restart has
// its own event, only when all members can read that.
func TestPlannedChangesNeedRelease140(t *testing.T) {
	for level, want := range map[int]bool{Release130: false, Release140: true} {
		s := newUpdatedCluster().State
		s.Format, s.Restart = level, &Restart{}
		apply := func(c Command) {
			t.Helper()
			c.Expect = s.Epoch
			var err error
			if s, err = Apply(s, c.For(&s)); err != nil {
				t.Fatal(err)
			}
		}
		apply(Command{Kind: KindRestart, Backend: "h2", Due: []string{"h2"}})
		if got := s.Restart.Node == "h2"; got != want {
			t.Errorf("at level %d, a restart records its only server: %t, want %t", level, got, want)
		}
		apply(Command{Kind: KindRestart, Off: true, Forced: true})
		if got := s.Events[len(s.Events)-1].Kind == EventRestartCanceled; got != want {
			t.Errorf("at level %d, the event of a canceled restart is used: %t, want %t", level, got, want)
		}
		begin := Command{Kind: KindBegin, Operation: Switchover, Backend: "h1", Target: "h2", Unlogged: true}
		begin.Unlogged = begin.Known(&s)
		apply(begin)
		for _, p := range []Phase{PhaseDrain, PhaseBarrier, PhaseStop, PhasePromote} {
			apply(Command{Kind: KindAdvance, Phase: p, Backend: "h2"})
		}
		apply(Command{Kind: KindAdoptPrimary, Backend: "h2", Timeline: 2, SystemID: 7})
		if got := s.LastChange().EmptiedUnlogged(); got != want {
			t.Errorf("at level %d, EmptiedUnlogged() = %t, want %t", level, got, want)
		}
	}
}
