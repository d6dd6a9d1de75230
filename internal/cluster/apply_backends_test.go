package cluster

import (
	"fmt"
	"slices"
	"testing"
)

func TestConfigureKeepsOperatorsStatus(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return s.Backend("h2").Status })
	move := r.reconfigure(func(all []Spec) []Spec {
		all[1].Address = "elsewhere:5432"
		return all
	})
	r.gives("a standby gets a new address", StatusWaiting, move)
	r.gives("it is detached", StatusDetached, cmdFor(KindDetach, "h2"), move)
	r.gives("it is being rebuilt", StatusRecovering, cmdFor(KindRecover, "h2"), move)
}

func TestConfigureEvents(t *testing.T) {
	r := newApplyRule(t, nil)
	r.records("nothing differs", r.reconfigure(slices.Clone))
	r.records("the order differs", r.reconfigure(func(all []Spec) []Spec { return []Spec{all[2], all[1], all[0]} }), EventNodesReordered)
	r.records("a backend is removed", r.reconfigure(func(all []Spec) []Spec { return all[:2] }), EventNodeRemoved)
	r.refuses("a virtual IP is empty", "empty or not unique", Command{Kind: KindConfigure, Addresses: []string{""}})
	r.refuses("a virtual IP is repeated", "empty or not unique", Command{Kind: KindConfigure, Addresses: []string{"10.0.0.9/24", "10.0.0.9/24"}})
}

func TestSetStatusRules(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return s.Backend("h2").Status })
	r.refuses("the server is detached", "h2 is detached", cmdFor(KindDetach, "h2"), cmdStatus("h2", StatusUp))
	r.refuses("it is being rebuilt", "h2 is recovering", cmdFor(KindRecover, "h2"), cmdStatus("h2", StatusUp))
	r.gives("a server that needs a rebuild stops", StatusDown, cmdFor(KindMarkRebuild, "h2"), cmdStatus("h2", StatusDown))

	r.records("the server fails", cmdStatus("h1", StatusDown), EventNodeDown)
	r.records("it is stopped as planned", Command{Kind: KindSetStatus, Backend: "h1", Status: StatusDown, Switchover: true}, EventNodeStopped)
	r.records("only a server that is down counts as stopped",
		Command{Kind: KindSetStatus, Backend: "h1", Status: StatusQuarantined, Switchover: true}, EventNodeQuarantined)
	r.showing(func(s *State) any { return s.Events[len(s.Events)-1].Detail }).
		gives("the event of a switchover stores no detail", "", cmdSwitchover("h2"), Command{Kind: KindSetStatus, Backend: "h1", Status: StatusDown, Switchover: true})
}

func TestWeakenedDescribesTheLastTimeUp(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return s.Backend("h1").Weakened })
	problem, down := cmdProblem("h1", ProblemDurability), cmdStatus("h1", StatusDown)
	r.gives("the primary fails with the problem", true, problem, down)
	r.gives("the problem is recorded only afterward", false, down, problem, cmdStatus("h1", StatusQuarantined))
	r.at(Release120).gives("release 1.2.0", false, problem, down)
}

func TestMemberProblemEnds(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return len(s.Problems) }).after(Command{Kind: KindFault, Member: "h1", Reason: "no colon"})
	r.gives("the command has no reason", 0, Command{Kind: KindFault, Member: "h1"})
	r.gives("it ends the problem with a reason", 0, Command{Kind: KindFault, Member: "h1", Reason: "no colon", Off: true})
}

func TestDivergedLastsUntilTheRebuildBegins(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return fmt.Sprint(s.Backend("h2").Diverged, s.Backend("h2").DivergedAfter) }).
		after(Command{Kind: KindMarks, Marks: &Marks{Flushed: map[string]LSN{"h2": 0x50}}}, cmdFor(KindMarkRebuild, "h2"))
	r.gives("the server stops", "true 0/50", cmdStatus("h2", StatusDown))
	r.gives("the mark is withdrawn", "false 0/0", Command{Kind: KindMarkRebuild, Backend: "h2", Off: true})
	r.gives("the rebuild begins", "false 0/0", cmdFor(KindRecover, "h2"))
}

