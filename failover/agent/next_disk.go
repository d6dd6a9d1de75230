package agent

import "github.com/pgproxy/pgproxy/internal/cluster"

// DiskView is what an agent knows of a disk that another host has, too.
type DiskView struct {
	Shared bool // there is one
	Usable bool // this host holds it, and has it mounted
}

// withoutDisk: the server's disk is not to be used here.
func nextWithoutDisk(v View) Step {
	switch v.Server.State {
	case cluster.ServerPrimary, cluster.ServerStandby, cluster.ServerStarting, cluster.ServerHung:
		if v.State.Passive(v.Backend) {
			return Step{Action: ActionKill, Why: v.State.WhyPassive()}
		}
	case cluster.ServerUnknown, cluster.ServerMissing, cluster.ServerStopped, cluster.ServerBusy:
	}
	return wait("its disk is not mounted")
}

// awaitsMove reports whether a server that keeps crashing is left stopped, so that the leader moves it to the other host.
func (v View) awaitsMove() bool {
	return v.CrashedAgain && v.State.Primary == v.Backend && v.State.MovesAfterCrashes(v.Now) && v.Now.Sub(v.DownSince) < v.RestartWait
}
