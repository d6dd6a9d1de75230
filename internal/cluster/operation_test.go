package cluster

import (
	"slices"
	"testing"
)

// TestOrderOfPhases lists the phases that may follow each phase, as the comment on the constants describes them.
func TestOrderOfPhases(t *testing.T) {
	for _, c := range []struct {
		kind OperationKind
		from Phase
		want []Phase
	}{
		{Failover, PhaseBarrier, []Phase{PhaseDetach}},
		{Switchover, PhaseBarrier, []Phase{PhaseStop}},
		{OperationUnknown, PhaseBarrier, nil},
		{Switchover, PhaseStop, []Phase{PhaseDetach, PhasePromote, PhaseRestart}},
		{MajorUpgrade, PhaseStop, []Phase{PhaseDetach, PhaseRestart, PhaseConvert}},
		{MajorUpgrade, PhaseConvert, []Phase{PhasePromote, PhaseRestart}},
	} {
		var got []Phase
		for next := range Phase(len(phaseNames)) {
			if (&Operation{Kind: c.kind, Phase: c.from}).canAdvanceTo(next) {
				got = append(got, next)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s goes from %s to %v, want %v", c.kind.Indefinite(), c.from, got, c.want)
		}
	}
}

func TestPartsInAnOperation(t *testing.T) {
	checkScenes(t, nil, func(s *scene) (parts []string) {
		for _, name := range []string{"h1", "h2", "h3"} {
			if s.Operation.ShutsDown(name) {
				parts = append(parts, name+" shuts down")
			}
			if s.Operation.hasSuccessor(name) {
				parts = append(parts, name+" is chosen")
			}
			if s.Operation.Promotes(name) {
				parts = append(parts, name+" is promoted")
			}
		}
		if s.Operation.Is(Failover) {
			parts = append(parts, "failover")
		}
		return parts
	}, []sceneRow[[]string]{
		{"no operation", nil, nil},
		{"a switchover begins", (*scene).beginSwitchover, []string{"h1 shuts down", "h2 is chosen"}},
		{"a failover promotes h3", func(s *scene) {
			s.beginFailover()
			s.apply(Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h3"})
		}, []string{"h3 is chosen", "h3 is promoted", "failover"}},
	})
}

func TestSwitchoverPromotesOnlyItsTarget(t *testing.T) {
	checkSceneRefusals(t, func(s *scene) {
		s.beginSwitchover()
		s.advance(PhaseDrain, PhaseBarrier, PhaseStop)
		s.command = Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2"}
	}, []sceneRow[string]{
		{"the target", nil, ""},
		{"another standby", func(s *scene) { s.command.Backend = "h3" }, "not the target"},
		{"the primary that is restarted in place", func(s *scene) { s.Operation.Target, s.command.Backend = "h1", "h1" }, "not the target"},
	})
}
