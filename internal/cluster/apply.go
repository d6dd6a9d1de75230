package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Apply returns the State that results from applying c to s. It is a pure function and never modifies s. If
// the command changes anything, the epoch increases by one. If the command changes nothing or is rejected,
// Apply returns s. KindOutbox and KindMarks are exceptions: they replace one field and keep the epoch.
func Apply(s State, c Command) (State, error) {
	if s.Format > Format {
		return s, fmt.Errorf("apply %s: state has format %d: %w", c.Kind, s.Format, ErrUnknown)
	}
	if c.Expect != 0 && c.Expect != s.Epoch {
		return s, fmt.Errorf("apply %s: epoch is %d, expected %d: %w", c.Kind, s.Epoch, c.Expect, ErrEpoch)
	}
	// Drop the time zone and the monotonic reading from the command's time, so that it is unchanged by
	// encoding and decoding the State.
	e := edit{State: s, at: c.At.UTC().Round(0)}
	e.Backends = slices.Clone(s.Backends)
	// Clip the slice, so that the first append copies it and leaves the events of s unchanged.
	e.Events = slices.Clip(s.Events)
	if e.Format == 0 {
		// A new cluster starts at the lowest format level, so that every version of pgproxy computes the same
		// State from its Raft log.
		e.Format = Release010
	}
	if c.requiredFormat() > e.Format {
		return s, fmt.Errorf("apply %s: not all members run a version that supports this command", c.Kind)
	}
	if err := e.apply(c); err != nil {
		return s, fmt.Errorf("apply %s: %w", c.Kind, err)
	}
	if !e.changed {
		s.Outbox, s.Marks = e.Outbox, e.Marks
		return s, nil
	}
	for i := range e.Backends {
		if b := &e.Backends[i]; !b.Rebuild || b.Recovery != nil {
			b.Diverged, b.DivergedAfter = false, 0
		}
	}
	e.recordChange(&s, c)
	e.recordNotices(&s)
	return e.State, nil
}

// edit is the State that Apply is building from the previous State.
type edit struct {
	State
	at      time.Time
	changed bool
}

// clusterCommands maps the commands that concern the whole cluster to their handlers.
var clusterCommands = map[Kind]func(*edit, Command) error{
	KindConfigure:      (*edit).configure,
	KindClearPrimary:   (*edit).clearPrimaryCommand,
	KindAdvance:        (*edit).advance,
	KindEnd:            (*edit).end,
	KindHold:           (*edit).assignAddress,
	KindSync:           (*edit).recordSync,
	KindSetFailover:    (*edit).setFailover,
	KindFormat:         (*edit).raiseFormat,
	KindPause:          (*edit).pause,
	KindFault:          (*edit).setMemberProblem,
	KindGuarantee:      (*edit).chooseSyncStandbys,
	KindInForce:        (*edit).confirmSyncStandbys,
	KindOutage:         (*edit).setOutage,
	KindRenameStandbys: (*edit).renameStandbys,
	KindTakeover:       (*edit).takeOver,
	KindRestart:        (*edit).planRestart,
	KindRestartStandby: (*edit).restartStandby,
	KindResumeStrict:   (*edit).resumeStrict,
	KindCatchUp:        (*edit).setCatchUp,
	KindHost:           (*edit).setHost,
	KindNetworks:       (*edit).setNetworks,
	KindOutbox:         (*edit).changeOutbox,
	KindClaim:          (*edit).claim,
	KindMarks:          (*edit).setMarks,
	KindShare:          (*edit).share,
	KindLogical:        (*edit).recordLogical,
	KindForgetSlots:    (*edit).forgetSlots,
	KindUpgraded:       (*edit).commitUpgrade,
	KindSites:          (*edit).setSites,
	KindTolerance:      (*edit).setTolerance,
	KindSilences:       (*edit).recordSilences,
	KindMaxLoss:        (*edit).setMaxLoss,
}

