package session

import (
	"slices"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// What becomes of the batches that a lost server has not answered? PostgreSQL tells an outcome only by
// its answer. So the first of these rules that applies to a batch holds:
//
//  1. Nothing of it was sent: it stays queued, and runs on the next server.
//  2. Nothing in flight writes (repeatable), the client has no row and no error of it, and no transaction was
//     open on the primary: all of it runs again (replay.go). That includes a read-only transaction on the
//     standby which has answered no query.
//  3. It may have committed, or stands behind something that may have: 08007. So does what stands before that
//     in the same transaction.
//  4. Else it has done nothing that lasts: 40001. If it was in a transaction and does not end that, the session
//     is in a failed one (lost_tx.go) until the client ends it, and what follows there gets PostgreSQL's 25P02.
//
// Reads that were sent together with something of rules 3 and 4 do not run again: they could see what came
// behind them. If the client has a part of a message the session ends, since nothing can follow that.
//
// These rules need state that can be made again on another server. A session that has lost more than
// that ends (lost_state.go).

// ServerClosed tells the core that the connection in that slot has ended.
func (c *Core) ServerClosed(slot Slot) { c.serverLost(slot, "") }

// closeConn has the driver close a connection that cannot be used any more. why is as for serverLost.
func (c *Core) closeConn(slot Slot, why string) {
	c.detached = append(c.detached, Detachment{Slot: slot})
	c.serverLost(slot, why)
}

// serverLost ends the use of a connection and decides what becomes of its batches. The client's errors
// give the reason why; "": the connection was lost.
func (c *Core) serverLost(slot Slot, why string) {
	s := c.exchange.conn(slot)
	if !s.attached() {
		return
	}
	if slot == Primary && c.rare.shutdownCheck.open {
		c.rare.shutdownCheck.closed = true
		c.exchange.output(slot).discard()
		return
	}
	refused := s.status == serverRefused
	if refused { // nothing behind the setup has run
		c.settings.unpin(pinBound)
	}
	if s.clientPending > 0 || s.writing || s.input == inputSkipped || s.unsynced {
		c.router.noteResponse(slot) // the server may have done it, or a part of it
	}
	if slot == Primary {
		c.exchange.conn(Primary).reportLostWrites(c.env)
	}
	if slot == Primary && !refused {
		c.exchange.setupDone() // what was sent behind the setup may have run, though its answer has not come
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
		return // the batches wait for the primary already
	}
	open := s.unsynced || c.input.batch.open && c.input.batch.slot == slot && c.input.batch.begun()
	l := lossError{text: "the standby was lost while it answered"}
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
	if slot == Primary {
		if raw := c.exchange.stateLost(s, open, l); raw != nil {
			c.End(raw)
			return
		}
	}
	if c.exchange.recoverBatches(slot, s, open, l) {
		c.replayOnPrimary()
	}
	c.resumeReplay() // also where the client has gone, and sends nothing more
	c.listenOnOwnConn()
}

// recheckWrites classifies again what rule 2 would repeat. The schema may have changed since, so that a
// supposed read has written: the outcome of that is unknown.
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

// recoverBatches applies rules 2 to 4 to what a lost server has not answered. open: the end of the last
// batch was not sent. It returns true if what the log has runs again on the primary.
func (x *exchange) recoverBatches(slot Slot, gone *server, open bool, l lossError) (again bool) {
	replay := &x.replay
	unfinished := gone.clientPending > 0 || open
	repeatable := !replay.incomplete && !replay.resultSent
	switch {
	case slot == Primary:
		unfinished = unfinished || gone.tx != pgwire.TxIdle || x.txMoving()
		repeatable = repeatable && gone.tx == pgwire.TxIdle
	case x.readOnlyTx.open:
		unfinished = true
		repeatable = repeatable && !x.boundToStandby()
	default:
		unfinished = unfinished || x.input.batch.open && x.input.batch.slot == Standby
	}
	switch {
	case !unfinished:
	case !repeatable: // rules 3 and 4
		x.failLostBatches(slot, gone, open, l)
	default: // rule 2
		x.rollbackSettings()
		return true
	}
	return false
}

// lossError makes the errors about one lost server.
type lossError struct{ text string }

// error returns the error for a batch. code is 08007 or 40001.
func (l lossError) error(code string) []byte {
	if code == pgerrcode.TransactionResolutionUnknown {
		return proxyError(code, l.text+", the outcome of the statement is unknown")
	}
	return proxyError(code, l.text+", try again")
}

// lostBatch is a batch that a lost server has not answered to its end.
type lostBatch struct {
	responses  []pendingResponse
	outcome    txOutcome
	fromClient bool    // it is the client's, not our own
	open       bool    // its end was not sent
	failed     bool    // the client has an error of it,
	errorState txState // which has come in this state
}

// lostBatches returns the batches that a server has not answered.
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

// stateAfter returns the state behind the batch if it begins in that state.
func (b *lostBatch) stateAfter(state txState) txState {
	switch {
	case !b.failed:
		return b.outcome.stateAfter(state)
	case b.errorState == txOutside:
		return txOutside
	}
	return txFailed
}

// firstUncertain returns the index of the first batch of rule 3: whose outcome is unknown, or the first one
// of its transaction. It returns len(all) if there is none. state is that in which the first batch began.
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

// failLostBatches answers all that a lost server has not answered by rules 3 and 4.
func (x *exchange) failLostBatches(slot Slot, gone *server, open bool, l lossError) {
	x.forgetTransaction(slot)
	x.writableCold()
	all := lostBatches(gone, open)
	state := txStateOf(gone.tx)
	from := len(all)
	if slot == Primary { // nothing that a standby does lasts
		from = firstUncertain(all, state)
	}
	reported := gone.txState == txFailed // the client has been told that the transaction is gone
	for i := range all {
		b := &all[i]
		here := state // state in which its error comes
		if i == 0 {
			here = gone.txState
		}
		switch {
		case !b.fromClient:
			state = b.stateAfter(state)
			continue
		case i >= from: // rule 3
			if !b.failed {
				x.toClient(None, l.error(pgerrcode.TransactionResolutionUnknown))
			}
			if state = b.stateAfter(state); state != txOutside { // nothing may run without the start of its transaction
				state, reported = txFailed, true
			}
		case b.failed:
			state = b.stateAfter(state)
		default: // rule 4
			ends := b.outcome.statements == 1 && (b.outcome.last == commandCommit || b.outcome.last == commandRollback)
			x.toClient(None, l.error(pgerrcode.SerializationFailure))
			if ends || here == txOutside && b.stateAfter(state) == txOutside {
				state, reported = txOutside, false
			} else {
				state, reported = txFailed, true
			}
		}
		x.cold.lostTx.set(state, nil)
		for _, e := range b.responses {
			x.statements.cancel(e.changeSeq)
		}
		if b.open {
			x.skipQueued()
		} else {
			x.sendReady()
		}
	}
	if x.cold.lostTx.set(state, nil); state != txOutside && !reported {
		x.cold.lostTx.set(state, l.error(pgerrcode.SerializationFailure))
	}
	if state != txOutside || x.input.batch.slot == slot || !x.input.batch.begun() { // they mean something else now
		x.input.requeue(x.statements)
	}
}

// forgetTransaction forgets what the core knew of a transaction that is gone.
func (x *exchange) forgetTransaction(slot Slot) {
	if x.input.body.left > 0 && x.input.body.to == slot {
		x.input.body.to = None
	}
	x.replay.reset(replayBuffer{})
	x.readOnlyTx = standbyTransaction{}
	x.endRetimed()
	x.statements.forgetPortals()
	x.statements.bindPortal(nil, nil)
	x.rollbackSettings()
}

// rollbackSettings forgets the settings of a transaction that is gone or will run again.
func (x *exchange) rollbackSettings() {
	x.toClient(None, x.settings.restoreReported())
	x.settings.rollback()
	x.settings.noteError(false)
}
