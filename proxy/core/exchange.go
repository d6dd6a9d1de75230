package core

import "github.com/pgproxy/pgproxy/internal/postgres/pgwire"

// exchange tracks the messages in flight: the messages sent to each server, the responses forwarded to the
// client, and the data needed to run a batch again on another server. lost_statements.go describes what
// happens when a server is lost.
type exchange struct {
	env        Env
	settings   *settings
	statements *statements
	sequences  *sequences
	input      *input
	phase      *phase

	server [numSlots]*server // noServer if the slot is empty
	out    [numSlots]Output  // output for each server; index None is the client
	replay replayBuffer

	txOnStandby     standbyTransaction
	tx              clientTx
	inFlightEffect  batchEffect // effect of the batches in flight on the session's state
	readOnlySession readOnlySession
	// txCheckPending is true while an internal query that may abort the primary's open transaction is in
	// flight. Client messages wait for its result.
	txCheckPending bool
	partialReply   Slot // slot whose message is partly forwarded to the client, or None

	reportedPID uint32 // process ID that the client was given at login; 0 if it is the backend's real one
	// sharing holds the schema version and the properties of the database, as Env.Sharing returned them just
	// before the last batch was classified.
	sharing Sharing
	// cold points to the shared, read-only noColdState until writableCold allocates a private one.
	cold *coldState
}

// coldState holds the fields of exchange that few sessions need. It is allocated on first write.
type coldState struct {
	unopened unopenedTx
	lostTx   lostTx
	missed   missedContext
	retimed  retimedTx
	long     *longStatement // long statement being streamed to the server, or nil
	// suspect is the prepared statement in whose place the client's own messages are running, or nil (second_try.go).
	suspect *autoStatement
	damage  *damage // see inspectDamage
	// deferred holds messages for the client that must wait until a partly forwarded server message is
	// complete.
	deferred []byte
}

// noColdState is the empty coldState that sessions share. It must not be modified.
var noColdState = &coldState{}

// writableCold returns the session's own coldState, allocating it if necessary.
func (x *exchange) writableCold() *coldState {
	if x.cold == noColdState {
		x.cold = &coldState{}
	}
	return x.cold
}

// begin initializes the exchange from the session's startup data.
func (x *exchange) begin(s *Start) {
	x.reportedPID, x.readOnlySession.on = s.PID, s.ReadOnly
	if s.ReadOnly {
		x.statements.refuseWrites()
	}
}

// attach puts a server connection into slot and returns its state.
func (x *exchange) attach(slot Slot, a Attachment) *server {
	s := (*server)(a.State)
	if s == nil {
		s = &server{}
	}
	if s.settings == "" {
		s.settings = x.settings.loginSettings(a.Name)
	}
	s.beginUse(slot, a, &x.out[slot])
	x.server[slot] = s
	return s
}

// conn returns the connection in slot, or noServer if the slot is empty.
func (x *exchange) conn(slot Slot) *server { return x.server[slot] }

// output returns the output for the server in slot, or for the client if slot is None.
func (x *exchange) output(slot Slot) *Output { return &x.out[slot] }

// standbyTx returns the state of the transaction on the standby.
func (x *exchange) standbyTx() *standbyTransaction { return &x.txOnStandby }

// awaitsTxCheck reports whether an internal query is in flight that decides if the transaction on the primary
// can continue.
func (x *exchange) awaitsTxCheck() bool { return x.txCheckPending }

// refusesWrites reports whether the session is read-only.
func (x *exchange) refusesWrites() bool { return x.readOnlySession.on }

// setSharing stores the schema version and the properties of the database that apply to the next batch.
// batchSharing returns them.
func (x *exchange) setSharing(s Sharing)   { x.sharing = s }
func (x *exchange) batchSharing() *Sharing { return &x.sharing }

// sendFinalError sends the client the error that ends the session. It sends nothing if a server message is
// only partly forwarded, because the error would land in the middle of that message.
func (x *exchange) sendFinalError(raw []byte) {
	if x.partialReply == None {
		x.toClient(None, raw)
	}
}

// busy returns the slot from which the client awaits responses, or None. At most one slot is busy at a time.
func (x *exchange) busy() Slot {
	switch {
	case x.server[Primary].clientPending > 0:
		return Primary
	case x.server[Standby].clientPending > 0:
		return Standby
	}
	return None
}

// txSlot returns the slot whose server is inside a transaction block, or None.
func (x *exchange) txSlot() Slot {
	switch {
	case x.server[Primary].inTx():
		return Primary
	case x.server[Standby].inTx():
		return Standby
	}
	return None
}

// toClient writes complete messages to the client. from is the server that caused them, or None. If another
// server's message is only partly forwarded, the new messages are held until it is complete.
func (x *exchange) toClient(from Slot, b []byte) {
	if len(b) > 0 && b[0] == pgwire.ErrorResponse {
		x.env.SentError()
	}
	if x.partialReply != None && x.partialReply != from {
		cold := x.writableCold()
		cold.deferred = append(cold.deferred, b...)
		return
	}
	x.out[None].write(b)
}

// outsideServerTx reports whether the next statement runs outside a transaction block on its server.
func (x *exchange) outsideServerTx() bool { return x.hasUnopenedTx() || x.status() == pgwire.TxIdle }

// pooled reports whether the session is in transaction mode.
func (x *exchange) pooled() bool { return x.statements.hasStore() }