// backendCommands maps the commands that concern one backend to their handlers.
var backendCommands = map[Kind]func(*edit, *Backend, Command) error{
	KindSetStatus:     (*edit).setStatus,
	KindSetRole:       (*edit).setRole,
	KindAdoptPrimary:  (*edit).adoptPrimary,
	KindMarkRebuild:   (*edit).markRebuild,
	KindDetach:        (*edit).detach,
	KindAttach:        (*edit).attach,
	KindBegin:         (*edit).begin,
	KindAbandon:       (*edit).abandon,
	KindRecover:       (*edit).recover,
	KindRecoverFailed: (*edit).recoverFailed,
	KindRecovered:     (*edit).recovered,
	KindTrouble:       (*edit).setBackendProblem,
	KindLoss:          (*edit).recordLoss,
	KindSessionsEnded: (*edit).sessionsEnded,
	KindWALGivenUp:    (*edit).walGivenUp,
	KindCrashed:       (*edit).crashed,
	KindDamaged:       (*edit).recordDamage,
	KindAcceptLoss:    (*edit).acceptLoss,
	KindDisk:          (*edit).recordDiskChange,
	KindImpostor:      (*edit).recordImpostor,
	KindRestored:      (*edit).quarantineRestored,
	KindReversed:      (*edit).recordReversal,
	KindDowngrade:     (*edit).downgrade,

	KindBeginRestore:   (*edit).beginRestore,
	KindDiscardRestore: (*edit).discardRestore,
	KindAcceptRestore:  (*edit).acceptRestore,
	KindCancelRestore:  (*edit).cancelRestore,
}

func (e *edit) apply(c Command) error {
	if err := e.checkRestore(c); err != nil {
		return err
	}
	if change := clusterCommands[c.Kind]; change != nil {
		return change(e, c)
	}
	change := backendCommands[c.Kind]
	if change == nil {
		return fmt.Errorf("kind %d: %w", c.Kind, ErrUnknown)
	}
	b := e.Backend(c.Backend)
	if b == nil {
		return fmt.Errorf("no backend %q", c.Backend)
	}
	return change(e, b, c)
}

// setStatusAndRole sets the status and role of b, and updates b.Since if either changes.
func (e *edit) setStatusAndRole(b *Backend, status Status, role Role) {
	if b.Status != status {
		if b.Status == StatusUp && e.Format >= Release130 {
			b.Weakened = e.weakened(b)
		}
		// Drop the backend's problems without an event of their own. The event for the new status supersedes
		// them.
		e.dropProblems(func(p Problem) bool { return p.Backend == b.Name })
	}
	if b.Status != status || b.Role != role {
		b.Status, b.Role, b.Since, b.Until = status, role, e.at, time.Time{}
	}
}

