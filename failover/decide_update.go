package failover

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/planned"
)

// restartUpdatedServers begins the next restart after a minor update, with a step of pgproxy restart. A failed attempt
// stays in State.Restart, and so prevents further ones.
func restartUpdatedServers(p *pass) {
	r := p.state.Restart
	reportDue := func(b *cluster.Backend) bool { return p.awaitsReport(b.Name) }
	if !p.mayIntervene() || p.state.RestartingStandby() || slices.ContainsFunc(p.activeBackends(), reportDue) {
		return
	}
	reports, why := p.presentReports(), &cause.Cause{Code: cause.Updated}
	switch next := (planned.View{Now: p.in.Now, State: &p.state, Reports: reports}).PlanUpdate().Next; next {
	case "":
		if r.AfterUpdate() && reports.UpdateTookEffect(&p.state) {
			p.propose(cluster.Command{Kind: cluster.KindRestart, Off: true})
		}
	case p.state.Primary:
		p.propose(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Switchover, Backend: next, Target: next, Cause: why})
		finishCheckpointPhase(p) // During an outage, that phase ends at once.
	default:
		p.propose(cluster.Command{Kind: cluster.KindRestartStandby, Backend: next, Cause: why})
	}
}
