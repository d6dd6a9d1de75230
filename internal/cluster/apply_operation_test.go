package cluster

import (
	"fmt"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

func TestBeginWithOverride(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return fmt.Sprintf("prepared %t, successor %q", s.Operation.Prepared, s.Successor) })
	begin := func(kind OperationKind, target string, override bool) Command {
		return Command{Kind: KindBegin, Operation: kind, Backend: "h1", Target: target, Override: override}
	}
	r.gives("a failover", `prepared false, successor ""`, begin(Failover, "h2", false))
	r.gives("a failover that accepts a loss", `prepared false, successor "h2"`, begin(Failover, "h2", true))
	r.refuses("it names an unknown standby", `no backend "h9"`, begin(Failover, "h9", true))
	r.gives("a switchover", `prepared false, successor ""`, begin(Switchover, "h2", false))
	r.gives("a prepared switchover", `prepared true, successor ""`, begin(Switchover, "h2", true))
}

func TestSwitchoverTarget(t *testing.T) {
	const want = "must be a standby that is up"
	r := newApplyRule(t, nil)
	r.refuses("the target is down", want, cmdStatus("h2", StatusDown), cmdSwitchover("h2"))
	r.refuses("it is down during a rolling restart", want, Command{Kind: KindRestart}, cmdStatus("h2", StatusDown), cmdSwitchover("h2"))
	r.refuses("its role is unknown", want, Command{Kind: KindSetRole, Backend: "h2"}, cmdSwitchover("h2"))
	r.with(func(s *State) { s.Backend("h2").Rebuild = true }).refuses("it needs a rebuild", want, cmdSwitchover("h2"))
	r.refuses("it is the primary, and no restart is due", "h1 is the primary", cmdSwitchover("h1"))
}

func TestSwitchoverContinuesAsFailover(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return s.Operation.Kind })
	stopping := r.after(cmdSwitchover("h2")).through(PhaseDrain, PhaseBarrier, PhaseStop)
	stopping.gives("the old primary has stopped", Switchover, cmdPromote("h2"))
	stopping.refuses("another standby is chosen", "h3 is not the target h2", cmdPromote("h3"))
	stopping.gives("it cannot stop", Failover, cmdAdvance(PhaseDetach), cmdPromote("h3"))
	stopping.at(Release100).refuses("release 1.0.0", "cannot advance", cmdAdvance(PhaseDetach))
	r.at(Release100).gives("a failover of release 1.0.0", Failover, cmdFailover(), cmdAdvance(PhaseDetach))
	stopping.refuses("a promotion has been ordered", "cannot advance", cmdPromote("h2"), cmdAdvance(PhaseDetach))

	r = r.showing(func(s *State) any { return s.Operation.Forced }).after(cmdSwitchover("h2"))
	r.gives("the primary can write its files", false, cmdAdvance(PhaseDrain), cmdAdvance(PhaseBarrier))
	r.gives("it could not in an earlier phase", true, Command{Kind: KindAdvance, Phase: PhaseDrain, Forced: true}, cmdAdvance(PhaseBarrier))
}

func TestAdvanceRollsBackAnUpgrade(t *testing.T) {
	r := newApplyRule(t, func(s *State) any {
		return fmt.Sprintf("failed %q, set aside %q", s.Upgrade.Failed, s.Upgrade.SetAside)
	}).
		after(beginUpgrade(nil)).through(PhaseDrain, PhaseBarrier, PhaseStop)
	to := func(phase Phase) Command {
		return Command{Kind: KindAdvance, Phase: phase, Backend: "h2", Reason: "why"}
	}
	r.gives("the conversion begins", `failed "", set aside ""`, to(PhaseConvert))
	r.gives("the primary cannot stop", `failed "why", set aside ""`, to(PhaseDetach))
	r.gives("a standby is promoted before the conversion", `failed "why", set aside ""`, to(PhaseDetach), to(PhasePromote))
	r.gives("the old data is intact", `failed "why", set aside ""`, to(PhaseConvert), to(PhaseRestart))
	r.gives("the conversion has changed it", `failed "why", set aside "h1"`, to(PhaseConvert), to(PhasePromote))
}