func TestMarkRebuildRules(t *testing.T) {
	r := newApplyRule(t, showToRebuild)
	promoting := r.after(cmdFailover(), cmdAdvance(PhaseDetach), cmdPromote("h2"))
	promoting.refuses("the candidate", "h2 is being promoted", cmdFor(KindMarkRebuild, "h2"))
	promoting.gives("another standby", "[h3]", cmdFor(KindMarkRebuild, "h3"))

	cancel := Command{Kind: KindMarkRebuild, Backend: "h2", Off: true}
	r.records("there is nothing to cancel", cancel)
	r.after(cmdFor(KindMarkRebuild, "h2")).records("the server is marked", cancel, EventRebuildCanceled)
	r.after(cmdFor(KindRecover, "h2")).records("it is being rebuilt without a mark", cancel, EventRebuildCanceled)
}

func TestDetachRules(t *testing.T) {
	r := newApplyRule(t, showPrimary)
	down, detach := cmdStatus("h1", StatusDown), cmdFor(KindDetach, "h1")
	r.gives("the primary is down", "", down, detach)
	r.gives("a standby is down", "h1", cmdStatus("h2", StatusDown), cmdFor(KindDetach, "h2"))
	r.refuses("the primary is up", "h1 is the primary", detach)
	r.refuses("a switchover has begun", "h1 is the primary", cmdSwitchover("h2"), down, detach)
	r.at(Release020).refuses("release 0.2.0", "h1 is the primary", down, detach)

	detach = cmdFor(KindDetach, "h2")
	r.at(Release010).records("release 0.1.0 detaches a standby", detach, EventNodeDetached)
	r.at(Release010).refuses("release 0.1.0 cancels no rebuild", "h2 is recovering", cmdFor(KindRecover, "h2"), detach)
	r.after(detach).records("the command is repeated", detach)
	r.after(detach).records("it is repeated with a time", Command{Kind: KindDetach, Backend: "h2", Until: testStart}, EventNodeDetached)
}

func TestRecoverRules(t *testing.T) {
	rebuild := cmdFor(KindRecover, "h2")
	inPlace, fromPrimary := Command{Kind: KindRecover, Backend: "h2", InPlace: true}, Command{Kind: KindRecover, Backend: "h2", FromPrimary: true}
	failed := Command{Kind: KindRecoverFailed, Backend: "h2", Reason: "no space"}

	r := newApplyRule(t, showToRebuild)
	r.gives("a standby keeps its old data", "[]", rebuild)
	r.gives("it still does at the second attempt", "[]", rebuild, failed, rebuild)
	r.gives("it is rebuilt in place", "[h2]", inPlace)
	r.gives("it has diverged", "[h2]", cmdFor(KindMarkRebuild, "h2"), rebuild)
	r.gives("it is not known as a standby", "[h2]", Command{Kind: KindSetRole, Backend: "h2"}, rebuild)
	r.at(Release010).gives("release 0.1.0 removes the data first", "[h2]", rebuild)

	r = r.after(rebuild)
	first := r.from.Backend("h2").Recovery.ID
	r = r.showing(func(s *State) any { return s.Backend("h2").Recovery.ID == first })
	r.refuses("the request is repeated", "h2 is being recovered", rebuild)
	r.gives("a failed rebuild gets a new ID", false, failed, rebuild)
	r.gives("so does one that changes to in place", false, inPlace)
	r.gives("one that changes to the primary keeps its ID", true, fromPrimary)
	r.refuses("that change is repeated", "h2 is being recovered", fromPrimary, fromPrimary)
}

func TestDamageKeepsTheFirstError(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return s.Backend("h2").Damage.Error })
	first := Command{Kind: KindDamaged, Backend: "h2", Reason: "first"}
	r.gives("a second error follows", "first", first, Command{Kind: KindDamaged, Backend: "h2", Reason: "second"})
	r.gives("the error is repeated", "first", first, first)
	r.gives("an unrecorded error is withdrawn", "", Command{Kind: KindDamaged, Backend: "h2", Reason: "first", Off: true})
	r.gives("the server is being rebuilt", "", cmdFor(KindRecover, "h2"), first)

	r = r.showing(func(s *State) any { return len(s.damaged()) })
	r.gives("a damaged server is a problem", 1, first)
	r.gives("the rebuild ends the problem", 0, first, cmdFor(KindRecover, "h2"))
}
