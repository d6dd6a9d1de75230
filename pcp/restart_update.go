package pcp

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/planned"
)

// outdatedServers returns the names of the servers that run a replaced program. automatic is true if the leader is
// restarting them by itself.
func (run *restartRun) outdatedServers(ctx context.Context, state *cluster.State) (names []string, automatic bool) {
	var reports cluster.Reports
	reports, _ = run.s.deps.reports(ctx) // Without a leader, checkServers fails.
	for _, l := range reports.Outdated(state) {
		names = append(names, l.Backend)
	}
	return names, len(names) > 0 && planned.View{Now: time.Now(), State: state, Reports: reports}.PlanUpdate().Obstacle == ""
}

// awaitAutomaticRestarts waits while the leader restarts updated servers, because each restart would outdate the plan.
func (run *restartRun) awaitAutomaticRestarts(ctx context.Context) error {
	return run.await(ctx, settleWait, func(state *cluster.State) string {
		if _, automatic := run.outdatedServers(ctx, state); automatic {
			return "pgproxy is restarting the updated servers"
		}
		return ""
	})
}