// configure replaces the backends and virtual IPs with those of the configuration file. An existing backend
// keeps its status and role unless its address has changed. A new address may belong to another server, which
// has to be probed first. A backend that is detached or being rebuilt keeps its status even then.
func (e *edit) configure(c Command) error {
	seen := make(map[string]bool, len(c.Backends))
	for i, s := range c.Backends {
		if s.Name == "" {
			return fmt.Errorf("backend %d has no name", i)
		}
		if seen[s.Name] {
			return fmt.Errorf("backend name %q is not unique", s.Name)
		}
		seen[s.Name] = true
	}
	if o := e.Operation; o != nil {
		return fmt.Errorf("%s is under way", o.Kind.Indefinite())
	}
	if err := e.configureAddresses(c); err != nil {
		return err
	}
	old := e.Backends
	for i := range old {
		if name := old[i].Name; !seen[name] {
			if name == e.Primary {
				e.clearPrimary(Command{Reason: "removed from the configuration"})
			}
			if name == e.Former {
				e.Former = ""
			}
			e.dropProblems(func(p Problem) bool { return p.Backend == name })
			e.clearSetAside(name)
			e.addEvent(Event{Kind: EventNodeRemoved, Backend: name, Reason: c.Reason, Cause: c.Cause})
		}
	}
	next := make([]Backend, 0, len(c.Backends))
	for _, s := range c.Backends {
		b := Backend{Status: StatusWaiting, Since: e.at}
		i := slices.IndexFunc(old, func(b Backend) bool { return b.Name == s.Name })
		switch {
		case i < 0:
			e.addEvent(Event{Kind: EventNodeAdded, Backend: s.Name, Reason: c.Reason, Cause: c.Cause})
		case old[i].Address != s.Address:
			if s.Name == e.Primary {
				e.clearPrimary(Command{Reason: "its address changed"})
			}
			b = old[i]
			if b.Status != StatusDetached && b.Status != StatusRecovering {
				e.setStatusAndRole(&b, StatusWaiting, RoleUnknown)
			}
			e.addEvent(Event{Kind: EventNodeChanged, Backend: s.Name, Detail: "address " + b.Address + " -> " + s.Address, Reason: c.Reason, Cause: c.Cause})
		default:
			b = old[i]
			if b.Spec() != s {
				e.addEvent(Event{Kind: EventNodeChanged, Backend: s.Name, Detail: describeChanges(b.Spec(), s), Reason: c.Reason, Cause: c.Cause})
			}
		}
		b.Name, b.Address, b.Weight, b.Agent, b.MaxConnections, b.Storage = s.Name, s.Address, s.Weight, s.Agent, s.MaxConnections, s.Storage
		b.Preference = s.Preference
		next = append(next, b)
	}
	if !e.changed && !slices.Equal(names(old), names(next)) {
		e.addEvent(Event{Kind: EventNodesReordered, Reason: c.Reason, Cause: c.Cause})
	}
	e.Backends = next
	e.configureDisk(old)
	return nil
}

// configureAddresses replaces the virtual IPs with those of the configuration file. An existing virtual IP
// keeps its holder.
func (e *edit) configureAddresses(c Command) error {
	next := make([]Address, 0, len(c.Addresses))
	for _, text := range c.Addresses {
		if text == "" || slices.ContainsFunc(next, func(a Address) bool { return a.Address == text }) {
			return fmt.Errorf("virtual IP %q is empty or not unique", text)
		}
		a := Address{Address: text, Since: e.at}
		if known := e.Address(text); known != nil {
			a = *known
		} else {
			e.addEvent(Event{Kind: EventAddressAdded, Detail: text, Reason: c.Reason, Cause: c.Cause})
		}
		next = append(next, a)
	}
	for _, a := range e.Addresses {
		if !slices.Contains(c.Addresses, a.Address) {
			e.addEvent(Event{Kind: EventAddressRemoved, Detail: a.Address, Reason: c.Reason, Cause: c.Cause})
		}
	}
	e.Addresses = next
	return nil
}

// describeChanges lists the old and new values of the settings that differ between two Specs.
func describeChanges(old, next Spec) string {
	var all []string
	for _, d := range old.Differences(next) {
		all = append(all, fmt.Sprintf("%s %v -> %v", d.Key, d.Was, d.Is))
	}
	return strings.Join(all, ", ")
}

// Spec returns the configured settings of the backend.
func (b *Backend) Spec() Spec {
	return Spec{
		Name: b.Name, Address: b.Address, Weight: b.Weight, Agent: b.Agent, MaxConnections: b.MaxConnections, Storage: b.Storage,
		Preference: b.Preference,
	}
}

func names(backends []Backend) []string {
	out := make([]string, len(backends))
	for i := range backends {
		out[i] = backends[i].Name
	}
	return out
}

