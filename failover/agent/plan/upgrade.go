package plan

import (
	"cmp"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// UpgradeFiles is what the agent has recorded on disk about a major upgrade. The agent writes each stage before it
// acts on it.
type UpgradeFiles struct {
	Known bool `json:"-"` // false if the last inspection could not read the records
	// Prepared is the major version for which the host is prepared. It is 0 once the host has switched to it.
	Prepared int `json:"-"`
	// Switched is that version from then on, and Kept is the old one if a standby can still start on its data.
	Switched  int    `json:"-"`
	Kept      int    `json:"-"`
	Operation uint64 `json:"operation,omitempty"` // the last upgrade whose conversion has begun on this host
	// Linked is true once the new version may have written to the files that it shares with the old one. The old data
	// directory must never start again (S14).
	Linked bool `json:"linked,omitempty"`
	// Result has the converted data's identity after a success, and the reason after a failure.
	Result cluster.Conversion `json:"result,omitzero"`
	// Undone is true once the old data directory can start again, or has been set aside (Result.SetAside).
	Undone bool `json:"undone,omitempty"`
}

// Converted reports whether the new version's data directory is complete.
func (f UpgradeFiles) Converted() bool { return f.Result.SystemID != 0 && !f.Undone }

// ended reports whether the conversion is complete or undone.
func (f UpgradeFiles) ended() bool { return f.Converted() || f.Undone }

// setAsideIn reports whether the agent has set the old data directory aside in the given upgrade.
func (f UpgradeFiles) setAsideIn(u *cluster.Upgrade) bool {
	return f.Operation == u.ID && f.Undone && f.Result.SetAside
}

// nextInUpgrade returns the step for a host that has to convert its data, undo that, or switch to the cluster's
// version. It returns false if none of these applies. b may be nil.
func nextInUpgrade(v View, b *cluster.Backend) (Step, bool) {
	f, u, o := v.Files.Upgrade, v.State.Upgrade, v.State.Operation
	if b == nil {
		return Step{}, false
	}
	converts := o != nil && o.Phase == cluster.PhaseConvert && o.Old == v.Backend
	givenUp := u != nil && u.SetAside == v.Backend && b.Rebuild
	switch {
	case !f.Known:
		mayUpgrade := u != nil && u.Committed && b.Rebuild
		mayDowngrade := u != nil && u.Downgraded && o != nil
		maySwitchVersion := mayUpgrade || mayDowngrade
		if converts || givenUp || maySwitchVersion {
			return wait("the records of the upgrade have not been read"), true
		}
	case u != nil && u.Downgraded && u.Version == f.Switched:
		return nextAfterDowngrade(v, b), true
	case u != nil && u.Committed && u.Version == f.Prepared:
		if v.State.LastPrimary() == v.Backend && !(f.Converted() && f.Result.SystemID == v.State.SystemID) {
			return refuse("the upgrade is committed, but this host has no record of the converted data"), true
		}
		return Step{Action: ActionSwitchVersion, Why: "the upgrade is committed"}, true
	case f.Prepared == 0:
		if converts {
			return refuse("the host is not prepared for the upgrade"), true
		}
	case converts && f.Operation != o.ID:
		return Step{Action: ActionConvert, Operation: o.ID, Why: "converting the data"}, true
	case converts && f.ended():
		return wait("the conversion has ended"), true
	case givenUp && !f.setAsideIn(u):
		return Step{Action: ActionUndoConvert, Operation: u.ID, SetAside: true, Why: "a standby replaces this server"}, true
	case f.Operation != 0 && !f.Undone:
		return Step{Action: ActionUndoConvert, Operation: f.Operation, SetAside: f.Linked, Why: "the conversion was not committed"}, true
	}
	return Step{}, false
}

// nextAfterDowngrade returns the step for a host that still uses a version that an operator has given up. The primary of
// that version only stops taking writes, until an operator requests its rebuild.
func nextAfterDowngrade(v View, b *cluster.Backend) Step {
	forsaken := v.State.Forsaken(v.Backend)
	wouldStartAsPrimary := v.Server.State == cluster.ServerStopped && !v.Server.StandbySignal
	mayTakeWrites := v.Server.State == cluster.ServerPrimary || wouldStartAsPrimary
	switch {
	case forsaken && mayTakeWrites:
		// The step also creates standby.signal, so that an operator can start the server for reading.
		return Step{Action: ActionStopHard, Why: "the cluster has returned to the old version"}
	case b.Status == cluster.StatusDetached:
		return wait("detached by an operator")
	case forsaken && b.Recovery == nil:
		return refuse("the cluster has returned to the old version, and only this server has the commits since the upgrade: save what you need, and then run pgproxy recover %s", v.Backend)
	}
	return Step{Action: ActionSwitchVersion, Back: true, SetAside: forsaken, Why: "the cluster has returned to the old version"}
}

// conversion returns the result of PhaseConvert in the given operation, or nil if there is none yet.
func (v View) conversion(operation uint64) *cluster.Conversion {
	switch f := v.Files.Upgrade; {
	case f.Operation == operation && f.Converted():
		return &f.Result
	case f.Operation == operation && f.Undone:
		return &cluster.Conversion{Failed: cmp.Or(f.Result.Failed, "the conversion was interrupted"), SetAside: f.Result.SetAside}
	case f.Operation == operation, !f.Known:
		return nil
	case f.Prepared == 0:
		return &cluster.Conversion{Failed: "the host is not prepared for the upgrade"}
	}
	// The agent changes nothing before it has recorded the operation.
	if failed := v.finalFailure(operation, ActionConvert); failed != "" {
		return &cluster.Conversion{Failed: failed}
	}
	return nil
}
