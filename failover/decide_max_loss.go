package failover

import (
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// recordMaxLoss copies the leader's failover.max_loss into the State. It runs before any decision on a failover.
func recordMaxLoss(p *pass) {
	c := cluster.Command{Kind: cluster.KindMaxLoss}
	if p.managed() {
		c.MaxLoss = p.in.MaxLoss
	}
	if c.MaxLoss != p.state.MaxLoss {
		p.propose(c)
	}
}

// beyondMaxLoss returns the reason why failover.max_loss forbids the promotion of a standby whose WAL ends at end, or
// nil (S5).
func (p *pass) beyondMaxLoss(standby string, end cluster.LSN) *cause.Cause {
	if standby == p.acceptedStandby() {
		return nil
	}
	return p.state.BeyondMaxLoss(standby, end)
}

// allBeyondMaxLoss is beyondMaxLoss for the time before a failover, when the standbys have not determined the end of their
// WAL. best could fetch the WAL of any other candidate.
func (p *pass) allBeyondMaxLoss(best candidate, candidates []candidate) *cause.Cause {
	end := best.end
	for _, c := range candidates {
		if p.state.Continues(c.timeline, c.end, c.history) {
			end = max(end, p.state.MostWAL(c.name, p.agentReport(p.state.Backend(c.name))))
		}
	}
	return p.beyondMaxLoss(best.name, end)
}

// quarantineKeptCommits quarantines each server whose agent keeps commits that the cluster lacks (S6). The problem
// outlasts the agent's reports. It ends with the next status, or when a higher limit makes the commits expendable.
func quarantineKeptCommits(p *pass) {
	if !p.mayIntervene() || p.state.Primary == "" {
		return
	}
	for _, b := range p.activeBackends() {
		l, problem := p.agentReport(b), cluster.Problem{Kind: cluster.ProblemCommitsKept, Backend: b.Name}
		switch {
		case l == nil || b.Name == p.state.Primary:
		case l.Keeps != "":
			problem.Detail = l.Keeps
			p.setStatusFor(b, cluster.StatusQuarantined, &cause.Cause{Code: cause.KeepsCommits})
			p.proposeProblem(problem, false)
		case l.Expendable && p.state.KeepsCommits(b.Name):
			p.proposeProblem(problem, true)
		}
	}
}

// mayHaveKeptCommits reports whether the automatic rebuild of b has to wait for its agent's examination, or for an operator.
func (p *pass) mayHaveKeptCommits(b *cluster.Backend, l *cluster.Local) bool {
	return b.Diverged && p.state.MaxLoss > 0 && !l.Expendable
}
