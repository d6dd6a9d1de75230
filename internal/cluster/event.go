package cluster

import "time"

// MaxEvents bounds State.Events.
const MaxEvents = 100

// Event is one thing that has happened to the cluster.
type Event struct {
	At      time.Time   `json:"at"`
	Epoch   uint64      `json:"epoch"`
	Kind    EventKind   `json:"kind"`
	Backend string      `json:"backend,omitempty"` // that it is about; or a member, where its files are
	Detail  string      `json:"detail,omitempty"`  // what stands for %s in the text of its kind
	Problem ProblemKind `json:"problem,omitempty"` // of EventTrouble and EventTroubleOver; Detail is the problem's
	Reason  string      `json:"reason,omitempty"`
}

// EventKind says what has happened. Programs read its word.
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
	EventNodeStopped // a switchover has stopped the old primary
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
	EventFailoverEnded // without a new primary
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
	EventAddressHeld // Detail: the address and its holder
	EventFormat
	EventDiscarded
	EventTrouble
	EventTroubleOver
	EventSessionsEnded
	EventUnprotected  // commits wait for nobody, by pgproxy's own doing
	EventProtected    // all that was acknowledged is on a standby; Detail: for how long it was not
	EventLossAccepted // an operator has the backend take over that may lack what was acknowledged
	EventDiskBehind   // the backend's disk does not get what is written
	EventDiskCurrent  // it has everything again
	EventStandbyNames // the standbys' application_names change; from FourthRelease on
)

// eventForms are the word of each kind, and the text that people read.
var eventForms = []struct{ word, text string }{
	EventUnknown:          {"unknown", "%s"},
	EventNodeAdded:        {"node_added", "added"},
	EventNodeRemoved:      {"node_removed", "removed"},
	EventNodeChanged:      {"node_changed", "configuration changed (%s)"},
	EventNodesReordered:   {"nodes_reordered", "backends in another order"},
	EventFileFaulty:       {"file_faulty", "its configuration file has a fault, the old configuration is in force"},
	EventFileMended:       {"file_mended", "its configuration file has no fault any more"},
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
	EventSessionsEnded:    {"sessions_ended", "ended the sessions that its replay waited for"},
	EventUnprotected:      {"unprotected", "writes go on without a synchronous standby"},
	EventProtected:        {"protected", "all that was written is on a synchronous standby, after %s without"},
	EventLossAccepted:     {"loss_accepted", "is to take over, whatever it lacks"},
	EventDiskBehind:       {"disk_behind", "its disk does not get what is written"},
	EventDiskCurrent:      {"disk_current", "its disk has everything"},
	EventStandbyNames:     {"standby_names", "application names: %s"},
}

var eventWords = func() (words []string) {
	for _, f := range eventForms {
		words = append(words, f.word)
	}
	return words
}()

// String returns the word that programs read.
func (k EventKind) String() string { return wordOf(eventWords, k) }

// MarshalText writes the word of String.
func (k EventKind) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// UnmarshalText reads the word of String.
func (k *EventKind) UnmarshalText(text []byte) error {
	return parseWord(k, eventWords, text, "event kind")
}

// Text returns the event as people read it, without its backend.
func (e Event) Text() string { return currentWording.eventText(e) }

// operationEvents are the kinds of what happens to an operation.
var operationEvents = map[OperationKind]struct{ begins, step, ended EventKind }{
	Failover:   {EventFailoverBegins, EventFailoverStep, EventFailoverEnded},
	Switchover: {EventSwitchoverBegins, EventSwitchoverStep, EventSwitchoverEnded},
}

// statusEvents are the kinds of what observations say.
var statusEvents = map[Status]EventKind{
	StatusUp: EventNodeUp, StatusWaiting: EventNodeWaiting, StatusDown: EventNodeDown, StatusQuarantined: EventNodeQuarantined,
}
