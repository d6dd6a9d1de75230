package cluster

import (
	"fmt"
	"testing"
)

func TestAdoptionRefusals(t *testing.T) {
	r := newApplyRule(t, showPrimary)
	r.gives("a standby has been promoted", "h2", cmdAdopt("h2", 4))
	r.refuses("its timeline is unknown", "is missing", cmdAdopt("h2", 0))
	r.refuses("its system is unknown", "is missing", Command{Kind: KindAdoptPrimary, Backend: "h2", Timeline: 4})
	r.refuses("it is detached", "h2 is detached", cmdFor(KindDetach, "h2"), cmdAdopt("h2", 4))
	r.refuses("it is being rebuilt", "h2 is recovering", cmdFor(KindRecover, "h2"), cmdAdopt("h2", 4))
	r.refuses("it is on the primary's timeline", "whose primary was h1", cmdAdopt("h2", 3))
	r.gives("that primary has been removed", "h2", r.reconfigure(func(all []Spec) []Spec { return all[1:] }), cmdAdopt("h2", 3))
}

func TestAdoptionOfTheSamePrimary(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return s.Backend("h1").Since.IsZero() })
	history := r.from.History
	r.records("nothing is new", cmdAdopt("h1", 3, history...))
	r.records("it has a new timeline", cmdAdopt("h1", 4), EventPrimary)
	r.gives("the new timeline changes neither its status nor its role", true, cmdAdopt("h1", 4))
	r.after(cmdStatus("h1", StatusDown)).records("it was down", cmdAdopt("h1", 3), EventPrimary)
	r.after(Command{Kind: KindClearPrimary}).records("it is the former primary", cmdAdopt("h1", 3), EventPrimary)

	r = r.showing(func(s *State) any { return len(s.History) })
	r.gives("a new timeline has an unknown history", 0, cmdAdopt("h1", 4))
	r = r.with(func(s *State) { s.History = nil })
	r.records("the history is still unknown", cmdAdopt("h1", 3))
	r.records("an agent has read it", cmdAdopt("h1", 3, history...), EventTimelineKnown)
	r.gives("it is read after a restart", 2, cmdStatus("h1", StatusDown), cmdAdopt("h1", 3, history...))
}

// TestAdoptionDuringAnOperation calls checkAdoption directly, because adoptPrimary checks the timeline before it as well.
func TestAdoptionDuringAnOperation(t *testing.T) {
	r := newApplyRule(t, nil)
	choosing := r.after(cmdFailover(), cmdAdvance(PhaseDetach))
	promoting, promotingOld := choosing.after(cmdPromote("h2")), choosing.after(cmdPromote("h1"))
	restarting := r.after(cmdSwitchover("h2")).through(PhaseDrain, PhaseBarrier, PhaseStop, PhaseRestart)
	moving := r.onDisk().after(cmdFailover(), cmdAdvance(PhaseDetach), cmdFor(KindAcceptLoss, "h2"))
	for situation, tt := range map[string]struct {
		during applyRule
		c      Command
		want   bool
	}{
		"the candidate on a new timeline":            {promoting, cmdAdopt("h2", 4), true},
		"the candidate on the old timeline":          {promoting, cmdAdopt("h2", 3), false},
		"another standby on a new timeline":          {promoting, cmdAdopt("h3", 4), false},
		"the old primary next to a candidate":        {promoting, cmdAdopt("h1", 3), false},
		"the old primary as the candidate":           {promotingOld, cmdAdopt("h1", 3), true},
		"that candidate on an earlier timeline":      {promotingOld, cmdAdopt("h1", 2), false},
		"the old primary after a failed switchover":  {restarting, cmdAdopt("h1", 3), true},
		"that primary on a new timeline":             {restarting, cmdAdopt("h1", 4), false},
		"the target after a failed switchover":       {restarting, cmdAdopt("h2", 3), false},
		"the other DRBD host as the candidate":       {moving.after(cmdPromote("h2")), cmdAdopt("h2", 3), true},
		"the other DRBD host before it is the owner": {moving, cmdAdopt("h2", 3), false},
	} {
		e := edit{State: tt.during.from}
		if err := e.checkAdoption(e.Backend(tt.c.Backend), tt.c); (err == nil) != tt.want {
			t.Errorf("%s: checkAdoption = %v, want success %t", situation, err, tt.want)
		}
	}
}