func TestAdvanceCountsThePrimaryAsRestarted(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return s.Restart.Due }).after(Command{Kind: KindRestart, Due: []string{"h1"}})
	inPlace := r.after(cmdSwitchover("h1")).through(PhaseDrain, PhaseBarrier, PhaseStop)
	inPlace.gives("it has not stopped yet", "[h1]")
	inPlace.gives("it is restarted in place", "[]", cmdAdvance(PhaseRestart))
	inPlace.gives("its shutdown has failed with a text", "[h1]", Command{Kind: KindAdvance, Phase: PhaseRestart, Reason: "timeout"})
	inPlace.gives("it has failed with a cause", "[h1]", Command{Kind: KindAdvance, Phase: PhaseRestart, Cause: &cause.Cause{Code: cause.CannotWrite}})

	switching := r.after(cmdSwitchover("h2")).through(PhaseDrain, PhaseBarrier, PhaseStop)
	switching.gives("a standby replaces it", "[]", cmdPromote("h2"))
	switching.gives("that switchover is given up", "[h1]", cmdAdvance(PhaseRestart))
}

func TestCandidatesRecord(t *testing.T) {
	for situation, tt := range map[string]struct {
		level int
		b     Backend
		want  bool
	}{
		"a standby":                      {Format, Backend{Status: StatusUp}, false},
		"it needs a rebuild":             {Format, Backend{Status: StatusDown, Rebuild: true}, true},
		"it is detached":                 {Format, Backend{Status: StatusDetached}, true},
		"a rebuild has kept its data":    {Release020, Backend{Status: StatusRecovering}, false},
		"release 0.1.0 has removed that": {Release010, Backend{Status: StatusRecovering}, true},
		"a standby of release 0.1.0":     {Release010, Backend{Status: StatusUp}, false},
	} {
		s := State{Format: tt.level}
		if got := s.barsPromotion(&tt.b); got != tt.want {
			t.Errorf("%s: barsPromotion = %t, want %t", situation, got, tt.want)
		}
	}
}

func TestOnlyTheCandidateIsAbandoned(t *testing.T) {
	const want = "h3 is not being promoted"
	r, abandon := newApplyRule(t, nil), cmdFor(KindAbandon, "h3")
	r.refuses("there is no operation", want, abandon)
	r.refuses("no standby is chosen", want, cmdFailover(), cmdAdvance(PhaseDetach), abandon)
	r.refuses("another standby is chosen", want, cmdFailover(), cmdAdvance(PhaseDetach), cmdPromote("h2"), abandon)
}

func TestPauseWithAnExpectedEnd(t *testing.T) {
	r := newApplyRule(t, func(s *State) any {
		if s.Paused == nil {
			return "resumed"
		}
		return s.Paused.Until.Sub(testStart)
	})
	until := func(d time.Duration) Command { return Command{Kind: KindPause, Until: testStart.Add(d)} }
	r = r.after(until(time.Hour))
	r.gives("the pause is extended", 2*time.Hour, until(2*time.Hour))
	r.gives("it is repeated without a time", time.Hour, Command{Kind: KindPause})
	r.gives("a resume ignores the time", "resumed", Command{Kind: KindPause, Off: true, Until: testStart})
}

func TestOnlyLeavingTheLegacyFormatConvertsProblems(t *testing.T) {
	r, raise := newApplyRule(t, func(s *State) any { return len(s.Problems) }), Command{Kind: KindFormat, Format: Format}
	r.at(Release020).gives("the event of a faulty file becomes a problem", 1, Command{Kind: KindFault, Member: "h1", Reason: "no colon"}, raise)
	r.at(Release100).gives("a later level keeps all problems of a server", 2, cmdProblem("h2", ProblemSlow), cmdProblem("h2", ProblemNotStreaming), raise)
}
