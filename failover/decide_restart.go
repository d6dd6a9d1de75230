package failover

import (
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// standbyRestartWait is how long a standby that is being restarted may neither stream nor advance.
const standbyRestartWait = 10 * time.Minute

// finishStandbyRestart records the result of a standby's restart for pgproxy restart. The other steps of
// Decide then treat the standby as usual again, even if the operator's command has been interrupted.
func finishStandbyRestart(p *pass) {
	r := p.state.Restart
	if r == nil || r.Standby == "" {
		return
	}
	over, failed := p.standbyRestartResult(r)
	if !over {
		return
	}
	p.propose(cluster.Command{Kind: cluster.KindRestartStandby, Backend: r.Standby, Off: true, Reason: failed})
	// markBackendsDown has skipped the standby in this pass.
	b, l := p.state.Backend(r.Standby), p.views[r.Standby]
	waiting := b != nil && b.Status == cluster.StatusWaiting
	if waiting && l != nil && l.down {
		p.setStatusFor(b, cluster.StatusDown, l.whyDown())
	}
}

// restarting reports whether pgproxy restart is restarting a backend as a standby, or in place as the primary.
func (p *pass) restarting(backend string) bool {
	o := p.state.Operation
	inPlace := o != nil && o.InPlace() && o.Old == backend
	return p.state.Restarting(backend) || inPlace
}

// standbyRestartResult reports whether the restart of r.Standby has ended, and the reason if it has failed.
func (p *pass) standbyRestartResult(r *cluster.Restart) (over bool, failed string) {
	b := p.state.Backend(r.Standby)
	l := p.agentReport(b)
	switch {
	case b == nil || b.Status != cluster.StatusWaiting || !p.managed():
		return true, "the server was taken out of service"
	case p.state.Operation != nil || p.state.UpPrimary() == nil:
		return true, "the primary is down or is being replaced"
	case p.withoutProgress(b.Name, p.timeInStatus(b)) >= standbyRestartWait:
		return true, fmt.Sprintf("the server is not streaming after %v", standbyRestartWait)
	case l == nil:
		return p.in.agentGone(b.Agent), "the agent on its host does not report"
	case l.Restart.Request == r.Request && l.Restart.Failed != "":
		return true, l.Restart.Failed
	case l.Task != "":
		return false, ""
	case l.Server == cluster.ServerStopped || l.Server == cluster.ServerMissing:
		return true, "the server is not running; see its server log"
	}
	o, ready := p.readyObservation(b)
	restarted := l.Restart.Request == r.Request && l.Server == cluster.ServerStandby && ready
	if !restarted {
		return false, ""
	}
	// A delayed standby streams only after its delay, for which an outdated primary cannot wait.
	needNotStream := r.AfterUpdate() && l.Delayed
	return p.followsPrimary(b, o) || needNotStream, ""
}
