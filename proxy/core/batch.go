package core

import (
	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/lb"
)

// batch describes the current batch (the client's messages up to Sync, or one simple query) and its routing.
type batch struct {
	open  bool // the batch's last message has not been classified yet
	state batchState
	slot  Slot // destination; None until the batch is routed

	queriesChannels bool           // the batch may call pg_listening_channels
	queriesPrepared bool           // the batch may read pg_prepared_statements
	leavesState     bool           // a message already sent may change session state
	setterRefused   routing.Reason // why a standby may not run the batch's setter
	// endsLostTx is true if the batch is a Query whose first statement ends a transaction that no server has (lost_tx.go).
	endsLostTx bool
	// startSeq is the sequence number of the last change to the session's prepared statements before this
	// batch.
	startSeq uint64

	// These three fields only explain the route (route_reason.go).
	notRead       *lb.Verdict    // verdict on the first statement that is not a read, or nil
	unmovable     routing.Reason // why the batch would tie its transaction to a standby
	primaryChosen bool           // Env.Choose has returned the primary

	kind          batchKind
	fitsStandbyTx bool // a transaction on a standby can run every message
	hasSetter     bool // a message prepares or runs a setter
	// beginsBalanced is true if the batch has the BEGIN of a transaction that may write but can start on a standby.
	beginsBalanced bool
	examined       bool // the core has decided whether to prepare the batch as a plain read
	timed          bool // Preparation.BeginRead was called for the batch
	execute        bool // the batch contains Bind, Execute, Query or FunctionCall
	large          bool // the batch is too large to queue or replay
	// flushed is true if the messages up to a Flush were sent to a standby. The session keeps that connection
	// for the rest of the batch.
	flushed bool

	hint      lb.Target
	needsData bool // some statement in the batch reads or writes data
	// visibilityFailures counts how often the batch had to wait because a commit that the session saw on a
	// standby was not yet visible on the primary. See monotonicRead.
	visibilityFailures uint8
	readsOnPrimary     bool  // the batch goes to the primary even if it only reads
	connectFailures    uint8 // failed attempts to acquire a standby connection
	refreshesStandby   bool  // the batch waits under rule 3 of server_params.go
	// imports is true if the batch imports a snapshot of the server rareState.snapshotOn (snapshots.go). followsSnapshot is
	// true once the session has left the other servers.
	imports, followsSnapshot bool
	// leavesServer is true if the batch of a read-only session needs another host than that of its busy connection.
	leavesServer bool

	// failure, if not nil, is the ErrorResponse that the client receives instead of a result, because its
	// transaction cannot continue.
	failure []byte
	// writesRound identifies a sample of the primary's WAL position by its round number. A standby that has
	// replayed up to that position shows other sessions' writes to the tables that the batch reads. The value
	// InFlight means that the round is not known yet and must be looked up.
	writesRound uint64
	candidate   string // standby that was chosen but is not known to have caught up
	// standbyRun identifies the standby's current run (the time since its last start). It is recorded when
	// the batch is routed again because the standby may have restarted, so that this happens only once per
	// restart.
	standbyRun uint64
	// sampledRun is the run ID of the standby whose sampled position was checked to route the batch, or 0.
	sampledRun uint64
}

// maxConnectFailures limits the attempts to acquire a standby connection for one batch while the primary is
// draining. The limit is needed because every standby may refuse connections.
const maxConnectFailures = 8

// standbyFailed withdraws the batch from a standby that cannot run it. The batch goes to the primary, unless that is draining.
func (b *batch) standbyFailed(draining bool) {
	b.slot, b.state, b.candidate = None, max(b.state, batchRoutable), ""
	b.connectFailures++
	b.readsOnPrimary = !draining || b.connectFailures >= maxConnectFailures
}

// batchKind classifies a batch by the kind of server it needs. Each message has a kind, and the batch takes
// the highest one.
type batchKind uint8

const (
	batchNeutral batchKind = iota // only Sync, Flush, Close, Execute or Describe of a portal
	batchShows                    // one of pgproxy's SHOW commands, which any server can run
	batchReads                    // a statement known to be a read
	batchBegins                   // a BEGIN that a standby may run
	batchWrites                   // a statement not known to be a read
)

// batchState is the progress of a batch. Within a batch it only increases, so a batch that has started on the
// primary never moves to a standby.
type batchState uint8

const (
	batchCollecting batchState = iota // messages are queued until the destination can be chosen
	batchRoutable                     // enough messages are queued to choose the destination
	batchOnStandby                    // part of the batch was sent to a standby, none to the primary
	batchOnPrimary                    // part of the batch was sent to the primary
)

// setterFits reports whether the batch has a setter, and a transaction on a standby can run the batch.
func (b *batch) setterFits() bool { return b.hasSetter && b.fitsStandbyTx }

// begun reports whether any part of the batch has been sent to a server.
func (b *batch) begun() bool { return b.state >= batchOnStandby }

// reopen marks the batch as unfinished and as already started on the server in slot. It is called when that
// server discards messages after an error and is still waiting for a Sync. The server discards a Query too,
// so a Query that was already sent did not end the batch as it normally would.
func (b *batch) reopen(slot Slot) {
	if b.begun() {
		return
	}
	b.open, b.slot, b.state = true, slot, batchOnPrimary
	if slot == Standby {
		b.state = batchOnStandby
	}
}
