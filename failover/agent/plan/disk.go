package plan

import "github.com/pgproxy/pgproxy/internal/cluster"

// DiskView is the agent's view of a DRBD disk.
type DiskView struct {
	Shared bool // true if the data directory is on a DRBD disk
	Usable bool // true if this host owns the disk and has mounted it
}

// nextWithoutDisk returns the step for a server whose DRBD disk is not usable on this host.
func nextWithoutDisk(v View) Step {
	switch v.Server.State {
	case cluster.ServerPrimary, cluster.ServerStandby, cluster.ServerStarting, cluster.ServerHung:
		if v.State.Passive(v.Backend) {
			return Step{Action: ActionKill, Why: v.State.WhyPassive()}
		}
	case cluster.ServerUnknown, cluster.ServerMissing, cluster.ServerStopped, cluster.ServerBusy:
	}
	return wait("the DRBD disk is not mounted")
}

// awaitsMove reports whether a server that crashes repeatedly is left stopped, so that the leader can move it
// to the other DRBD host.
func (v View) awaitsMove() bool {
	moves := v.CrashedAgain && v.State.Primary == v.Backend && v.State.MovesAfterCrashes(v.Now)
	return moves && v.Now.Sub(v.DownSince) < v.RestartWait
}
