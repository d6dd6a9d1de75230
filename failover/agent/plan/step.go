package plan

import "github.com/pgproxy/pgproxy/internal/cluster"

// Action is the kind of a Step.
type Action uint8

// These are the values of Action. Before an irreversible action runs, the leader must confirm that the
// cluster state is current (S3); see Irreversible.
const (
	ActionNone           Action = iota
	ActionStartPrimary          // start the server without standby.signal
	ActionStartStandby          // create standby.signal and start; follow Source, or keep the configured source if Source is ""
	ActionRestartPrimary        // stop the server, remove standby.signal, and start it on the same timeline
	ActionRestartStandby        // restart a standby with settings such as max_connections raised to the primary's
	ActionStopClean             // do a fast shutdown that is never escalated
	ActionStopHard              // escalate from fast to immediate shutdown to SIGKILL; create standby.signal
	ActionKill                  // SIGKILL all server processes, waiting at most 300 ms; create standby.signal
	ActionEndSenders            // terminate the WAL senders that delay a shutdown
	ActionCheckpoint            // run a checkpoint, so that the coming shutdown has little to write
	ActionDetach                // empty primary_conninfo and wait for the WAL receiver to exit
	ActionPromote               // promote the standby and wait until it is a primary on a new timeline
	ActionFollow                // set primary_conninfo and primary_slot_name to replicate from Source
	ActionRewind                // stop the server, run pg_rewind against Source, and start it as a standby
	ActionRebuild               // run pg_basebackup from Source, or agent.rebuild_command, and replace the old directories
	ActionFence                 // stop writes by restarting the primary as a standby without primary_conninfo
	ActionCleanUp               // remove what a rewind, rebuild or fence left on disk, once the server works again
	ActionConvert               // run pg_upgrade, and test the result on a private socket
	ActionUndoConvert           // end a conversion that is not committed; restore the old data directory, or set it aside
	ActionSwitchVersion         // stop the old server, and use the directories and programs of the new version from now on
	ActionExamine               // look for commits in the WAL that the cluster lacks; it changes nothing
)

// String returns the name of the action as used in test scripts, the pgproxy log and cluster.Local.Task.
func (a Action) String() string {
	switch a {
	case ActionNone:
		return "none"
	case ActionStartPrimary:
		return "start as primary"
	case ActionStartStandby:
		return "start as standby"
	case ActionRestartPrimary:
		return "restart as primary"
	case ActionRestartStandby:
		return "restart as standby"
	case ActionStopClean:
		return "stop cleanly"
	case ActionStopHard:
		return "stop"
	case ActionKill:
		return "kill"
	case ActionEndSenders:
		return "end senders"
	case ActionCheckpoint:
		return "checkpoint"
	case ActionDetach:
		return "detach"
	case ActionPromote:
		return "promote"
	case ActionFollow:
		return "follow"
	case ActionRewind:
		return cluster.TaskRewind
	case ActionRebuild:
		return "rebuild"
	case ActionFence:
		return "fence"
	case ActionCleanUp:
		return "settle"
	case ActionConvert:
		return "convert"
	case ActionUndoConvert:
		return "undo conversion"
	case ActionSwitchVersion:
		return "switch version"
	case ActionExamine:
		return "examine"
	}
	return "unknown"
}

// Irreversible reports whether the action needs the leader's confirmation, obtained less than one lease
// before it runs (S3). That keeps the agent from acting on a stale cluster state. A fence needs no
// confirmation, because it happens when no leader is reachable. Starting, detaching or redirecting a standby
// needs none, because those steps can be undone. Neither does a switch to a new version, for the same reason.
func (a Action) Irreversible() bool {
	switch a {
	case ActionStartPrimary, ActionRestartPrimary, ActionStopClean, ActionStopHard, ActionKill, ActionPromote,
		ActionRewind, ActionRebuild, ActionConvert, ActionUndoConvert:
		return true
	case ActionNone, ActionStartStandby, ActionRestartStandby, ActionEndSenders, ActionCheckpoint, ActionDetach, ActionFollow, ActionFence, ActionCleanUp,
		ActionSwitchVersion, ActionExamine:
	}
	return false
}

// Step is the next thing that the agent does. Why explains to the operator why the agent acts, or why it does
// nothing. Trouble is set if the situation needs an operator's attention.
type Step struct {
	Action    Action
	Source    string // backend to replicate, rewind or rebuild from
	Operation uint64 // ID of the failover or switchover that the step belongs to, or 0
	Recovery  uint64 // ID of the rebuild request (cluster.Recovery) that the step belongs to, or 0
	Restart   uint64 // ID of the restart request (cluster.Restart.Request) that the step belongs to, or 0
	InPlace   bool   // true if ActionRebuild removes the old data first
	// FromPrimary is true if ActionRebuild must use pg_basebackup.
	FromPrimary bool
	SetAside    bool    // true if ActionUndoConvert must not leave the old data directory in place
	Back        bool    // true if ActionSwitchVersion returns to the old version; SetAside then applies too
	Surplus     Surplus // the WAL that ActionExamine reads
	// For identifies the step and the cluster state that it is meant for. If it equals Attempt.For, the step
	// is a retry.
	For     string
	Why     string
	Trouble string
	Wants   string // see cluster.Local.WantsRebuild
}
