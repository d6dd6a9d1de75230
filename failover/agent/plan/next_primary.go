package plan

import (
	"fmt"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// nextAsPrimary returns the step for the server that the cluster state names as the primary, or as the last
// primary while there is none. No failover or switchover is in progress.
func nextAsPrimary(v View, b *cluster.Backend) Step {
	if v.LostWAL || v.State.RestoredPrimary() != nil {
		return nextRestored(v)
	}
	switch v.Server.State {
	case cluster.ServerPrimary:
		if v.Files.needCleanUp() {
			return Step{Action: ActionCleanUp, Why: "the server is the primary"}
		}
		return wait("the server is the primary")
	case cluster.ServerStandby:
		switch {
		case v.Files.Fenced && !v.Now.Before(v.QuorumUntil):
			return wait("the server was fenced, and there is no majority yet")
		case v.Files.Fenced:
			return Step{Action: ActionRestartPrimary, Why: "the majority is back, and the server is still the cluster's primary"}
		}
		return refuse("the server should be the primary but is running as a standby")
	case cluster.ServerStopped:
		return nextStoppedPrimary(v, b)
	case cluster.ServerMissing:
		return refuse("the server should be the primary, but its data directory is missing")
	case cluster.ServerHung:
		return refuse("the server does not respond")
	case cluster.ServerUnknown, cluster.ServerStarting, cluster.ServerBusy:
	}
	if v.Server.Stopping {
		if v.Now.Sub(v.StoppingSince) >= v.RestartWait {
			return Step{Action: ActionEndSenders, Why: "the shutdown is waiting for a receiver that does not read the remaining WAL"}
		}
		return wait("the server is shutting down")
	}
	return wait("the server is starting")
}

// nextStoppedPrimary returns the step for a primary that is not running. After a crash, if failover is on and
// another server could be promoted, the agent gives the leader RestartWait to begin a failover.
func nextStoppedPrimary(v View, b *cluster.Backend) Step {
	start := Step{Action: ActionStartPrimary}
	switch {
	case v.Files.Marker || b.Rebuild:
		return refuse("the server should be the primary, but cannot be started without a rebuild")
	case v.controlUnreadable():
		return refuse("the server should be the primary, but its control file cannot be read")
	case v.Files.Fenced && v.Now.Before(v.QuorumUntil):
		start.Why = "the server was fenced, the majority is back, and the server is still the cluster's primary"
	case v.Stopped == StoppedBeforeAgent:
		start.Why = "the server is the cluster's primary"
	case v.staysStopped():
		return wait("an operator has shut the server down")
	case v.Stopped == StoppedByOperator:
		start.Why = "the server was shut down, but PostgreSQL was updated or no other server is running"
	case v.State.FailoverOff:
		start.Why = "the server has crashed, and failover is off"
	case v.awaitsMove():
		return wait("it has crashed twice within a minute; the other host takes over")
	case !v.replaceable():
		start.Why = "the server has crashed, and no standby can be promoted"
	case v.Now.Sub(v.DownSince) >= v.RestartWait:
		start.Why = fmt.Sprintf("the server has crashed, and no failover has begun within %v", v.RestartWait)
	default:
		return wait("the server has crashed; waiting for the leader to begin a failover")
	}
	return start
}

// untried returns the value of cluster.Local.Untried. It does not need the cluster state, which the member may not have yet.
func (v View) untried() bool {
	mayStart := v.Server.State == cluster.ServerUnknown || v.Server.State == cluster.ServerStopped && !v.controlUnreadable()
	if v.State != nil && v.State.Backend(v.Backend) != nil && v.isOtherCluster() {
		return false
	}
	return v.Stopped == StoppedBeforeAgent && mayStart && !v.Files.Marker && v.Tried[ActionStartPrimary].Count == 0
}

// replaceable reports whether the cluster state has another server that could be promoted.
func (v View) replaceable() bool {
	for i := range v.State.Backends {
		b := &v.State.Backends[i]
		promotable := b.InUseAsStandby() && !b.Rebuild && b.Preference.Promotable()
		if b.Name != v.Backend && promotable {
			return true
		}
	}
	return false
}
