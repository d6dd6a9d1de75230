package core

import (
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// This file answers batches that no server will run. missed_context.go has the rules for what follows such a batch.

// failBatch answers the queued batch with the ErrorResponse raw instead of sending it to a server.
func (x *exchange) failBatch(raw []byte) {
	in, inTx := x.input, x.status() != pgwire.TxIdle
	if !inTx && x.failAfterBegin(in.queued, raw) {
		in.discardQueued()
		return
	}
	x.beginFailure(raw, inTx)
	if x.missQueued(); x.sendFailure(raw) {
		return
	}
	single := len(in.queued) > 0 && in.queued[0].typ != pgwire.Sync && in.queued[0].endsBatch()
	x.skipQueued()
	if single {
		in.skipsToSync = false
		x.sendReady()
	}
}

// untouched reports whether the client has no response to any message in the buffer.
func (l *replayBuffer) untouched() bool {
	return len(l.answered()) == 0 && !l.forwarded.any() && !l.resultSent
}

// hasOnlyBegin reports whether the buffer holds nothing but a lone BEGIN of which the client has no response.
func (l *replayBuffer) hasOnlyBegin() bool {
	return l.untouched() && loneBegin(l.messages[l.done:]) != nil
}

// replaysOnlyCommands is like hasOnlyBegin for a batch of commands outside a transaction.
func (x *exchange) replaysOnlyCommands() bool {
	_, ok := x.commandsIn(x.replay.messages[x.replay.done:], x.replay.buf)
	return ok && x.replay.untouched() && !x.inStandbyTx()
}

// failAfterBegin answers a batch that has only BEGIN, and keeps the ErrorResponse raw for the next statement
// (missed_context.go, rule 2). It returns false for any other messages.
func (x *exchange) failAfterBegin(messages []message, raw []byte) bool {
	v := loneBegin(messages)
	if v == nil || x.settings.pinned(pinLock) { // success would suggest that the session still has its lock
		return false
	}
	tag := "BEGIN"
	if strings.HasPrefix(bareSummary(v), "start") {
		tag = "START TRANSACTION"
	}
	x.warnOf(raw, "The transaction has not begun on a server. Its next statement will fail with this error.")
	x.respond(messages, result{tag: tag})
	x.sendStatus(pgwire.TxInTransaction)
	x.failIdleTx(raw)
	return true
}

// failIdleTx fails the transaction of a client that awaits no response. Its next statement receives the ErrorResponse raw.
func (x *exchange) failIdleTx(raw []byte) {
	x.failTx(raw, true)
	x.loseTx(raw)
}

// failReplay answers the batches in the replay buffer with the ErrorResponse raw, because they cannot run on
// the primary. If they belong to a transaction that was already open, the transaction is lost and the queued
// messages fail too.
func (x *exchange) failReplay(raw []byte) {
	replay := x.replay
	unanswered := replay.messages[replay.done:]
	// The buffer decides this, because the transaction may already have been sent to a primary that was then lost.
	begun := slices.ContainsFunc(replay.answered(), func(m message) bool { return m.beginsStandbyTx() })
	x.replay = replayBuffer{}
	x.endStandbyTx()
	x.missUncommitted()
	x.rollbackSettings()
	if replay.hasOnlyBegin() && x.failAfterBegin(unanswered, raw) {
		x.input.requeue(x.statements)
		return
	}
	if begun {
		x.failTx(raw, true)
		if !onlyEndsTx(slices.Concat(unanswered, x.input.queued)) { // even a failed COMMIT ends its transaction
			x.loseTx(nil)
		}
	}
	for rest := unanswered; len(rest) > 0; {
		// Only the last batch can be a SET, because the next one waits for it.
		if replay.untouched() && x.status() == pgwire.TxIdle && x.answerCommands(rest, replay.buf, raw) {
			break
		}
		if rest = x.failFirstBatch(rest, replay.buf, raw); x.endIfChanged() {
			return
		}
	}
	switch {
	case begun && len(x.input.queued) > 0:
		x.failBatch(raw)
	case begun && len(unanswered) == 0:
		x.failIdleTx(raw)
	default: // the queued messages were classified as if the batches had succeeded
		x.input.requeue(x.statements)
	}
}

// failFirstBatch answers the first batch of messages, whose bytes are in buf, with the ErrorResponse raw. It returns the
// messages of the later batches.
func (x *exchange) failFirstBatch(messages []message, buf, raw []byte) (rest []message) {
	x.beginFailure(raw, x.inLostTx())
	for i := range messages {
		m := &messages[i]
		x.statements.cancel(m.changeSeq)
		if m.received > 0 {
			x.missBytes(m, m.bytes(buf))
		}
		if m.endsBatch() && !m.replacesFlush {
			if !x.sendFailure(raw) {
				x.sendReady()
			}
			return messages[i+1:]
		}
	}
	if x.missQueued(); !x.sendFailure(raw) { // the end of the batch has not been sent
		x.skipQueued()
	}
	return nil
}

// onlyEndsTx reports whether the only statement that the messages run is a COMMIT or ROLLBACK without AND CHAIN.
func onlyEndsTx(messages []message) bool {
	messages = slices.DeleteFunc(messages, func(m message) bool { return m.typ != pgwire.Query && m.typ != pgwire.Execute })
	if len(messages) != 1 {
		return false
	}
	v := messages[0].verdict
	return v != nil && v.Statements == 1 && v.Effects&(lb.EffectEnd|lb.EffectChain) == lb.EffectEnd
}

// missQueued records the queued messages as part of the failed batch. It stops at a message that a server would have
// rejected, because the rest of the batch would not have run there either.
func (x *exchange) missQueued() {
	for i := range x.input.queued {
		if x.input.queued[i].surelyRejected() {
			return
		}
		x.miss(&x.input.queued[i], nil)
	}
}

// skipQueued discards the queued messages after an error. As in PostgreSQL, the client's further messages are
// discarded up to the next Sync.
func (x *exchange) skipQueued() {
	x.input.skipsToSync = true
	for i := range x.input.queued {
		m := &x.input.queued[i]
		x.statements.cancel(m.changeSeq)
		if m.typ == pgwire.Sync {
			x.input.skipsToSync = false
			x.sendReady()
		}
	}
	x.input.discardQueued()
}

// skipMessage discards a message that follows an error, as PostgreSQL does until the next Sync. It answers
// the Sync with ReadyForQuery. b is the message, or the start of a large message of n bytes.
func (x *exchange) skipMessage(typ byte, b []byte, n int) {
	x.input.queuedLen += len(b)
	x.input.body.left, x.input.body.to = n-len(b), None
	switch {
	case typ == pgwire.Sync:
		x.input.skipsToSync, x.input.batch.flushed = false, false
		x.sendReady()
	case x.failing():
		m := x.statements.classify(typ, b, false)
		x.statements.cancel(m.changeSeq)
		x.missBytes(&m, b)
		x.endIfChanged()
	}
}