func (e *edit) setStatus(b *Backend, c Command) error {
	switch c.Status {
	case StatusUp, StatusWaiting, StatusDown, StatusQuarantined:
	case StatusUnknown, StatusDetached, StatusRecovering:
		return fmt.Errorf("status %s cannot be set by this command", c.Status)
	default:
		return fmt.Errorf("status %d: %w", c.Status, ErrUnknown)
	}
	if b.Status == StatusDetached || b.Status == StatusRecovering {
		return fmt.Errorf("%s is %s", b.Name, b.Status)
	}
	if b.Rebuild && c.Status == StatusUp {
		return fmt.Errorf("%s must be rebuilt first", b.Name)
	}
	if b.Status != c.Status {
		if b.Name == e.Primary && c.Status == StatusUp {
			e.withdrawAcceptedLoss()
		}
		e.setStatusAndRole(b, c.Status, b.Role)
		event := Event{Kind: statusEvents[c.Status], Backend: b.Name, Reason: c.Reason, Cause: c.Cause}
		if c.Status == StatusDown && c.Switchover {
			event.Kind = EventNodeStopped
			if o := e.Operation; o != nil && o.Kind == MajorUpgrade && e.Format >= Release130 {
				event.Detail = o.Kind.String()
			}
		}
		e.addEvent(event)
	}
	return nil
}

// setMemberProblem records or ends a problem of a member, such as an error in its configuration file.
func (e *edit) setMemberProblem(c Command) error {
	p := Problem{Kind: cmp.Or(c.Problem, ProblemFileFaulty), Member: c.Member, Detail: c.Reason}
	switch {
	case c.Member == "":
		return errors.New("the command names no member")
	case e.Format < Release100:
		// The older format cannot store a member's problems, so record only an event, as the second release
		// does.
		e.addEvent(p.event(c.Reason == ""))
	case c.Reason == "" || c.Off:
		e.endProblem(p)
	default:
		e.setProblem(p)
	}
	return nil
}

// setBackendProblem records or ends a problem of a backend. It does not change the backend's status.
func (e *edit) setBackendProblem(b *Backend, c Command) error {
	switch {
	case c.Problem == ProblemUnknown:
		// The command has the format of Release020, in which a problem is only a text in Reason.
		e.setLegacyProblem(b, c.Reason)
	case c.Off:
		e.endProblem(Problem{Kind: c.Problem, Backend: b.Name})
		// The primary works again, so cancel any pending promote --accept-loss.
		if c.Problem == ProblemNotReplaced {
			e.withdrawAcceptedLoss()
		}
	default:
		e.setProblem(Problem{Kind: c.Problem, Backend: b.Name, Detail: c.Reason, Cause: c.Cause})
	}
	return nil
}

