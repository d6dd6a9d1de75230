package core

import (
	"slices"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// When a server connection is lost, the core must resolve the batches that have no response. PostgreSQL
// reports an outcome only in its response, so the core applies the first matching rule to each batch:
//
//  1. If no part of the batch was sent, it stays queued and runs on the next server.
//  2. If no statement in flight writes (see repeatable), the client has received no row or error, and no
//     transaction was open on the primary, all batches run again (replay.go). This includes a read-only
//     transaction on the standby that has not returned a query result. lost_cause.go has two exceptions.
//  3. If the batch may have committed, or follows a batch that may have, it fails with SQLSTATE 08007. So do
//     earlier batches of the same transaction.
//  4. Otherwise the batch had no lasting effect and fails with SQLSTATE 40001. If it was inside a transaction
//     and does not end it, the session stays in a failed transaction (lost_tx.go) until the client ends it.
//     Further statements in that transaction receive PostgreSQL's 25P02.
//
// Reads pipelined with a batch under rule 3 or 4 do not run again, because they could see the effects of
// later statements. If the client has received only part of a message, the session ends, because no valid
// message can follow.
//
// These rules require that the session's state can be restored on another server. Otherwise the session ends
// (lost_state.go). It also ends if a failed batch would have changed that state (missed_context.go).

// ServerLost informs the core that the server connection in slot has been closed, and of the kind of loss.
func (c *Core) ServerLost(slot Slot, loss Loss) { c.serverLost(slot, loss, "") }

// closeConn asks the proxy to close an unusable connection and treats it as lost. why is the reason given in
// the client's errors, or "" for the default text.
func (c *Core) closeConn(slot Slot, why string) {
	c.detached = append(c.detached, Detachment{Slot: slot})
	c.serverLost(slot, LossOwn, why)
}

// serverLost empties the slot and replays or fails the batches that were in flight. why is the reason given
// in the client's errors. If it is "", the errors say that the connection was lost.
func (c *Core) serverLost(slot Slot, loss Loss, why string) {
	s := c.exchange.conn(slot)
	if !s.attached() {
		return
	}
	if slot == Primary && c.rare.shutdownCheck.open {
		c.rare.shutdownCheck.closed, c.rare.shutdownCheck.loss = true, loss
		c.exchange.output(slot).discard()
		return
	}
	refused := s.status == serverRefused
	// If the connection ended because a reset or a setting failed, the server ran none of the client's
	// messages. The session then has no state in this connection to lose.
	if refused {
		c.settings.unpin(pinBound)
	}
	if s.clientPending > 0 || s.writing || s.input == inputSkipped || s.unsynced {
		c.router.noteResponse(slot) // the server may have run some of the statements
	}
	if slot == Primary {
		c.exchange.abandonRehearsal(s)
		c.exchange.conn(Primary).reportLostWrites(c.env)
	}
	if slot == Primary && !refused {
		// Treat the reset and the settings as applied. Even if the server never answered those internal
		// queries, it may have run the client's messages that followed them.
		c.exchange.setupDone()
	}
	c.exchange.clearSlot(slot)
	c.exchange.output(slot).discard()
	switch {
	case c.phase == sessionClosed:
		return
	case s.bytesLeft > 0 && !s.dropping, slot == Primary && c.input.malformed:
		c.phase = sessionClosed
		return
	case slot == Standby && c.exchange.replayPending():
		return // the batches are already waiting to be replayed on the primary
	}
	open := s.unsynced || c.input.batch.open && c.input.batch.slot == slot && c.input.batch.begun()
	l := lossError{text: "the connection to the standby was lost"}
	if slot == Primary {
		if !refused {
			c.exchange.recheckWrites(s)
		}
		l.text = "the connection to the primary was lost"
		if c.exchange.refusesWrites() && !s.writable {
			l.text = "the connection to the standby was lost"
		}
	}
	if why != "" {
		l.text = why
	}
	if !refused {
		c.exchange.limitRepeats(s, loss, &l)
	}
	if slot == Primary {
		if raw := c.exchange.stateLost(s, open, l); raw != nil {
			c.End(raw)
			return
		}
	}
	if c.exchange.recoverBatches(slot, s, open, l) {
		c.replayOnPrimary()
	}
	// Resume any waiting replay now. The client may be gone, so no further input may arrive to trigger it.
	c.resumeReplay()
	c.listenOnOwnConn()
}

// recheckWrites classifies the messages that were in flight on the lost primary again, before they are sent a
// second time. After a schema change, a statement that was classified as a read may have written. If so, the
// batches are not sent again and are treated as possible writes.
func (x *exchange) recheckWrites(gone *server) {
	replay := &x.replay
	if replay.slot != Primary || replay.incomplete || !slices.ContainsFunc(replay.messages[replay.done:], func(m message) bool { return replay.mayWriteNow(x.statements, m) }) {
		return
	}
	replay.incomplete = true
	gone.openOutcome.assumeWrite()
	for i := gone.head; i < len(gone.responses); i++ {
		gone.responses[i].outcome.assumeWrite()
	}
}

// recoverBatches decides whether to send again or to fail the batches that a lost server did not complete
// (rules 2 to 4 at the top of this file). open is true if the end of the last batch was not sent. It returns
// true if the caller must send the batches again, to the primary.
func (x *exchange) recoverBatches(slot Slot, gone *server, open bool, l lossError) (again bool) {
	replay := &x.replay
	unfinished := gone.clientPending > 0 || open
	repeatable := !replay.incomplete && !replay.resultSent
	switch {
	case slot == Primary:
		unfinished = unfinished || gone.tx != pgwire.TxIdle || x.txMoving()
		repeatable = repeatable && gone.tx == pgwire.TxIdle
	case x.standbyHasTx():
		unfinished = true
		repeatable = repeatable && !x.boundToStandby()
	default:
		unfinished = unfinished || x.input.batch.open && x.input.batch.slot == Standby
	}
	switch {
	case !unfinished:
	case !repeatable && !open && (replay.hasOnlyBegin() || gone.tx == pgwire.TxIdle && x.replaysOnlyCommands()):
		x.failReplay(l.error(pgerrcode.SerializationFailure))
	case !repeatable: // the batches cannot run again, so report errors (rules 3 and 4)
		if gone.conflict != nil {
			l = *gone.conflict
			x.noteConflict(gone)
		}
		x.failLostBatches(slot, gone, open, l)
	default: // the batches are safe to run again (rule 2)
		// A move restores the savepoints and setters without the client's help.
		if !x.txOnStandby.mayWrite && !x.txMoving() && !slices.ContainsFunc(replay.answered(), changesSetting) {
			x.rollbackSettings()
		}
		return true
	}
	return false
}

// lossError builds the errors that the client receives for work that a server could not finish.
type lossError struct {
	text, detail string
	crashed      bool // the batch was running in a process that has crashed
}

// error returns the ErrorResponse for one batch. code is 08007 or 40001.
func (l lossError) error(code string) []byte {
	if l.crashed {
		return crashError(code)
	}
	if code == pgerrcode.TransactionResolutionUnknown {
		return proxyError(code, l.text+", the outcome of the statement is unknown")
	}
	return pgwire.AppendError(nil, pgwire.SeverityError, code, "pgproxy: "+l.text+", try again", l.detail, "")
}

// lostBatch is a batch that a lost server did not complete.
type lostBatch struct {
	responses  []pendingResponse
	outcome    txOutcome
	fromClient bool    // the client awaits a response; false for an internal batch
	open       bool    // the client's final Sync for the batch was not sent
	failed     bool    // the client has already received an error for the batch
	errorState txState // transaction state at the time of the batch's error
}

// lostBatches groups a connection's pending responses into batches. open is true if the end of the last batch
// was not sent.
func lostBatches(gone *server, open bool) (all []lostBatch) {
	b := lostBatch{}
	for i := gone.head; i < len(gone.responses); i++ {
		e := &gone.responses[i]
		b.responses = gone.responses[i-len(b.responses) : i+1]
		b.fromClient = b.fromClient || !e.hidden && e.kind != copyEnd
		switch e.kind {
		case pgwire.Query, pgwire.FunctionCall, pgwire.Sync:
			b.outcome, b.failed, b.open, b.errorState = e.outcome, e.failed, b.fromClient && e.hidden || e.replacesFlush, gone.txState
			all = append(all, b)
			b = lostBatch{}
		}
	}
	if b.fromClient || open {
		b.fromClient, b.open, b.outcome, b.failed, b.errorState = true, true, gone.openOutcome, gone.input == inputSkipped, gone.txState
		all = append(all, b)
	}
	return all
}

// stateAfter returns the transaction state after the batch, given the state before it.
func (b *lostBatch) stateAfter(state txState) txState {
	switch {
	case !b.failed:
		return b.outcome.stateAfter(state)
	case b.errorState == txOutside:
		return txOutside
	}
	return txFailed
}

// firstUncertain returns the index of the first batch whose outcome is unknown (rule 3), which is the first
// batch of the earliest transaction that may have committed. It returns len(all) if there is none. state is
// the transaction state before all[0].
func firstUncertain(all []lostBatch, state txState) int {
	began := 0
	for i := range all {
		b := &all[i]
		if state == txOutside {
			began = i
		}
		if !b.failed && b.fromClient && b.outcome.commits[state] {
			return began
		}
		state = b.stateAfter(state)
	}
	return len(all)
}

// failLostBatches sends the client an error for each of its batches that a lost server did not complete,
// unless the batch has already failed. The SQLSTATE is 08007 if the batch may have committed, and 40001
// otherwise (rules 3 and 4 at the top of this file).
func (x *exchange) failLostBatches(slot Slot, gone *server, open bool, l lossError) {
	x.forgetTransaction(slot)
	x.writableCold()
	all := lostBatches(gone, open)
	state := txStateOf(gone.tx)
	from := len(all)
	if slot == Primary { // a standby cannot have committed a write
		from = firstUncertain(all, state)
	}
	reported := gone.txState == txFailed // the client already knows that the transaction failed
	for i := range all {
		b := &all[i]
		here := state // transaction state in which the batch's error occurs
		if i == 0 {
			here = gone.txState
		}
		switch {
		case !b.fromClient:
			state = b.stateAfter(state)
			continue
		case i >= from: // the batch may have committed (rule 3 at the top of this file)
			if !b.failed {
				x.failLostBatch(b, l.error(pgerrcode.TransactionResolutionUnknown), here)
			}
			if state = b.stateAfter(state); state != txOutside { // the rest of the transaction must not run on its own
				state, reported = txFailed, true
			}
		case b.failed:
			state = b.stateAfter(state)
		default: // the batch had no lasting effect (rule 4)
			ends := b.outcome.statements == 1 && (b.outcome.last == commandCommit || b.outcome.last == commandRollback)
			if x.failLostBatch(b, l.error(pgerrcode.SerializationFailure), here) {
				return
			}
			if ends || here == txOutside && b.stateAfter(state) == txOutside {
				state, reported = txOutside, false
			} else {
				state, reported = txFailed, true
			}
		}
		l.crashed = false // the later batches had not started
		if x.missesTx() {
			state, reported = txFailed, true
		}
		x.noteLostTx(state)
		for _, e := range b.responses {
			x.statements.cancel(e.changeSeq)
		}
		if b.open {
			x.skipQueued()
		} else {
			x.sendReady()
		}
		if x.endIfChanged() {
			return
		}
	}
	if x.noteLostTx(state); state != txOutside && !reported {
		x.failIdleTx(l.error(pgerrcode.SerializationFailure))
	}
	// Empty the queue, so that Client classifies its messages again. They were classified for a transaction
	// or connection that no longer exists.
	if state != txOutside || x.input.batch.slot == slot || !x.input.batch.begun() {
		x.input.requeue(x.statements)
	}
}

// failLostBatch sends the client the ErrorResponse raw for b, which has failed in the given state. It reports whether the
// session has ended.
func (x *exchange) failLostBatch(b *lostBatch, raw []byte, state txState) (ended bool) {
	x.beginFailure(raw, state != txOutside)
	for i := range b.responses {
		x.missResponse(&b.responses[i])
	}
	if b.open {
		x.missQueued()
	}
	return x.sendFailure(raw)
}

// forgetTransaction discards the core's state for a transaction that was lost or abandoned.
func (x *exchange) forgetTransaction(slot Slot) {
	if x.input.body.left > 0 && x.input.body.to == slot {
		x.input.body.to = None
	}
	x.replay.reset(replayBuffer{})
	x.endStandbyTx()
	x.endRetimed()
	x.statements.forgetPortals()
	x.statements.bindPortal(nil, nil)
	x.missUncommitted()
	x.rollbackSettings()
}

// rollbackSettings discards the uncommitted settings of a transaction that was lost or will be replayed, and
// reports the previous parameter values to the client.
func (x *exchange) rollbackSettings() {
	x.toClient(None, x.settings.restoreReported())
	x.settings.rollback()
	x.settings.noteError(false)
}
