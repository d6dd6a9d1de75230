package cluster

import (
	"regexp"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// Event records one change of the cluster state for operators.
type Event struct {
	At      time.Time `json:"at"`
	Epoch   uint64    `json:"epoch"`
	Kind    EventKind `json:"kind"`
	Backend string    `json:"backend,omitempty"` // affected backend, or the member for a problem of a member
	// Detail is the variable part of the event's text. It replaces %s in the text that eventForms has for
	// Kind.
	Detail string `json:"detail,omitempty"`
	// Problem is the kind of problem that an EventTrouble announces or an EventTroubleOver ends. For an
	// EventTrouble, Detail is the problem's detail.
	Problem ProblemKind `json:"problem,omitempty"`
	Reason  string      `json:"reason,omitempty"`
	// Cause takes the place of Reason, or of Detail in an EventTrouble.
	Cause *cause.Cause `json:"cause,omitempty"`
}

// EventKind identifies the type of an Event. Its name is stable, so scripts can rely on it.
type EventKind uint8

// The kinds of events.
const (
	EventUnknown EventKind = iota
	EventNodeAdded
	EventNodeRemoved
	EventNodeChanged
	EventNodesReordered
	EventFileFaulty
	EventFileMended
	EventNodeUp
	EventNodeWaiting
	EventNodeStopped // a switchover, or the operation in Detail, has stopped the old primary
	EventNodeDown
	EventNodeQuarantined
	EventNodeRole
	EventNodeDetached
	EventNodeAttached
	EventNodeToRebuild
	EventNodeRecovered
	EventRecoveryBegins
	EventRecoveryFailed
	EventFailoverBegins
	EventFailoverStep
	EventFailoverEnded // the failover was aborted without a new primary
	EventSwitchoverBegins
	EventSwitchoverStep
	EventSwitchoverEnded
	EventFailoverOff
	EventFailoverOn
	EventPrimaryGone
	EventPrimary
	EventTimelineKnown
	EventSynchronous
	EventPaused
	EventResumed
	EventAddressAdded
	EventAddressRemoved
	EventAddressHeld // a virtual IP has a new holder; Detail names both
	EventFormat
	EventDiscarded
	EventTrouble
	EventTroubleOver
	EventSessionsEnded
	EventUnprotected     // pgproxy has suspended the guarantee that commits are on a standby
	EventProtected       // all commits are on a standby again; Detail is how long they were not
	EventLossAccepted    // an operator allows the backend to take over even if it lacks commits
	EventDiskBehind      // the backend's DRBD disk no longer receives writes
	EventDiskCurrent     // the backend's DRBD disk is up to date again
	EventStandbyNames    // the standbys' application_names change; requires Release101
	EventRebuildCanceled // the backend is no longer marked for a rebuild; requires Release101
	EventTakeover        // a member continues without the members in Detail; requires Release101
	EventHostPublished   // a member has published its addresses and backends; requires Release101
	EventHostRemoved     // an operator has removed a member; requires Release101
	EventTokenUsed       // the host in Detail has claimed a join token; requires Release101

	// The events of pgproxy restart require Release101.
	EventRestartBegins
	EventRestartEnded
	EventNodeRestarting
	EventNodeRestarted
	EventNodeRestartFailed

	// The events of the shared configuration require Release110. They contain names, but never values.
	EventShared
	EventSharedRestored
	EventSettingReversed

	// The events of logical slots require Release110.
	EventSlots
	EventSlotLost
	EventSlotForgotten

	// The events of a major upgrade require Release110.
	EventUpgradeBegins
	EventUpgradeStep
	EventUpgradeEnded // the upgrade was given up before the primary stopped, or the primary did not start again
	EventUpgraded     // the new version is committed

	EventSite // the member in Backend is now at the site in Detail; requires Release120

	// The events of failover.tolerance require Release130.
	EventTolerance
	EventTolerated

	// The events of pgproxy restore require Release130.
	EventRestoreBegins
	EventRestoreDiscarded
	EventRestoreAccepted
	EventRestoreCanceled

	EventWALGivenUp // requires Release130

	EventNodeCrashed     // requires Release140
	EventRestartCanceled // requires Release140

	EventMaxLoss // requires Release150
)

// eventForms holds the name and the text of each kind of event. In a text, %s stands for the detail.
var eventForms = []struct{ name, text string }{
	EventUnknown:          {"unknown", "%s"},
	EventNodeAdded:        {"node_added", "added"},
	EventNodeRemoved:      {"node_removed", "removed"},
	EventNodeChanged:      {"node_changed", "configuration changed (%s)"},
	EventNodesReordered:   {"nodes_reordered", "order of the backends changed"},
	EventFileFaulty:       {"file_faulty", "the configuration file has an error, so the previous configuration remains in effect"},
	EventFileMended:       {"file_mended", "the configuration file is valid again"},
	EventNodeUp:           {"node_up", "up"},
	EventNodeWaiting:      {"node_waiting", "waiting"},
	EventNodeStopped:      {"node_stopped", "stopped for the switchover"},
	EventNodeDown:         {"node_down", "down"},
	EventNodeQuarantined:  {"node_quarantined", "quarantine"},
	EventNodeRole:         {"node_role", "role %s"},
	EventNodeDetached:     {"node_detached", "detached"},
	EventNodeAttached:     {"node_attached", "attached"},
	EventNodeToRebuild:    {"node_to_rebuild", "to be rebuilt"},
	EventNodeRecovered:    {"node_recovered", "recovered"},
	EventRecoveryBegins:   {"recovery_begins", "recovery begins"},
	EventRecoveryFailed:   {"recovery_failed", "recovery failed"},
	EventFailoverBegins:   {"failover_begins", "failover begins"},
	EventFailoverStep:     {"failover_step", "failover: %s"},
	EventFailoverEnded:    {"failover_ended", "failover given up"},
	EventSwitchoverBegins: {"switchover_begins", "switchover begins"},
	EventSwitchoverStep:   {"switchover_step", "switchover: %s"},
	EventSwitchoverEnded:  {"switchover_ended", "switchover given up"},
	EventFailoverOff:      {"failover_off", "failover off"},
	EventFailoverOn:       {"failover_on", "failover on"},
	EventTakeover:         {"takeover", "takes over without %s"},
	EventPrimaryGone:      {"primary_gone", "no longer the primary"},
	EventPrimary:          {"primary", "primary on timeline %s"},
	EventTimelineKnown:    {"timeline_known", "history of timeline %s is known"},
	EventSynchronous:      {"synchronous", "synchronous: %s"},
	EventPaused:           {"paused", "paused"},
	EventResumed:          {"resumed", "resumed"},
	EventAddressAdded:     {"address_added", "address %s added"},
	EventAddressRemoved:   {"address_removed", "address %s removed"},
	EventAddressHeld:      {"address_held", "address %s"},
	EventFormat:           {"format", "format %s"},
	EventDiscarded:        {"discarded", "%s discarded"},
	EventTrouble:          {"trouble", ""},
	EventTroubleOver:      {"trouble_over", ""},
	EventSessionsEnded:    {"sessions_ended", "terminated the sessions that blocked WAL replay"},
	EventUnprotected:      {"unprotected", "writes continue without a synchronous standby"},
	EventProtected:        {"protected", "all commits are on a synchronous standby, after %s without one"},
	EventLossAccepted:     {"loss_accepted", "chosen to take over even if it lacks commits"},
	EventDiskBehind:       {"disk_behind", "its DRBD disk no longer receives writes"},
	EventDiskCurrent:      {"disk_current", "its DRBD disk is up to date"},
	EventStandbyNames:     {"standby_names", "application names: %s"},
	EventRebuildCanceled:  {"rebuild_canceled", "is no longer marked for a rebuild"},
	EventHostPublished:    {"host_published", "published its addresses and backends"},
	EventHostRemoved:      {"host_removed", "removed from the members"},
	EventTokenUsed:        {"token_used", "a join token was used by %s"},

	EventRestartBegins:     {"restart_begins", "rolling restart begins"},
	EventRestartEnded:      {"restart_ended", "rolling restart is complete"},
	EventNodeRestarting:    {"node_restarting", "out of service for a restart"},
	EventNodeRestarted:     {"node_restarted", "restarted"},
	EventNodeRestartFailed: {"node_restart_failed", "restart failed"},

	EventShared:          {"config_changed", "shared configuration changed (%s)"},
	EventSharedRestored:  {"config_restored", "restored revision %s of the shared configuration from its copy"},
	EventSettingReversed: {"setting_reversed", "a local change of shared settings was reversed (%s)"},

	EventSlots:         {"logical_slots", "logical slots: %s"},
	EventSlotLost:      {"slot_lost", "the logical slot %s was lost"},
	EventSlotForgotten: {"slot_forgotten", "the loss of the logical slot %s was acknowledged"},

	EventUpgradeBegins: {"upgrade_begins", "upgrade begins"},
	EventUpgradeStep:   {"upgrade_step", "upgrade: %s"},
	EventUpgradeEnded:  {"upgrade_ended", "upgrade given up"},
	EventUpgraded:      {"upgraded", "upgraded to PostgreSQL %s"},

	EventSite: {"site", "site: %s"},

	EventTolerance: {"tolerance", "the tolerance for silences is %s"},
	EventTolerated: {"tolerated", "tolerated a silence: %s"},

	EventRestoreBegins:    {"restore_begins", "restore begins"},
	EventRestoreDiscarded: {"restore_discarded", "restore: the attempt is discarded"},
	EventRestoreAccepted:  {"restore_accepted", "restore accepted"},
	EventRestoreCanceled:  {"restore_canceled", "restore canceled"},

	EventWALGivenUp: {"wal_given_up", "the primary gave up the WAL for this standby, because its disk was running out of space"},

	EventNodeCrashed:     {"node_crashed", "crashed and restarted"},
	EventRestartCanceled: {"restart_canceled", "rolling restart is canceled"},

	EventMaxLoss: {"max_loss", "failover.max_loss is %s"},
}

var eventNames = func() (words []string) {
	for _, f := range eventForms {
		words = append(words, f.name)
	}
	return words
}()

// String returns the stable name of the kind.
func (k EventKind) String() string { return enumName(eventNames, k) }

// MarshalText encodes the kind as its name.
func (k EventKind) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// UnmarshalText decodes the name of a kind.
func (k *EventKind) UnmarshalText(text []byte) error {
	return parseEnum(k, eventNames, text, "event kind")
}

// Text returns the description of the event for operators. It does not include the name of the backend.
func (e Event) Text() string {
	if e.Kind == EventNodeStopped && e.Detail != "" {
		return cause.Fill("stopped for the %s", e.Detail, "stopped")
	}
	if e.Reason = e.Why(); e.Kind == EventTrouble {
		e.Detail = e.Cause.Or(e.Detail)
	}
	for _, r := range storedTexts {
		if r.kind == e.Kind {
			e.Detail, e.Reason = r.stored.ReplaceAllString(e.Detail, r.shown), r.stored.ReplaceAllString(e.Reason, r.shown)
		}
	}
	return currentWording.eventText(e)
}

// Internal reports whether the event is a step of pgproxy's own protocols, from which an operator learns nothing. The
// steps that promote, convert or restart a server are not internal, nor is a step with a reason.
func (e Event) Internal() bool {
	switch e.Kind {
	case EventFormat, EventStandbyNames, EventTimelineKnown:
		return true
	case EventFailoverStep, EventSwitchoverStep, EventUpgradeStep:
		preparing := e.Detail == PhaseDrain.String() || e.Detail == PhaseBarrier.String() || e.Detail == PhaseStop.String() || e.Detail == PhaseDetach.String()
		return preparing && e.Why() == ""
	default:
		return false
	}
}

// Why returns the reason of the event for operators, or "" if it has none.
func (e Event) Why() string {
	if e.Kind == EventTrouble {
		return e.Reason
	}
	return e.Cause.Or(e.Reason)
}

// storedTexts rewords details and reasons that Apply writes into the State. Apply must store the same text as the released
// versions do, so they can be reworded only for display.
var storedTexts = []struct {
	kind   EventKind
	stored *regexp.Regexp
	shown  string
}{
	{EventDiscarded, regexp.MustCompile(`^(\S+) has all that it had$`), "$1 has all of this server's WAL"},
	{EventNodeToRebuild, regexp.MustCompile(`^it may have log that the disk of (\S+) lacks$`), "it may have WAL that the disk of $1 lacks"},
	{EventNodeToRebuild, regexp.MustCompile(`^the cluster has the data of (\S+) now$`), "the cluster has adopted the data of $1"},
	{EventSynchronous, regexp.MustCompile(`^synchronous_standby_names is its operator's$`), "pgproxy no longer manages synchronous_standby_names"},
	{EventStandbyNames, regexp.MustCompile(`^the standbys change to unique ones$`), "the standbys are changing to unique names"},
	{EventStandbyNames, regexp.MustCompile(`^only the unique ones confirm commits$`), "only the unique names can confirm commits"},
}

// operationEvents holds the kinds of events for the start, the steps and the abort of each kind of operation.
var operationEvents = map[OperationKind]struct{ begins, step, ended EventKind }{
	Failover:     {EventFailoverBegins, EventFailoverStep, EventFailoverEnded},
	Switchover:   {EventSwitchoverBegins, EventSwitchoverStep, EventSwitchoverEnded},
	MajorUpgrade: {EventUpgradeBegins, EventUpgradeStep, EventUpgradeEnded},
}

// statusEvents maps each status that KindSetStatus can set to its kind of event.
var statusEvents = map[Status]EventKind{
	StatusUp: EventNodeUp, StatusWaiting: EventNodeWaiting, StatusDown: EventNodeDown, StatusQuarantined: EventNodeQuarantined,
}