func (e *edit) sessionsEnded(b *Backend, c Command) error {
	e.addEvent(Event{Kind: EventSessionsEnded, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
	return nil
}

func (e *edit) walGivenUp(b *Backend, _ Command) error {
	e.addEvent(Event{Kind: EventWALGivenUp, Backend: b.Name})
	return nil
}

func (e *edit) crashed(b *Backend, _ Command) error {
	e.addEvent(Event{Kind: EventNodeCrashed, Backend: b.Name})
	return nil
}

func (e *edit) setRole(b *Backend, c Command) error {
	switch c.Role {
	case RoleStandby, RoleUnknown:
	case RolePrimary:
		return errors.New("the primary role can only be set by adopting a primary")
	default:
		return fmt.Errorf("role %d: %w", c.Role, ErrUnknown)
	}
	if b.Name == e.Primary {
		return fmt.Errorf("%s is the primary", b.Name)
	}
	if b.Role != c.Role {
		e.setStatusAndRole(b, b.Status, c.Role)
		e.addEvent(Event{Kind: EventNodeRole, Backend: b.Name, Detail: c.Role.String(), Reason: c.Reason, Cause: c.Cause})
	}
	return nil
}

// adoptPrimary records b as the primary. To protect acknowledged writes, it requires b to be on a newer
// timeline than the recorded one (S6). The same timeline is allowed only if b is the last primary or shares
// its DRBD disk, or if no last primary is recorded. Command.Renew and Command.Override lift these conditions.
func (e *edit) adoptPrimary(b *Backend, c Command) error {
	if c.Renew {
		if err := e.replaceClusterData(b, c); err != nil {
			return err
		}
	}
	if c.Override {
		if err := e.forgetLineage(b, c); err != nil {
			return err
		}
	}
	if c.Timeline == 0 || c.SystemID == 0 {
		return fmt.Errorf("%s: timeline %d or system identifier %d is missing", b.Name, c.Timeline, c.SystemID)
	}
	if b.Rebuild {
		return fmt.Errorf("%s must be rebuilt first", b.Name)
	}
	if b.Status == StatusDetached || b.Status == StatusRecovering {
		return fmt.Errorf("%s is %s", b.Name, b.Status)
	}
	if e.SystemID != 0 && c.SystemID != e.SystemID {
		return fmt.Errorf("%s has system identifier %d, but the cluster has %d", b.Name, c.SystemID, e.SystemID)
	}
	if c.Timeline < e.Timeline {
		return fmt.Errorf("%s is on timeline %d, older than the recorded %d", b.Name, c.Timeline, e.Timeline)
	}
	recorded := e.LastPrimary()
	if e.Passive(b.Name) {
		return fmt.Errorf("%s must not run the server: %s", b.Name, e.WhyPassive())
	}
	succeedsOther := recorded != "" && recorded != b.Name
	if succeedsOther && c.Timeline == e.Timeline && !e.Shares(recorded, b.Name) {
		return fmt.Errorf("%s is on timeline %d, whose primary was %s", b.Name, c.Timeline, recorded)
	}
	if err := e.checkAdoption(b, c); err != nil {
		return err
	}
	if e.Primary == b.Name && e.Timeline == c.Timeline && b.Status == StatusUp {
		if len(e.History) == 0 && len(c.History) > 0 {
			e.History = slices.Clone(c.History)
			e.addEvent(Event{Kind: EventTimelineKnown, Backend: b.Name, Detail: fmt.Sprint(c.Timeline), Reason: c.Reason, Cause: c.Cause})
		}
		return nil
	}
	e.markStandbysAhead(b)
	if old := e.Backend(e.Primary); old != nil && old != b {
		e.setStatusAndRole(old, old.Status, RoleUnknown)
	}
	e.setStatusAndRole(b, StatusUp, RolePrimary)
	e.Primary, e.Former, e.Restored, e.Overwritten = b.Name, "", false, false
	if e.Timeline != c.Timeline {
		// The synchronous standbys in the State belong to the previous timeline. No standby is known to have
		// the new primary's commits until its own synchronous standbys are recorded.
		commits := e.Marks.Commits
		e.Sync.Standbys, e.Marks = nil, Marks{Lease: e.Marks.Lease}
		if e.Timeline != 0 { // Otherwise the data has been replaced.
			e.Marks.Commits = commits.inherited(c.History)
		}
		if e.Format >= Release150 && e.hasAcceptedLossFor(b.Name) {
			e.recordLossAccepted()
		}
		e.resetGuarantee(recorded == b.Name)
		renewedFromOwnData := c.Renew && e.Replaced == c.SystemID
		e.moveSlots(c.Timeline, succeedsOther || renewedFromOwnData)
	}
	e.withdrawAcceptedLoss()
	keepsHistory := c.Timeline == e.historyTimeline()
	e.Timeline, e.SystemID, e.Operation, e.Logs = c.Timeline, c.SystemID, nil, nil
	e.recordPrimaryTerm(b.Name)
	e.initDiskOwner()
	if len(c.History) > 0 || !keepsHistory {
		e.History = slices.Clone(c.History)
	}
	e.addEvent(Event{Kind: EventPrimary, Backend: b.Name, Detail: fmt.Sprint(c.Timeline), Reason: c.Reason, Cause: c.Cause})
	return nil
}

// replaceClusterData makes the data of b the data of the cluster, for example after a major upgrade. It
// discards the recorded system identifier and timeline, and marks the other servers to be rebuilt from b.
func (e *edit) replaceClusterData(b *Backend, c Command) error {
	switch old := e.Backend(e.Primary); {
	case e.Operation != nil:
		return fmt.Errorf("%s is under way", e.Operation.Kind.Indefinite())
	case c.SystemID == e.SystemID && e.RestoredPrimary() != b:
		return fmt.Errorf("%s has the cluster's data already", b.Name)
	case old != nil && old != b && old.Status != StatusDown:
		return fmt.Errorf("%s is the primary", old.Name)
	}
	e.clearPrimary(c)
	e.Former, e.Replaced, e.SystemID, e.Timeline, e.History, e.PrimaryTerms = "", e.SystemID, 0, 0, nil, nil
	e.Upgrade = nil
	e.forgetStandbys()
	b.Rebuild = false
	e.rebuildOthers(b, Command{Reason: "the cluster has the data of " + b.Name + " now"})
	return nil
}

// forgetStandbys discards the records of which standbys have the commits, when the data is replaced.
func (e *edit) forgetStandbys() {
	e.Sync, e.Logs = Sync{}, nil
	e.StrictPending = e.Format >= Release110 && e.Guarantee.Strict() && e.StrictSuspended.IsZero()
	if !e.StrictPending {
		e.Guarantee = nil
	}
}

// rebuildOthers marks all servers to be rebuilt that do not have the data directory of b.
func (e *edit) rebuildOthers(b *Backend, why Command) {
	for i := range e.Backends {
		if other := &e.Backends[i]; other != b && !other.Rebuild && !e.Shares(b.Name, other.Name) {
			other.Rebuild = true
			if other.Status == StatusUp {
				e.setStatusAndRole(other, StatusQuarantined, RoleUnknown)
			}
			e.addEvent(Event{Kind: EventNodeToRebuild, Backend: other.Name, Reason: why.Reason, Cause: why.Cause})
		}
	}
}

// forgetLineage discards the facts about earlier primaries that would keep b from being adopted with the
// timeline and system identifier of c.
func (e *edit) forgetLineage(b *Backend, c Command) error {
	switch {
	case e.Operation != nil:
		return fmt.Errorf("%s is under way", e.Operation.Kind.Indefinite())
	case e.Primary == b.Name && e.SystemID == c.SystemID && e.Timeline == c.Timeline:
		return nil
	case e.SystemID != c.SystemID || e.Timeline > c.Timeline:
		e.SystemID, e.History, e.PrimaryTerms = 0, nil, nil
	}
	e.Timeline, e.Sync, e.Guarantee, b.Rebuild = 0, Sync{}, nil, false
	return nil
}

// recordPrimaryTerm records which backend is the primary of the recorded timeline.
func (e *edit) recordPrimaryTerm(backend string) {
	next := slices.DeleteFunc(slices.Clone(e.PrimaryTerms), func(r PrimaryTerm) bool { return r.Timeline == e.Timeline })
	next = append(next, PrimaryTerm{Timeline: e.Timeline, Backend: backend})
	e.PrimaryTerms = next[max(len(next)-maxPrimaryTerms, 0):]
}

// historyTimeline returns the timeline that State.History belongs to. Below Release130, or without a recorded timeline, it
// assumes that no number was skipped. The result can then be too low, and the caller discards the history.
func (e *edit) historyTimeline() uint32 {
	if e.Format >= Release130 && e.Timeline != 0 {
		return e.Timeline
	}
	if n := len(e.History); n > 0 {
		return e.History[n-1].Timeline + 1
	}
	return 0
}

// checkAdoption returns an error if the current failover or switchover does not allow b to become the primary
// (S3). It allows the server that is being promoted. It also allows the old primary on the recorded timeline,
// if a failed switchover is restarting it or it is itself the server to promote.
func (e *edit) checkAdoption(b *Backend, c Command) error {
	o := e.Operation
	switch {
	case o == nil:
		return nil
	case o.Promotes(b.Name) && c.Timeline > e.Timeline:
		return nil
	case o.Promotes(b.Name) && e.Shares(o.Old, b.Name):
		return nil
	case o.Phase == PhaseRestart && b.Name == o.Old && c.Timeline == e.Timeline:
		return nil
	case o.Promotes(b.Name) && b.Name == o.Old && c.Timeline == e.Timeline:
		// The old primary ran as a standby and was chosen for promotion, but was restarted as a primary
		// before that happened.
		return nil
	}
	return fmt.Errorf("%s: %s is in phase %s", b.Name, o.Kind.Indefinite(), o.Phase)
}

// clearPrimaryCommand handles KindClearPrimary, which is not allowed during an operation.
func (e *edit) clearPrimaryCommand(c Command) error {
	if o := e.Operation; o != nil {
		return fmt.Errorf("%s is under way", o.Kind.Indefinite())
	}
	if c.Override {
		e.forgetPrimary(c)
	} else {
		e.clearPrimary(c)
	}
	return nil
}

func (e *edit) clearPrimary(c Command) {
	b := e.Backend(e.Primary)
	if b == nil {
		return
	}
	e.setStatusAndRole(b, b.Status, RoleUnknown)
	e.Primary, e.Former = "", b.Name
	e.addEvent(Event{Kind: EventPrimaryGone, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
}

func (e *edit) markRebuild(b *Backend, c Command) error {
	if c.Off {
		e.cancelRebuild(b, c)
		return nil
	}
	if b.Name == e.Primary {
		return fmt.Errorf("%s is the primary", b.Name)
	}
	if b.Rebuild {
		return nil
	}
	if e.Operation != nil && e.Operation.Candidate == b.Name {
		return fmt.Errorf("%s is being promoted", b.Name)
	}
	if e.Format >= Release150 {
		b.Diverged, b.DivergedAfter = true, e.Marks.Flushed[b.Name]
	}
	e.setRebuild(b, c)
	return nil
}

// cancelRebuild clears the mark that b needs a rebuild, and cancels a rebuild that is in progress.
func (e *edit) cancelRebuild(b *Backend, c Command) {
	if !b.Rebuild && b.Recovery == nil {
		return
	}
	if b.Recovery != nil {
		e.setStatusAndRole(b, StatusWaiting, RoleUnknown)
	}
	b.Rebuild, b.Recovery = false, nil
	e.addEvent(Event{Kind: EventRebuildCanceled, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
}

func (e *edit) setRebuild(b *Backend, c Command) {
	b.Rebuild = true
	if b.Status == StatusUp {
		e.setStatusAndRole(b, StatusQuarantined, b.Role)
	}
	e.addEvent(Event{Kind: EventNodeToRebuild, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
}

func (e *edit) detach(b *Backend, c Command) error {
	failedPrimary := b.Name == e.Primary && b.Status == StatusDown
	switch {
	case failedPrimary && e.Operation == nil && e.Format >= Release100:
		// By detaching a primary that is down, the operator gives it up.
		e.clearPrimary(c)
	case b.Name == e.Primary:
		return fmt.Errorf("%s is the primary", b.Name)
	case b.Status == StatusRecovering && e.Format < Release020:
		return fmt.Errorf("%s is %s", b.Name, b.Status)
	case b.Status == StatusDetached && c.Until.IsZero():
		return nil
	case e.Operation.hasSuccessor(b.Name):
		return fmt.Errorf("%s is being promoted", b.Name)
	case e.Operation.ShutsDown(b.Name):
		return fmt.Errorf("%s must stay attached until the %s ends, in case it fails", b.Name, e.Operation.Kind)
	}
	// Cancel a rebuild that is in progress. If b.Rebuild is set, it stays set, so the server is rebuilt after
	// it is attached.
	b.Recovery = nil
	e.setStatusAndRole(b, StatusDetached, b.Role)
	b.Until = c.Until
	if e.hasAcceptedLossFor(b.Name) {
		e.withdrawAcceptedLoss()
	}
	e.addEvent(Event{Kind: EventNodeDetached, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
	return nil
}

func (e *edit) attach(b *Backend, c Command) error {
	if b.Status != StatusDetached {
		return fmt.Errorf("%s is %s, not detached", b.Name, b.Status)
	}
	b.Damage = Damage{} // The operator may have repaired the server.
	e.setStatusAndRole(b, StatusWaiting, b.Role)
	e.addEvent(Event{Kind: EventNodeAttached, Backend: b.Name, Reason: c.Reason, Cause: c.Cause})
	return nil
}
