package cluster

import (
	"fmt"
	"testing"
)

func TestChoiceOfStandbysIsChecked(t *testing.T) {
	r := newApplyRule(t, nil)
	r.refuses("there is no method", "method 0", cmdChoose(SyncNone, 1, "h2"))
	r.refuses("a standby is unknown", `cannot wait for "h9"`, cmdChoose(SyncFirst, 1, "h9"))
	r.refuses("a standby is listed twice", `cannot wait for "h2"`, cmdChoose(SyncAny, 2, "h2", "h2"))
}

func TestOnlyAnotherChoiceIsRecorded(t *testing.T) {
	r, none := newApplyRule(t, nil), Command{Kind: KindGuarantee}
	r.records("the operator still manages the standbys", none)
	r.refuses("a choice is confirmed before it is made", "no synchronous standby is chosen", Command{Kind: KindInForce})

	r = r.after(cmdChoose(SyncAny, 1, "h2", "h3"))
	more := cmdChoose(SyncAny, 1, "h2", "h3")
	more.Chosen.Num = 2
	r.records("the same choice", cmdChoose(SyncAny, 1, "h2", "h3"))
	r.records("another method", cmdChoose(SyncFirst, 1, "h2", "h3"), EventSynchronous)
	r.records("another number", more, EventSynchronous)
	r.records("other standbys", cmdChoose(SyncAny, 1, "h2"), EventSynchronous)
	r.records("the operator takes over", none, EventSynchronous)
}

func TestChoiceWidensTheRecordOfCommits(t *testing.T) {
	r, inForce := newApplyRule(t, func(s *State) any { return s.Sync }), Command{Kind: KindInForce}
	strict := cmdChoose(SyncFirst, 1, "h2", "h3")
	strict.Chosen.Rule.Strict = true
	r.gives("only the mode changes", "first 1 of [h2 h3]", cmdChoose(SyncFirst, 1, "h2", "h3"), inForce, strict)
	r.gives("no standby has the commits of a new primary yet", "first 1 of []",
		cmdChoose(SyncFirst, 1, "h2"), inForce, cmdAdopt("h2", 4), cmdChoose(SyncAny, 1, "h1", "h3"))
}

func TestListedIsTheTimeOfTheLastChange(t *testing.T) {
	r := newApplyRule(t, nil).after(cmdChoose(SyncFirst, 1, "h2"))
	before := r.from
	r = r.showing(func(s *State) any {
		var changed []string
		for i, b := range s.Backends {
			if !b.Listed.Equal(before.Backends[i].Listed) {
				changed = append(changed, b.Name)
			}
		}
		return changed
	})
	r.gives("a standby is added", "[h3]", cmdChoose(SyncFirst, 2, "h2", "h3"))
	r.gives("a standby is replaced", "[h2 h3]", cmdChoose(SyncFirst, 1, "h3"))
	r.gives("the method changes", "[h2]", cmdChoose(SyncAny, 1, "h2"))
}

func TestSuspensionOfTheGuarantee(t *testing.T) {
	inForce := Command{Kind: KindInForce}
	r := newApplyRule(t, func(s *State) any { return s.Guarantee.AtStake("h1") != "" })
	r.gives("the operator manages the standbys", false)
	r = r.after(cmdChoose(SyncFirst, 1, "h2"), inForce)
	r.gives("the choice is in effect", false)
	r.gives("another standby is chosen", false, cmdChoose(SyncFirst, 1, "h3"))
	r.gives("no standby is chosen", true, cmdChoose(SyncFirst, 0))
	r.gives("the synchronous standby is rebuilt", true, cmdFor(KindRecover, "h2"), cmdFor(KindRecovered, "h2"))
	r.gives("another standby is rebuilt", false, cmdFor(KindRecover, "h3"), cmdFor(KindRecovered, "h3"))
	r.with(func(s *State) { s.Guarantee = &Guarantee{Rule: s.Guarantee.Rule} }).
		gives("a primary without standbys is promoted again", true, cmdAdopt("h1", 4))

	r = r.after(cmdFor(KindRecover, "h2"), cmdFor(KindRecovered, "h2"))
	since := r.from.Guarantee.Suspended
	r = r.showing(func(s *State) any { return s.Guarantee.Suspended.Equal(since) })
	r.gives("it keeps its start when the last standby leaves", true, cmdChoose(SyncFirst, 0))
	r.gives("it keeps its start when the primary is promoted again", true, cmdAdopt("h1", 4))
	r.gives("it begins anew on another primary", false, cmdAdopt("h3", 4))
}

