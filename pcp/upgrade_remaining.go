package pcp

import (
	"context"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// sayRemaining streams the work that a committed upgrade leaves to the operator. It returns false while the new primary
// still analyzes its tables, which may add to that work.
func (run *upgradeRun) sayRemaining(ctx context.Context, state *cluster.State, plan UpgradePlan) (done bool, err error) {
	var analysis cluster.Rehearsal
	if state.Primary == plan.Primary {
		analysis = run.ask(ctx, state.Backend(plan.Primary).Agent, cluster.UpgradeRequest{Version: plan.To, After: true})
	}
	if analysis.Step != "" {
		return false, run.say(plan.Primary, analysis.Step)
	}
	var lines []string
	if analysis.Failed != "" || state.Primary != plan.Primary {
		lines = []string{"warning: the result of the analysis is unknown; run ANALYZE in each database"}
	}
	for _, text := range analysis.Remaining {
		lines = append(lines, "warning: "+text)
	}
	for _, text := range plan.Remaining {
		lines = append(lines, "to do: "+text)
	}
	for _, line := range lines {
		if err := run.say(plan.Primary, line); err != nil {
			return false, err
		}
	}
	return true, nil
}
