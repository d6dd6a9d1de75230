package plan

import "github.com/pgproxy/pgproxy/internal/cluster"

// nextInRestore returns the step while pgproxy restore is under way (S15). It changes no data, because the operator may
// cancel the restore.
func nextInRestore(v View, b *cluster.Backend) Step {
	s := v.Server.State
	runs := s == cluster.ServerPrimary || s == cluster.ServerStandby || s == cluster.ServerStarting
	switch {
	case v.State.Restoring(v.Backend):
		return wait("pgproxy restore controls the server")
	case b.Status == cluster.StatusDetached:
		return nextDetached(v, b)
	case runs && !v.isOtherCluster():
		return Step{Action: ActionStopHard, Why: "a restore is under way"}
	}
	return wait("a restore is under way")
}
