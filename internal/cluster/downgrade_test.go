package cluster

import (
	"fmt"
	"testing"
)

func cmdDowngrade(backend string, oldData ...string) Command {
	return Command{Kind: KindDowngrade, Backend: backend, Due: oldData}
}

func TestDowngradeRefusals(t *testing.T) {
	const unfit = "is not an attached standby"
	r := newApplyRule(t, nil).upgradeCommitted().after(cmdStatus("h1", StatusDown))
	r.refuses("the primary has been removed", "no old version", r.reconfigure(func(all []Spec) []Spec { return all[1:] }), cmdDowngrade("h2", "h2"))
	r.refuses("the command names the primary", unfit, cmdDowngrade("h1", "h1"))
	r.refuses("the standby is detached", unfit, cmdFor(KindDetach, "h2"), cmdDowngrade("h2", "h2"))
	r.refuses("it lacks the old data", unfit, cmdDowngrade("h2", "h3"))
}

func TestDowngradeKeepsServersDetached(t *testing.T) {
	r := newApplyRule(t, func(s *State) any {
		return fmt.Sprint(s.Backends[0].Status, s.Backends[1].Status, s.Backends[2].Status)
	}).
		upgradeCommitted().after(cmdStatus("h1", StatusDown))
	r.gives("none is detached", "quarantine waiting waiting", cmdDowngrade("h2", "h2"))
	r.gives("the primary is detached", "detached waiting waiting", cmdFor(KindDetach, "h1"), cmdDowngrade("h2", "h2"))
	r.gives("a standby is detached", "quarantine waiting detached", cmdFor(KindDetach, "h3"), cmdDowngrade("h2", "h2"))
}

func TestForsaken(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return fmt.Sprint(s.Forsaken("h1"), s.Forsaken("h2")) })
	r.gives("there was no upgrade", "false false")
	r.upgradeCommitted().gives("after a downgrade", "true false", cmdStatus("h1", StatusDown), cmdDowngrade("h2", "h2"))
	r.after(beginUpgrade(nil)).through(PhaseDrain, PhaseBarrier, PhaseStop, PhaseConvert).
		gives("after a rollback, which loses no commit", "false false", cmdPromote("h2"))
}
