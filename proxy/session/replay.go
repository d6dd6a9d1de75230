package session

import (
	"hash/crc32"
	"slices"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// replayLog keeps the batches in flight that may have to run on another server: those that a standby
// has got, and reads that the primary has got.
type replayBuffer struct {
	messageBuffer
	done int // messages[:done] are answered
	from int // messages[:from] are not needed any more; those up to done are of a transaction that is still open

	forwarded  responseCount // the client has so many answers of the oldest unanswered batch,
	resultSent bool          // or a row or an error of it
	slot       Slot          // the slot that has got them
	incomplete bool          // something of it was too large to keep, or must not run again
	pending    bool          // the batches wait for a connection to the primary
	toSkip     responseCount // answers of the primary that the client has had from the standby
}

// answerCount counts answers that are no rows and no errors, and notices.
type responseCount struct {
	responses, notices int32
	columns            uint32 // a checksum of the columns that they tell of
	refused            bool   // the client has an error in the place of all others up to ReadyForQuery
}

func (a *responseCount) any() bool { return a.responses > 0 || a.refused }

// reset empties the log and sets its other fields to those of next.
func (l *replayBuffer) reset(next replayBuffer) {
	next.messageBuffer = l.messageBuffer
	next.clear()
	*l = next
}

// record keeps a message that was sent.
func (l *replayBuffer) record(m *message, b []byte) {
	k := *m
	k.prepared = false // on the next server
	l.incomplete = l.incomplete || m.received < m.n || len(l.buf)+len(b) > maxQueued
	if l.incomplete {
		if !m.endsBatch() && !m.beginsReadOnlyTx() {
			return
		}
		b, k.received = nil, 0 // what tells of the transaction's state is enough
	}
	k.off = len(l.buf)
	l.buf = append(l.buf, b...)
	l.messages = append(l.messages, k)
}

// batchAnswered is called when the oldest unanswered batch was answered.
func (l *replayBuffer) batchAnswered() {
	for l.done < len(l.messages) {
		l.done++
		if l.messages[l.done-1].endsBatch() {
			break
		}
	}
	l.resultSent, l.forwarded = false, responseCount{}
}

// trim forgets the batches that were answered.
func (l *replayBuffer) trim() {
	l.from = l.done // they do not run again, also if others behind them do
	if l.done == len(l.messages) {
		next := *l
		next.from, next.done, next.incomplete = 0, 0, false
		l.reset(next)
	}
}

// forgetReads removes answered reads from the log. It keeps what has made the transaction's state.
func (l *replayBuffer) forgetReads() {
	kept, size, done, full := 0, 0, l.done, false
	for i := range l.messages {
		m := l.messages[i]
		ends := m.typ == pgwire.Sync || m.typ == pgwire.Flush
		if i < l.from || i < l.done && (m.isRead() || ends && !full) {
			done--
			continue
		}
		full = !ends && m.typ != pgwire.Query
		size += copy(l.buf[size:], l.buf[m.off:m.off+m.received])
		m.off = size - m.received
		l.messages[kept] = m
		kept++
	}
	clear(l.messages[kept:])
	l.messages, l.buf, l.done, l.from = l.messages[:kept], l.buf[:size], done, 0
}

// isRead reports a message that changes nothing in its transaction.
func (m *message) isRead() bool {
	switch m.typ {
	case pgwire.Query, pgwire.Execute:
		v := m.verdict
		return v != nil && (v.Read || v.Quiet || v.Effects == lb.EffectExecute && v.Inner) // readQuery has looked at what EXECUTE runs
	case pgwire.Parse, pgwire.Bind:
		return m.st != nil && m.st.verdict.Read
	case pgwire.Describe, pgwire.Close:
		return true
	}
	return false
}

// deallocates reports a Query that is DEALLOCATE and nothing else.
func (m *message) deallocates() bool {
	return m.typ == pgwire.Query && m.verdict != nil && m.verdict.Statements == 1 && m.verdict.Effects == lb.EffectDeallocate
}

// replayOnPrimary runs all unanswered batches of the standby on the primary. The client does not see
// what the standby still answers.
func (c *Core) replayOnPrimary() {
	c.exchange.scheduleReplay()
	if c.exchange.conn(Primary).attached() {
		c.sendReplay()
	} else {
		c.router.requestConn(Primary)
	}
}

// leaveForPrimary has the log wait for the primary.
func (x *exchange) scheduleReplay() {
	s, b := x.server[Standby], &x.input.batch
	if s.attached() && (x.busy() == Standby || b.slot == Standby || x.readOnlyTx.open) {
		s.hideResponses()
		x.leaveStandby()
	}
	if b.flushed = false; b.slot == Standby {
		b.slot = Primary
	}
	x.replay.pending = true
}

// replays reports that the log waits for the primary.
func (x *exchange) replayPending() bool { return x.replay.pending }

// leaveStandby ends the batch and the transaction that are open on the standby.
func (x *exchange) leaveStandby() {
	s := x.server[Standby]
	if x.input.batch.open && x.input.batch.slot == Standby || s.input == inputSkipped {
		x.server[Standby].injectSync()
	}
	if x.readOnlyTx.open {
		x.server[Standby].injectQuery("ROLLBACK", purposeRollback)
		s.rollingBack = true
	}
}

// sendReplay sends the logged batches to the primary if that may have them now.
func (c *Core) sendReplay() {
	if c.exchange.conn(Primary).status != serverReady { // it is about to close the connection: the next one gets them
		return
	}
	if c.exchange.replayNeedsData() && (c.router.awaitsVisibility() || c.exchange.failReplayIfRejected()) { // what the standby has shown may be missing here
		return
	}
	c.exchange.sendReplayBuffer()
}

// replayFails answers the logged batches with the error of the batch, if it has one.
func (x *exchange) failReplayIfRejected() bool {
	raw := x.input.batch.failure
	if raw == nil {
		return false
	}
	if x.readOnlyTx.open {
		x.env.NotePrimaryOnly(x.readOnlyTx.first)
	}
	x.input.batch.failure, x.input.batch.visibilityFailures = nil, 0
	x.failReplay(raw)
	return true
}

// sendLog sends the logged batches to the primary. The log keeps them, since that may be lost, too.
func (x *exchange) sendReplayBuffer() {
	replay, p := &x.replay, x.server[Primary]
	x.applySettings(Primary)
	x.keepWarnings()
	x.beginReadOnly()
	if replay.from < len(replay.messages) {
		x.sequences.discardForeign(p, replay.messages[replay.from:])
		p.discardForeignPlans(x.env, replay.messages[replay.from:], x.settings.currentParseKey(p)) // a Query drops the unnamed statement, which readyToReplay prepares
	}
	if !x.preparer(Primary).readyToReplay(replay.messages[replay.from:]) {
		return
	}
	answered, first := x.readOnlyTx.answered, x.readOnlyTx.first
	if answered && x.readOnlyTx.usesTime {
		x.writableCold().retimed = retimedTx{open: true, first: first}
	}
	x.readOnlyTx = standbyTransaction{}
	replay.pending, replay.resultSent, replay.toSkip, replay.slot = false, false, replay.forwarded, Primary
	p.beginProof(x.sharing.Proof)
	fresh := true
	for i := replay.from; i < len(replay.messages); i++ {
		m := replay.messages[i] // what is sent in its place is for this server
		if i < replay.done && m.deallocates() {
			continue // the name is free in the session, and may be here
		}
		if fresh {
			x.applySettings(Primary)
		}
		fresh = m.endsBatch()
		if x.readOnlySession.on && !x.checkReadOnly(&m, m.bytes(replay.buf)) { // a replay does not wait
			m.refused = refusedNoCatalog
		}
		x.send(Primary, &m, m.bytes(replay.buf), -1, i < replay.done)
	}
	if !fresh && x.input.batch.open { // the rest of the last batch is still to come
		x.input.batch.state = batchOnPrimary
	}
	if p.clientPending == 0 {
		replay.toSkip = responseCount{}
	}
	if answered { // it can go on only if it is READ COMMITTED here, as the server's settings may have it; the client's messages wait
		const sql = "SELECT 1 / (pg_catalog.current_setting('transaction_isolation') LIKE 'read %')::pg_catalog.int4"
		p.inject(pgwire.AppendQuery(nil, sql), pendingResponse{kind: pgwire.Query, purpose: purposeIsolation, verdict: first})
		x.txCheckPending = true
	}
}

// replaysData reports that the logged batches, or what is queued behind them in their transaction, need data.
func (x *exchange) replayNeedsData() bool {
	replay := &x.replay
	return x.readOnlyTx.open && len(x.input.queued) > 0 || slices.ContainsFunc(replay.messages[replay.done:], func(m message) bool { return accessesData(&m) })
}

// columnsIn returns a checksum of the columns that an answer tells of, 0 if it tells of none.
func columnsIn(typ byte, body []byte) uint32 {
	if typ != pgwire.RowDescription {
		return 0
	}
	return crc32.Checksum(body, castagnoli)
}

// castagnoli is the checksum that processors have an instruction for. The tables of others would be out of the caches.
var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// skipAnswer keeps an answer of the primary from the client, which has had it from the standby. A migration may have come
// in between: it is what makes a standby cancel a read. Rows of the new columns would stand under the names of the old
// ones, so the client gets an error instead. That is left out where the server would go on behind the error as
// PostgreSQL would not: inside of a transaction, and of a batch that has not ended, or that writes.
func (x *exchange) skipResponse(typ byte, body []byte) {
	replay, p := &x.replay, x.server[Primary]
	if replay.toSkip.refused {
		return
	}
	replay.toSkip.responses--
	replay.toSkip.columns -= columnsIn(typ, body)
	open := p.tx != pgwire.TxIdle || p.txState != txOutside || replay.incomplete || x.input.batch.open && x.input.batch.slot == Primary
	if replay.toSkip.responses > 0 || replay.toSkip.columns == 0 || open {
		return
	}
	x.toClient(Primary, proxyError(pgerrcode.SerializationFailure, "the columns of the result have changed while a standby worked on it, try again"))
	x.env.Failed(Primary, false)
	replay.resultSent = true
	x.settings.noteError(true)
	replay.toSkip.refused = true
}

// resumeReplay goes on with a replay that has waited for what the standby has shown. Meanwhile the connection may have gone.
func (c *Core) resumeReplay() {
	switch p := c.exchange.conn(Primary); {
	case !c.exchange.replayPending() || c.router.requestedSlot() != None:
	case !p.attached():
		c.router.requestConn(Primary)
	case p.describing == 0:
		c.sendReplay()
	}
}

// recordOnStandby logs a message sent to the standby, and follows the read-only transaction there.
func (x *exchange) recordOnStandby(m *message, b []byte) {
	x.replay.slot = Standby
	x.replay.record(m, b)
	if r := &x.readOnlyTx; r.open || m.beginsReadOnlyTx() {
		r.note(m)
		r.answered = r.answered || x.replay.incomplete
	}
}

// recordRead logs a message sent to the primary, so that the next primary can run it if this one is
// lost (lost_statements.go, rule 2).
func (x *exchange) recordOnPrimary(m *message, b []byte) {
	replay := &x.replay
	switch {
	case replay.incomplete:
	case x.server[Primary].tx != pgwire.TxIdle || len(replay.buf)+len(b) > maxQueued || x.server[Primary].setupPending == 0 && !x.statements.repeatable(m):
		replay.reset(replayBuffer{incomplete: true, toSkip: replay.toSkip, slot: Primary})
	default:
		replay.slot = Primary
		replay.record(m, b)
	}
}

// failReplay answers the logged batches with an error, because there is no primary. If their
// transaction was open before, it is lost, and what is queued behind them fails with it.
func (x *exchange) failReplay(raw []byte) {
	replay := &x.replay
	messages, done := replay.messages, replay.done
	begun := x.readOnlyTx.open && slices.ContainsFunc(messages[replay.from:done], func(m message) bool { return m.beginsReadOnlyTx() })
	*replay = replayBuffer{}
	x.readOnlyTx = standbyTransaction{}
	if begun {
		x.writableCold().lostTx.set(txFailed, nil)
	}
	failed := false
	for i := done; i < len(messages); i++ {
		m := &messages[i]
		x.statements.cancel(m.changeSeq)
		if !failed {
			x.toClient(None, raw)
			failed = true
		}
		if m.endsBatch() && !m.replacesFlush {
			x.sendReady()
			failed = false
		}
	}
	switch {
	case failed: // the end of the batch is still to come
		x.skipQueued()
	case begun && len(x.input.queued) > 0:
		x.failBatch(raw)
	}
}

// readOnlyInFlight reports that a BEGIN READ ONLY has not been answered yet.
func (l *replayBuffer) readOnlyInFlight() bool {
	return slices.ContainsFunc(l.messages[l.done:], func(m message) bool { return m.beginsReadOnlyTx() })
}

// moves reports a transaction that was opened on the standby and is being moved to the primary, whose first answer has not come.
func (x *exchange) txMoving() bool { return x.replay.slot == Primary && x.replay.from < x.replay.done }

// keepsAll reports that the log has all of what is in flight.
func (x *exchange) replayComplete() bool { return !x.replay.incomplete }

// tooLarge reports that messages of that size could not run again on the primary if a standby failed.
func (x *exchange) tooLarge(size int) bool { return len(x.replay.buf)+size > maxQueued }

// setupDone is called when the primary has answered all of its setup, or may have run what is behind it. From now on logged
// messages may have run, so that writes must not run again.
func (x *exchange) setupDone() {
	l := &x.replay
	if l.slot != Primary || l.incomplete || l.pending {
		return
	}
	for i := l.done; i < len(l.messages); i++ {
		if !x.statements.repeatable(&l.messages[i]) {
			l.reset(replayBuffer{incomplete: true, toSkip: l.toSkip, slot: Primary})
			return
		}
	}
}

// primaryAnswered is called when the primary has answered a batch. all: it owes the client nothing more.
func (l *replayBuffer) primaryAnswered(all bool) {
	switch {
	case all:
		l.done = len(l.messages)
		l.resultSent, l.forwarded, l.incomplete = false, responseCount{}, false
		l.trim()
	case !l.incomplete:
		l.batchAnswered()
		l.trim()
	}
}

// denyOnStandby reports the statements of the failed batch to Env.DenyOnStandby.
func (l *replayBuffer) denyOnStandby(env Env) {
	var last *statement
	for i := l.done; i < len(l.messages); i++ {
		m := &l.messages[i]
		switch {
		case m.received == 0: // it was not kept
		case m.typ == pgwire.Query:
			if sql, _, ok := pgwire.CString(m.bytes(l.buf)[pgwire.HeaderLen:]); ok {
				env.DenyOnStandby(sql)
			}
		case m.st != nil && m.st != last:
			env.DenyOnStandby(m.st.sqlText())
			last = m.st
		}
		if m.endsBatch() {
			return
		}
	}
}

// mayWriteNow reports a logged message that may write by the present catalog.
func (l *replayBuffer) mayWriteNow(n *statements, m message) bool {
	if m.verdict == nil || !m.verdict.Evaluates {
		return false
	}
	sql := m.sqlText(l.buf)
	if sql == nil {
		return false
	}
	m.verdict = n.verdictOn(sql)
	return !n.repeatable(&m)
}
