package cluster

import (
	"errors"
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// Upgrade is the record of the last major upgrade of PostgreSQL. It is immutable.
//
// An upgrade is a switchover until the old primary has stopped and Operation.Target has all of its WAL. The
// primary's agent then converts the data (PhaseConvert). One of three commands ends that phase (S14):
//   - KindUpgraded commits the new version, and the server starts with it.
//   - An advance to PhaseRestart starts the old version again, if its data directory is intact.
//   - An advance to PhasePromote promotes Operation.Target instead, and has the old primary rebuilt.
//
// Only an operator can undo the commit, with KindDowngrade.
type Upgrade struct {
	ID      uint64 `json:"id"`      // Operation.ID
	Version int    `json:"version"` // the new major version
	// MaxPause is how long writes may wait before the upgrade is rolled back.
	MaxPause time.Duration `json:"max_pause"`
	// Committed is true once the cluster has the new version. Failed is the reason for a rollback.
	Committed bool   `json:"committed,omitempty"`
	Failed    string `json:"failed,omitempty"`
	// SetAside names the old primary after a rollback by promotion or a downgrade, until it is rebuilt. Its data directory may share
	// files with the new version, and must never be started.
	SetAside string `json:"set_aside,omitempty"`
	// Shared is the revision of the shared configuration that the commit puts into effect. It is nil if the upgrade
	// changes no shared setting, and after the commit or a rollback. It requires Release120.
	Shared *Shared `json:"shared,omitempty"`
	// Crashed is true if a rollback has started the old primary after a crash, which empties unlogged tables. It requires
	// Release120.
	Crashed bool `json:"crashed,omitempty"`
	// Old is set from the commit until a standby is rebuilt. Downgraded is true, and Committed false again, once an
	// operator has returned to that version. Both require Release120.
	Old        *OldVersion `json:"old,omitempty"`
	Downgraded bool        `json:"downgraded,omitempty"`
	// Link names the standby that is to keep its table files after the commit, until it has the new version. LinkMarked is
	// true if it needed a rebuild even before the commit. Both require Release120.
	Link       string `json:"link,omitempty"`
	LinkMarked bool   `json:"link_marked,omitempty"`
}

// AwaitsRebuild reports whether the first standby, or a primary that was set aside, has yet to be rebuilt.
func (u *Upgrade) AwaitsRebuild() bool { return u.Old != nil || u.SetAside != "" }

// Conversion is an agent's report that PhaseConvert has ended on its host.
type Conversion struct {
	// SystemID and Timeline describe the converted data. They are 0 after a failure.
	SystemID uint64 `json:"system_id,omitempty"`
	Timeline uint32 `json:"timeline,omitempty"`
	Failed   string `json:"failed,omitempty"`
	SetAside bool   `json:"set_aside,omitempty"` // the old data directory cannot be started after the failure
}

// UpgradeRequest asks an agent to rehearse an upgrade. A request with the same ID returns the same rehearsal.
type UpgradeRequest struct {
	ID        string `json:"id"`
	Version   int    `json:"version"`
	LoseSlots bool   `json:"lose_slots,omitempty"`
	// After asks the new primary for the analysis of its tables that follows the commit, instead of a rehearsal.
	After bool `json:"after,omitempty"`
}

// Rehearsal is the progress or the result of an UpgradeRequest on one host.
type Rehearsal struct {
	Step   string `json:"step,omitempty"` // what the agent is doing; empty once it has finished
	Failed string `json:"failed,omitempty"`
	From   int    `json:"from,omitempty"` // the server's current major version
	// Pause is how long the conversion of the schema has taken. Only the primary's host has it, and Notes.
	Pause time.Duration `json:"pause,omitempty"`
	Notes []string      `json:"notes,omitempty"`
	Bytes uint64        `json:"bytes,omitempty"` // size of the server's data
	// Remaining is the work that the upgrade leaves to the operator.
	Remaining []string `json:"remaining,omitempty"`
	// Shared is the next revision of the shared configuration as this host needs it, or nil if it needs no change.
	Shared *Shared `json:"shared,omitempty"`
}

// Upgrading returns the upgrade that is in progress or is being rolled back, or nil if there is none.
func (s *State) Upgrading() *Upgrade {
	if u := s.Upgrade; u != nil && s.Operation != nil && s.Operation.ID == u.ID {
		return u
	}
	return nil
}

// matchesUpgrade reports whether o has the record of an upgrade if it is one, and otherwise converts no data.
func (s *State) matchesUpgrade(o *Operation) bool {
	if o.Kind == MajorUpgrade {
		return s.Upgrading() != nil
	}
	return o.Phase != PhaseConvert
}

// Links reports whether the last upgrade is committed, and the named standby is still to keep its table files.
func (s *State) Links(backend string) bool {
	return s.Upgrade != nil && s.Upgrade.Committed && s.Upgrade.Link == backend
}

// OnlyUpgraded reports whether b, whose agent has reported l, runs with the new version's data before any standby has
// caught up with the upgraded primary. It has every commit from before the upgrade, so an operator may promote it (S14).
func (s *State) OnlyUpgraded(b *Backend, l *Local) bool {
	return s.awaitsNewVersion(b) && s.OwnStandby(l) && !l.Marker
}

// awaitsNewVersion reports whether b is to be rebuilt after an upgrade with which no standby has caught up yet.
func (s *State) awaitsNewVersion(b *Backend) bool { return s.OldVersion() != nil && b.AwaitsRebuild() }

// convertsSettings reports whether an upgrade has based its settings on the current shared configuration, and may
// still be committed.
func (s *State) convertsSettings() bool {
	u := s.Upgrading()
	undecided := u != nil && !u.Committed && u.Failed == ""
	return s.Format >= Release120 && undecided
}

// checkUpgrade returns an error if c cannot begin an upgrade of the primary old.
func (e *edit) checkUpgrade(old *Backend, c Command) error {
	switch revision, _ := e.Shared.Current(); {
	case c.Upgrade == nil || c.Upgrade.Version <= 0 || c.Upgrade.MaxPause <= 0:
		return errors.New("the command names no version or no limit for the pause")
	case c.Upgrade.Shared != nil && c.Upgrade.Shared.Revision != revision+1:
		return errors.New("the shared configuration has changed since the rehearsal")
	case e.Disk != nil:
		return errors.New("a server on a DRBD disk cannot be upgraded")
	case c.Target == old.Name:
		return fmt.Errorf("%s is the primary", old.Name)
	case e.Upgrade != nil && e.Upgrade.SetAside != "":
		return fmt.Errorf("%s has not been rebuilt since the last upgrade", e.Upgrade.SetAside)
	}
	return e.checkTarget(old, c.Target)
}

// rollBackUpgrade records c as the reason why the upgrade in progress has failed. It does nothing in another
// operation, or after the commit.
func (e *edit) rollBackUpgrade(c Command) {
	if u := e.Upgrading(); u != nil && !u.Committed && u.Failed == "" {
		next := *u
		next.Failed, next.Shared = c.Cause.Or(c.Reason), nil
		next.Crashed = c.Upgrade != nil && c.Upgrade.Crashed
		e.Upgrade = &next
	}
}

// setAside gives up the data directory of the old primary, which an upgrade has begun to convert.
func (e *edit) setAside(old *Backend) {
	next := *e.Upgrade
	next.SetAside, e.Upgrade = old.Name, &next
	e.setRebuild(old, Command{Cause: &cause.Cause{Code: cause.UpgradeTouched}})
	if len(e.Backends) == 2 { // No standby is left, as after a commit.
		e.suspendStrict()
	}
}

// clearSetAside records that the named backend has new data or is gone.
func (e *edit) clearSetAside(name string) {
	if e.Upgrade != nil && e.Upgrade.SetAside == name {
		next := *e.Upgrade
		next.SetAside, e.Upgrade = "", &next
	}
	if e.Links(name) {
		next := *e.Upgrade
		next.Link, next.LinkMarked, e.Upgrade = "", false, &next
	}
}

// commitUpgrade handles KindUpgraded. In this one entry, the converted data and settings become the cluster's, and the
// standbys cease to serve reads and to be candidates for a failover.
func (e *edit) commitUpgrade(c Command) error {
	switch {
	case c.Expect == 0:
		return errMissingExpect
	case e.Operation == nil || e.Operation.Phase != PhaseConvert:
		return errors.New("no upgrade is converting the data")
	case c.Timeline == 0 || c.SystemID == 0 || c.SystemID == e.SystemID:
		return fmt.Errorf("timeline %d and system identifier %d do not describe converted data", c.Timeline, c.SystemID)
	}
	o, u := *e.Operation, *e.Upgrade
	o.Phase, o.Since, u.Committed = PhaseRestart, e.at, true
	e.Operation, e.Upgrade = &o, &u
	e.addEvent(Event{Kind: EventUpgraded, Backend: o.Old, Detail: fmt.Sprint(u.Version)})
	if e.Format >= Release120 {
		u.Old = e.oldVersion(o.Target)
	}
	if b := e.Backend(u.Link); b != nil {
		u.LinkMarked = b.Rebuild || b.Recovery != nil
	}
	e.replaceSettings(u.Shared)
	u.Shared = nil
	e.suspendStrict()
	e.Replaced, e.SystemID, e.Timeline, e.History, e.PrimaryTerms = e.SystemID, c.SystemID, c.Timeline, nil, nil
	e.Sync, e.Guarantee, e.Logs, e.Marks = Sync{}, nil, nil, Marks{Lease: e.Marks.Lease}
	e.moveSlots(c.Timeline, false)
	e.rebuildOthers(e.Backend(o.Old), Command{Cause: &cause.Cause{Code: cause.Upgraded}})
	return nil
}