func TestOnlyAnOperatorAcceptsTheLossOfATimeline(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return s.LossAccepted(3) }).after(Command{Kind: KindMaxLoss, MaxLoss: 1}, cmdFailover(), cmdAdvance(PhaseDetach))
	r.gives("an automatic failover", false, cmdPromote("h2"), cmdAdopt("h2", 4))
	r = r.after(cmdFor(KindAcceptLoss, "h2"), cmdPromote("h2"), cmdAdopt("h2", 4))
	r.gives("promote --accept-loss", true)
	r.showing(showToRebuild).gives("the new timeline shows which standbys have diverged, so none is marked", "[]")
}

func cmdRenew(backend string, systemID uint64) Command {
	return Command{Kind: KindAdoptPrimary, Renew: true, Backend: backend, SystemID: systemID, Timeline: 4}
}

func TestRenewRules(t *testing.T) {
	r := newApplyRule(t, showToRebuild)
	r.gives("the primary has new data", "[h2 h3]", cmdRenew("h1", 8))
	r.refuses("it has the cluster's data", "has the cluster's data already", cmdRenew("h1", 7))
	r.gives("it has a restored copy of that data", "[h2 h3]", cmdFor(KindRestored, "h1"), cmdRenew("h1", 7))
	r.refuses("another server has new data", "h1 is the primary", cmdRenew("h2", 8))
	r.gives("the primary is down by then", "[h1 h3]", cmdStatus("h1", StatusDown), cmdRenew("h2", 8))
	r.gives("there is no primary", "[h1 h3]", Command{Kind: KindClearPrimary}, cmdRenew("h2", 8))
	r.onDisk().gives("the other DRBD host has the new data too", "[h3]", cmdRenew("h1", 8))
	r.after(cmdFor(KindMarkRebuild, "h2")).records("a standby is marked already", cmdRenew("h1", 8), EventPrimaryGone, EventNodeToRebuild, EventPrimary)
}

func TestRenewKeepsStrictMode(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return s.StrictPending })
	strict := cmdChoose(SyncFirst, 1, "h2")
	strict.Chosen.Rule.Strict = true
	r.gives("the mode is strict", true, strict, cmdRenew("h1", 8))
	r.gives("the mode is on", false, cmdChoose(SyncFirst, 1, "h2"), cmdRenew("h1", 8))
	r.with(func(s *State) { s.StrictSuspended = testStart }).gives("strict mode is suspended", false, strict, cmdRenew("h1", 8))
	r.at(Release101).gives("release 1.0.1", false, strict, cmdRenew("h1", 8))
}

func TestAdoptionLosesSlotsIfWALMayBeMissing(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return len(s.Logical.Lost) })
	slot := Command{Kind: KindLogical, Logical: &Logical{Slots: []LogicalSlot{{Name: "a"}}}}
	restored := []Command{cmdFor(KindRestored, "h1"), cmdRenew("h1", 7)}
	r.gives("a standby was promoted by hand", 1, slot, cmdAdopt("h2", 4))
	r.gives("the primary was promoted again", 0, slot, cmdAdopt("h1", 4))
	r.gives("the data was replaced with that of another system", 0, slot, cmdRenew("h1", 8))
	r.after(slot).gives("it was replaced with an older copy", 1, restored...)
	r.after(restored...).gives("that copy is promoted again later", 0, slot, cmdAdopt("h1", 5))
}

func TestOverrideForgetsOnlyContradictions(t *testing.T) {
	r := newApplyRule(t, func(s *State) any {
		return fmt.Sprintf("%s on %d/%d, %d forks, %d terms", s.Primary, s.SystemID, s.Timeline, len(s.History), len(s.PrimaryTerms))
	})
	override := func(backend string, systemID uint64, timeline uint32) Command {
		return Command{Kind: KindAdoptPrimary, Override: true, Backend: backend, SystemID: systemID, Timeline: timeline}
	}
	r.records("the recorded primary", override("h1", 7, 3))
	r.gives("another server on the same timeline", "h2 on 7/3, 2 forks, 1 terms", override("h2", 7, 3))
	r.gives("a later timeline", "h1 on 7/4, 0 forks, 2 terms", override("h1", 7, 4))
	r.gives("an earlier timeline", "h1 on 7/2, 0 forks, 1 terms", override("h1", 7, 2))
	r.gives("another system", "h1 on 8/3, 0 forks, 1 terms", override("h1", 8, 3))
}
