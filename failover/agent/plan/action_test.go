package plan

import "testing"

func TestEveryActionHasARow(t *testing.T) {
	named := map[string]Action{}
	for a := range Action(actionCount) {
		name := a.String()
		if name == "" {
			t.Errorf("action %d has no row in the table actions", a)
		} else if other, taken := named[name]; taken {
			t.Errorf("the actions %d and %d are both named %q", other, a, name)
		}
		named[name] = a
	}
	if got := Action(actionCount).String(); got != "unknown" {
		t.Errorf("the value after the last action is named %q, want unknown", got)
	}
}

func TestTraitsAreConsistent(t *testing.T) {
	for a := range Action(actionCount) {
		for fault, found := range map[string]bool{
			"confirms, but is reversible":                    (a.ConfirmsLate() || a.ConfirmsAfterStop()) && !a.Irreversible(),
			"confirms after a stop, but stops no server":     a.ConfirmsAfterStop() && !a.MayStopServer(),
			"is a stop for safety, but is not urgent":        a.has(safetyStop) && !a.has(urgent),
			"is a stop for safety, but can be canceled":      a.has(safetyStop) && a.has(interruptible|awaitsServer),
			"both is interruptible and waits for the server": a.has(interruptible) && a.has(awaitsServer),
		} {
			if found {
				t.Errorf("%q %s", a, fault)
			}
		}
	}
}

func TestYieldsTo(t *testing.T) {
	for _, tc := range []struct {
		running, next Action
		want          bool
	}{
		{ActionRebuild, ActionPromote, true},
		{ActionRebuild, ActionFollow, false},
		{ActionDetach, ActionDetach, false},
		{ActionPromote, ActionKill, false},
		{ActionStartPrimary, ActionFence, true},
		{ActionStartPrimary, ActionStopClean, false},
		{ActionStartPrimary, ActionRestartPrimary, false},
		{ActionStopClean, ActionRestartPrimary, true},
		{ActionStopClean, ActionStartStandby, false},
	} {
		if got := tc.running.YieldsTo(tc.next); got != tc.want {
			t.Errorf("%q.YieldsTo(%q) = %t, want %t", tc.running, tc.next, got, tc.want)
		}
	}
}
