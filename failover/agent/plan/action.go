package plan

import "github.com/pgproxy/pgproxy/internal/cluster"

// Action is the kind of a Step.
type Action uint8

// These are the values of Action. Each needs a row in the table actions.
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

	actionCount = iota
)

// traits is a set of properties of an Action.
type traits uint16

// The methods of Action with the same names explain the first six traits.
const (
	irreversible traits = 1 << iota
	confirmsLate
	confirmsAfterStop
	mayStopServer
	keepsUpstream
	restartsReplay

	// The remaining traits decide YieldsTo. An action that has neither of the first two is short, or must not be left
	// half done.

	interruptible // it can be canceled safely, and yields to an urgent action
	awaitsServer  // it lasts as long as the server works, and yields to a stop for safety
	urgent        // it does not wait for an interruptible action
	safetyStop    // it stops the server's writes, and does not wait for the server (S2, S7)
)

// actions has the name and the properties of each Action.
var actions = [actionCount]struct {
	name   string
	traits traits
}{
	ActionNone:           {"none", 0},
	ActionStartPrimary:   {"start as primary", irreversible | mayStopServer | awaitsServer},
	ActionStartStandby:   {"start as standby", mayStopServer | interruptible},
	ActionRestartPrimary: {"restart as primary", irreversible | confirmsAfterStop | mayStopServer | awaitsServer},
	ActionRestartStandby: {"restart as standby", mayStopServer | interruptible},
	ActionStopClean:      {"stop cleanly", irreversible | mayStopServer | awaitsServer | urgent},
	ActionStopHard:       {"stop", irreversible | mayStopServer | urgent | safetyStop},
	ActionKill:           {"kill", irreversible | mayStopServer | urgent | safetyStop},
	ActionEndSenders:     {"end senders", 0},
	ActionCheckpoint:     {"checkpoint", keepsUpstream | interruptible},
	ActionDetach:         {"detach", keepsUpstream | interruptible | urgent},
	ActionPromote:        {"promote", irreversible | confirmsLate | urgent},
	ActionFollow:         {"follow", interruptible},
	ActionRewind:         {cluster.TaskRewind, irreversible | confirmsAfterStop | mayStopServer | restartsReplay | interruptible},
	ActionRebuild:        {"rebuild", irreversible | confirmsLate | confirmsAfterStop | mayStopServer | keepsUpstream | restartsReplay | interruptible},
	ActionFence:          {"fence", mayStopServer | urgent | safetyStop},
	ActionCleanUp:        {"settle", keepsUpstream | interruptible},
	ActionConvert:        {"convert", irreversible | mayStopServer},
	ActionUndoConvert:    {"undo conversion", irreversible | mayStopServer},
	ActionSwitchVersion:  {"switch version", mayStopServer | urgent},
	ActionExamine:        {"examine", keepsUpstream | interruptible},
}

func (a Action) has(t traits) bool { return actions[a].traits&t != 0 }

// String returns the name of the action as used in test scripts, the pgproxy log and cluster.Local.Task.
func (a Action) String() string {
	if a >= actionCount {
		return "unknown"
	}
	return actions[a].name
}

// Irreversible reports whether the action needs the leader's confirmation, obtained less than one lease
// before it runs (S3). That keeps the agent from acting on a stale cluster state. A fence needs no
// confirmation, because it happens when no leader is reachable. Starting, detaching or redirecting a standby
// needs none, because those steps can be undone. Neither does a switch to a new version, for the same reason.
func (a Action) Irreversible() bool { return a.has(irreversible) }

// ConfirmsLate reports whether an irreversible action asks for the confirmation itself, after its slow but
// reversible preparations.
func (a Action) ConfirmsLate() bool { return a.has(confirmsLate) }

// ConfirmsAfterStop reports whether the action asks the leader for another confirmation after it may have stopped
// the server.
func (a Action) ConfirmsAfterStop() bool { return a.has(confirmsAfterStop) }

// MayStopServer reports whether the action may leave the server stopped or restarted.
func (a Action) MayStopServer() bool { return a.has(mayStopServer) }

// KeepsUpstream reports whether a detached standby may still be reported as detached while the action runs (S5).
func (a Action) KeepsUpstream() bool { return a.has(keepsUpstream) }

// RestartsReplay reports whether the server replays from an earlier position after the action.
func (a Action) RestartsReplay() bool { return a.has(restartsReplay) }

// YieldsTo reports whether the agent cancels the running action a when it needs the action next.
func (a Action) YieldsTo(next Action) bool {
	if a.has(awaitsServer) {
		switchoverAbandoned := a == ActionStopClean && next == ActionRestartPrimary
		return next.has(safetyStop) || switchoverAbandoned
	}
	return a.has(interruptible) && next.has(urgent) && next != a
}
