package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestPriorityZeroNeedsOperator(t *testing.T) {
	excluded := opHealthy.server("h1", "stopped").priorityZero("h2").server("h2", "standby detached").server("h3", "stopped")
	demoted := excluded.priorityZero("h1").server("h1", "standby detached").server("h2", "stopped")
	checkOpStep(t, finishDetachPhase, []opCase{
		{"the only standby has failover_priority 0", excluded.failover(), "failover: h2 has failover_priority 0..."},
		{"an operator has named it", excluded.operator("promote h2 recovering", "advance detach"), opPromotesH2},
		{"an operator has taken over on its host", excluded.takenOver().failover(), opPromotesH2},
		{"it is the old primary", demoted.failover(), "advance h1 to promote..."},
	})
}

func TestPriorityFetchesMissingWAL(t *testing.T) {
	const fetches = "catch up..."
	equal := opHealthy.server("h1", "stopped").priorityZero("h3").server("h2", "standby detached").server("h3", "standby detached")
	ahead := equal.server("h3", "standby detached end=200")
	earlier := equal.server("h2", "standby detached tl=1").state(func(s *cluster.State) { s.Timeline, s.History = 2, []cluster.Fork{{Timeline: 1, End: 100}} })
	checkOpStep(t, finishDetachPhase, []opCase{
		{"the excluded standby has as much WAL", equal.failover(), opPromotesH2},
		{"it has more", ahead.failover(), fetches},
		{"it is on a later timeline", earlier.failover(), fetches},
		{"that WAL has no synchronous commit", ahead.operator("sync first 2 2 h2 h3").failover(), fetches},
		{"the failover has waited for such WAL", ahead.operator("sync first 2 2 h2 h3").failover().after(optionalCatchUpWait), opPromotesH2},
		{"it has waited for asynchronous commits", ahead.failover().after(optionalCatchUpWait), fetches},
	})
}

func TestPriorityAwaitsCatchUp(t *testing.T) {
	fetching := func(c cluster.CatchUp) opScene {
		c.Backend, c.Source, c.Timeline, c.End = "h2", "h3", 1, 200
		return opHealthy.failover().apply(cluster.Command{Kind: cluster.KindCatchUp, CatchUp: &c})
	}
	needed, limited, optional := fetching(cluster.CatchUp{}), fetching(cluster.CatchUp{Limited: true}), fetching(cluster.CatchUp{Optional: true})
	checkOpCurrent(t, func(p *pass, o *cluster.Operation) string {
		if p.awaitedCatchUp(o) != nil {
			return "awaited"
		} else if p.state.Operation.CatchUp == nil {
			return "ended"
		}
		return "complete"
	}, []opCase{
		{"the standby fetches WAL", needed.after(time.Hour), "awaited"},
		{"the standby has all WAL and has detached", needed.server("h2", "standby detached end=200"), "complete"},
		{"it has not detached", needed.server("h2", "standby end=200"), "awaited"},
		{"it has detached with less WAL", needed.server("h2", "standby detached"), "awaited"},
		{"the standby has all WAL, but is frozen", needed.server("h2", "standby detached end=200 frozen=20"), "ended"},
		{"its agent has yet to report to a new leader", needed.elected("h2"), "awaited"},
		{"the source is down", needed.server("h3", "stopped"), "ended"},
		{"the source is detached", needed.operator("detach h3"), "ended"},
		{"the source needs a rebuild", needed.markedForRebuild("h3"), "ended"},
		{"an operator has accepted the loss", needed.lossAccepted("h2"), "ended"},
		{"a limited fetch has time left", limited, "awaited"},
		{"it has expired", limited.after(matchWait), "ended"},
		{"this leader has not seen it begin", limited.then(func(c *opCluster) { c.known.Fetching = time.Time{} }), "awaited"},
		{"a necessary fetch follows an expired one", needed.then(func(c *opCluster) { c.known.Fetching = c.now }), "awaited"},
		{"an optional fetch has time left", optional, "awaited"},
		{"it has had its time", optional.after(optionalCatchUpWait), "ended"},
	})
}

func TestPriorityIsNamedBeforeDefect(t *testing.T) {
	checkOpRule(t, func(p *pass) string { return p.describeCatchUp(&cluster.CatchUp{Backend: "h2", Source: "h3"}).Or("") }, []opCase{
		{"the excluded source has a defect too", opHealthy.server("h3", "standby defect"), "h2 is fetching WAL from h3, which has failover_priority 0"},
	})
}

func TestPriorityMovesRoleToSettledStandby(t *testing.T) {
	settled := func(moved time.Duration) func(*pass, *cluster.Backend) bool {
		return func(p *pass, b *cluster.Backend) bool { return p.settled(b, p.in.Now.Add(-moved)) }
	}
	checkOpServer(t, "h2", settled(time.Second), []opCase{{"the role has just moved", opHealthy, "false"}})
	checkOpServer(t, "h2", settled(time.Hour), []opCase{
		{"the standby has worked for an hour", opHealthy, "true"},
		{"its probes fail", opHealthy.unready("h2"), "false"},
		{"it is far behind", opHealthy.probed("h2", "standby lag=1000000000"), "false"},
		{"it is out of service", opHealthy.status("h2", cluster.StatusWaiting).after(time.Hour), "false"},
		{"it has just come up", opHealthy.status("h2", cluster.StatusWaiting).status("h2", cluster.StatusUp), "false"},
		{"a switchover is under way", opHealthy.operator("promote h3"), "false"},
	})
}