func TestNewPrimaryHasTheStandbysChosenForIt(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return s.Guarantee.Names() }).after(cmdChoose(SyncFirst, 1, "h2"), cmdFailover(), cmdAdvance(PhaseDetach))
	promote := cmdPromote("h2")
	r.gives("none was chosen", "[]", promote, cmdAdopt("h2", 4))
	promote.Chosen = cmdChoose(SyncFirst, 1, "h3").Chosen
	r.gives("one was chosen", "[h3]", promote, cmdAdopt("h2", 4))
}

func TestNotDown(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return s.NotDown([]string{"h2", "h3", "pg_receivewal"}) })
	r.gives("a client that is no backend counts", 3)
	r.gives("a standby is down", 2, cmdStatus("h2", StatusDown))
}

func TestAcceptLossNeedsARuleToOverride(t *testing.T) {
	const off = "failover.synchronous is off"
	r := newApplyRule(t, func(s *State) any { return s.hasAcceptedLossFor("h2") }).after(cmdStatus("h1", StatusDown))
	accept, waits := cmdFor(KindAcceptLoss, "h2"), cmdProblem("h1", ProblemNotReplaced)
	r.refuses("nothing keeps the failover from proceeding", off, accept)
	r.gives("replication is synchronous", true, cmdChoose(SyncFirst, 1, "h3"), accept)
	r.gives("the loss has a limit", true, Command{Kind: KindMaxLoss, MaxLoss: 1}, accept)
	r.onDisk().gives("the primary is on a DRBD disk", true, accept)
	r.with(func(s *State) { s.Backend("h2").Preference.Rank = -DefaultPriority }).gives("the standby has priority 0", true, accept)
	r.gives("the failover waits", true, waits, accept)
	r.at(Release101).refuses("it waits in release 1.0.1", off, waits, accept)
}

func TestAcceptLossNeedsAFailedPrimaryAndAStandby(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return s.Guarantee.Accepted }).after(cmdChoose(SyncFirst, 1, "h3"))
	accept, down := cmdFor(KindAcceptLoss, "h2"), cmdStatus("h1", StatusDown)
	r.refuses("the primary works", "has not failed", accept)
	r.gives("it is up, but should be replaced", "h2", cmdProblem("h1", ProblemNotReplaced), accept)
	r.gives("the failover has begun", "h2", cmdFailover(), accept)
	r.refuses("the standby needs a rebuild", "h2 cannot be promoted", down, cmdFor(KindMarkRebuild, "h2"), accept)
	r.refuses("it is detached", "h2 cannot be promoted", down, cmdFor(KindDetach, "h2"), accept)
}

func TestAcceptLossAfterAnUpgrade(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return fmt.Sprint(s.Successor, " ", showToRebuild(s)) })
	down, onlyUpgraded := cmdStatus("h1", StatusDown), Command{Kind: KindAcceptLoss, Backend: "h2", Override: true}
	limit := Command{Kind: KindMaxLoss, MaxLoss: 1}
	r.upgradeCommitted().gives("the standby runs with the new version", "h2 [h3]", down, onlyUpgraded)
	r.upgradeCommitted().refuses("it is not known to", "h2 cannot be promoted", limit, down, cmdFor(KindAcceptLoss, "h2"))
	r.refuses("it needs a rebuild for another reason", "h2 cannot be promoted", limit, down, cmdFor(KindMarkRebuild, "h2"), onlyUpgraded)
}

func TestAcceptedLossStaysPending(t *testing.T) {
	down := cmdStatus("h1", StatusDown)
	for _, tt := range []struct {
		r            applyRule
		named, other string
	}{
		{newApplyRule(t, nil).after(cmdChoose(SyncFirst, 1, "h3")), "h2", "h3"},
		{newApplyRule(t, nil).onDisk(), "h2", "h3"},
		{newApplyRule(t, nil).onDisk(), "h3", "h2"},
	} {
		r := tt.r.showing(func(s *State) any { return s.hasAcceptedLossFor(tt.named) }).after(down, cmdFor(KindAcceptLoss, tt.named))
		r.gives("the other standby is detached", true, cmdFor(KindDetach, tt.other))
		r.gives("it restarts", true, cmdStatus(tt.other, StatusDown), cmdStatus(tt.other, StatusUp))
		r.gives("the primary is quarantined", true, cmdStatus("h1", StatusQuarantined))
		r.gives("the primary returns", false, cmdStatus("h1", StatusUp))
		r.gives("the named standby is detached", false, cmdFor(KindDetach, tt.named))
		r.records("the command is repeated", cmdFor(KindAcceptLoss, tt.named))
	}
}
