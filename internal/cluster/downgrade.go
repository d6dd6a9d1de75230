package cluster

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// OldVersion holds what the commit of an upgrade has replaced. Its system identifier is State.Replaced. It is immutable.
type OldVersion struct {
	// Standby has all WAL of that version, and may be promoted. It is rebuilt first.
	Standby      string            `json:"standby"`
	Timeline     uint32            `json:"timeline"`
	History      []Fork            `json:"history,omitempty"`
	PrimaryTerms []PrimaryTerm     `json:"primary_terms,omitempty"`
	Settings     map[string]string `json:"settings,omitempty"` // result of Shared.Settings
}

func (s *State) oldVersion(standby string) *OldVersion {
	old := &OldVersion{Standby: standby, Timeline: s.Timeline, History: s.History, PrimaryTerms: s.PrimaryTerms}
	if settings := s.Shared.Settings(); len(settings) > 0 { // Decoding a snapshot yields nil.
		old.Settings = settings
	}
	return old
}

// OldVersion returns the version before the last upgrade while no standby has the new one, and otherwise nil.
func (s *State) OldVersion() *OldVersion {
	if s.Upgrade == nil {
		return nil
	}
	return s.Upgrade.Old
}

// forgetOldVersion ends the time in which an operator can return to the old version.
func (e *edit) forgetOldVersion() {
	if e.OldVersion() != nil {
		next := *e.Upgrade
		next.Old, e.Upgrade = nil, &next
	}
}

// Forsaken reports whether the named backend was the primary of a version that an operator has given up, and has not
// been rebuilt since. It has the only copy of that version's commits, so only an operator starts its rebuild.
func (s *State) Forsaken(backend string) bool {
	return s.Upgrade != nil && s.Upgrade.Downgraded && s.Upgrade.SetAside == backend
}

// downgradeReason is Upgrade.Failed after a downgrade. Apply stores it, so it must never change.
const downgradeReason = "the cluster has returned to the old major version, without the commits since the upgrade"

// downgrade handles KindDowngrade. In this one entry, the old data and settings become the cluster's again, the new
// version's primary is quarantined, and a failover to b begins (S14).
func (e *edit) downgrade(b *Backend, c Command) error {
	old, lost := e.OldVersion(), e.Backend(e.LastPrimary())
	switch {
	case c.Expect == 0:
		return errMissingExpect
	case old == nil || lost == nil:
		return errors.New("the cluster has no old version to return to")
	case e.Operation != nil:
		return fmt.Errorf("%s is under way", e.Operation.Kind.Indefinite())
	case e.FailoverOff:
		return errFailoverOff
	case lost.Status != StatusDown && lost.Status != StatusDetached:
		return fmt.Errorf("%s is the primary and has not failed", lost.Name)
	case b == lost || b.Status == StatusDetached || !slices.Contains(c.Due, b.Name):
		return fmt.Errorf("%s is not an attached standby with the old version's data", b.Name)
	}
	why := Command{Cause: &cause.Cause{Code: cause.Downgraded}}
	e.addEvent(Event{Kind: EventLossAccepted, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
	if err := e.begin(lost, Command{Operation: Failover, Reason: c.Reason, Cause: c.Cause}); err != nil {
		return err
	}
	u := *e.Upgrade
	u.Committed, u.Downgraded, u.Failed, u.SetAside, u.Old = false, true, downgradeReason, lost.Name, nil
	e.Upgrade, e.Successor = &u, b.Name
	e.replaceSettings(e.Shared.WithSettings(old.Settings))
	e.suspendStrict()
	e.SystemID, e.Replaced, e.Timeline, e.History, e.PrimaryTerms = e.Replaced, e.SystemID, old.Timeline, old.History, old.PrimaryTerms
	e.Sync, e.Guarantee, e.Logs, e.Marks = Sync{}, nil, nil, Marks{Lease: e.Marks.Lease}
	if lost.Rebuild = true; lost.Status != StatusDetached {
		e.setStatusAndRole(lost, StatusQuarantined, RoleUnknown)
		e.addEvent(Event{Kind: EventNodeQuarantined, Backend: lost.Name, Cause: why.Cause})
	}
	for i := range e.Backends {
		// A rebuild that is in progress copies the new version.
		if other := &e.Backends[i]; other != lost && other.Status != StatusDetached {
			e.setStatusAndRole(other, StatusWaiting, RoleUnknown)
			if other.Rebuild, other.Recovery = !slices.Contains(c.Due, other.Name), nil; !other.Rebuild {
				e.addEvent(Event{Kind: EventRebuildCanceled, Backend: other.Name, Cause: why.Cause})
			}
		}
	}
	return nil
}
