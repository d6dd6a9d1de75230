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
type replayLog struct {
	messageLog
	done int // messages[:done] are answered
	from int // messages[:from] are not needed any more; those up to done are of a transaction that is still open

	forwarded   answerCount // the client has so many answers of the oldest unanswered batch,
	told        bool        // or a row or an error of it
	slot        Slot        // the slot that has got them
	incomplete  bool        // something of it was too large to keep, or must not run again
	pending     bool        // the batches wait for a connection to the primary
	skipAnswers answerCount // answers of the primary that the client has had from the standby
}

// answerCount counts answers that are no rows and no errors, and notices.
type answerCount struct {
	answers, notices int32
	columns          uint32 // a checksum of the columns that they tell of
	refused          bool   // the client has an error in the place of all others up to ReadyForQuery
}

func (a *answerCount) any() bool { return a.answers > 0 || a.refused }

// reset empties the log and sets its other fields to those of next.
func (l *replayLog) reset(next replayLog) {
	next.messageLog = l.messageLog
	next.clear()
	*l = next
}

// record keeps a message that was sent.
func (l *replayLog) record(m *message, b []byte) {
	k := *m
	k.prepared = false // on the next server
	l.incomplete = l.incomplete || m.have < m.n || len(l.buf)+len(b) > maxQueued
	if l.incomplete {
		if !m.endsBatch() && !m.begins() {
			return
		}
		b, k.have = nil, 0 // what tells of the transaction's state is enough
	}
	k.off = len(l.buf)
	l.buf = append(l.buf, b...)
	l.messages = append(l.messages, k)
}

// batchAnswered is called when the oldest unanswered batch was answered.
func (l *replayLog) batchAnswered() {
	for l.done < len(l.messages) {
		l.done++
		if l.messages[l.done-1].endsBatch() {
			break
		}
	}
	l.told, l.forwarded = false, answerCount{}
}

// trim forgets the batches that were answered.
func (l *replayLog) trim() {
	l.from = l.done // they do not run again, also if others behind them do
	if l.done == len(l.messages) {
		next := *l
		next.from, next.done, next.incomplete = 0, 0, false
		l.reset(next)
	}
}

// forgetReads removes answered reads from the log. It keeps what has made the transaction's state.
func (l *replayLog) forgetReads() {
	kept, size, done, full := 0, 0, l.done, false
	for i := range l.messages {
		m := l.messages[i]
		ends := m.typ == pgwire.Sync || m.typ == pgwire.Flush
		if i < l.from || i < l.done && (m.isRead() || ends && !full) {
			done--
			continue
		}
		full = !ends && m.typ != pgwire.Query
		size += copy(l.buf[size:], l.buf[m.off:m.off+m.have])
		m.off = size - m.have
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
	c.exchange.leaveForPrimary()
	if c.exchange.conn(Primary).attached() {
		c.sendReplay()
	} else {
		c.placing.want(Primary)
	}
}

// leaveForPrimary has the log wait for the primary.
func (x *exchange) leaveForPrimary() {
	s, b := x.server[Standby], &x.input.batch
	if s.attached() && (x.busy() == Standby || b.slot == Standby || x.readOnly.open) {
		s.swallow()
		x.leaveStandby()
	}
	if b.flushed = false; b.slot == Standby {
		b.slot = Primary
	}
	x.log.pending = true
}

// replays reports that the log waits for the primary.
func (x *exchange) replays() bool { return x.log.pending }

// leaveStandby ends the batch and the transaction that are open on the standby.
func (x *exchange) leaveStandby() {
	s := x.server[Standby]
	if x.input.batch.open && x.input.batch.slot == Standby || s.input == inputSkipped {
		x.server[Standby].injectSync()
	}
	if x.readOnly.open {
		x.server[Standby].injectQuery("ROLLBACK", purposeRollback)
		s.rollingBack = true
	}
}

// sendReplay sends the logged batches to the primary if that may have them now.
func (c *Core) sendReplay() {
	if c.exchange.conn(Primary).status != serverReady { // it is about to close the connection: the next one gets them
		return
	}
	if c.exchange.replaysData() && (c.placing.awaitsShown() || c.exchange.replayFails()) { // what the standby has shown may be missing here
		return
	}
	c.exchange.sendLog()
}

// replayFails answers the logged batches with the error of the batch, if it has one.
func (x *exchange) replayFails() bool {
	raw := x.input.batch.failure
	if raw == nil {
		return false
	}
	if x.readOnly.open {
		x.env.NotePrimaryOnly(x.readOnly.first)
	}
	x.input.batch.failure, x.input.batch.lacking = nil, 0
	x.failReplay(raw)
	return true
}

// sendLog sends the logged batches to the primary. The log keeps them, since that may be lost, too.
func (x *exchange) sendLog() {
	log, p := &x.log, x.server[Primary]
	x.applySettings(Primary)
	x.keepWarnings()
	x.beginReadOnly()
	if log.from < len(log.messages) {
		x.sequences.own(p, log.messages[log.from:])
		p.ownPlans(x.env, log.messages[log.from:], x.settings.now(p)) // a Query drops the unnamed statement, which readyToReplay prepares
	}
	if !x.preparer(Primary).readyToReplay(log.messages[log.from:]) {
		return
	}
	answered, first := x.readOnly.answered, x.readOnly.first
	if answered && x.readOnly.timed {
		x.writableCold().retimed = retimed{open: true, first: first}
	}
	x.readOnly = readOnly{}
	log.pending, log.told, log.skipAnswers, log.slot = false, false, log.forwarded, Primary
	p.beginProof(x.sharing.Proof)
	fresh := true
	for i := log.from; i < len(log.messages); i++ {
		m := log.messages[i] // what is sent in its place is for this server
		if i < log.done && m.deallocates() {
			continue // the name is free in the session, and may be here
		}
		if fresh {
			x.applySettings(Primary)
		}
		fresh = m.endsBatch()
		if x.readsOnly.on && !x.checkReadOnly(&m, m.bytes(log.buf)) { // a replay does not wait
			m.refused = refusedNoCatalog
		}
		x.send(Primary, &m, m.bytes(log.buf), -1, i < log.done)
	}
	if !fresh && x.input.batch.open { // the rest of the last batch is still to come
		x.input.batch.state = batchOnPrimary
	}
	if p.live == 0 {
		log.skipAnswers = answerCount{}
	}
	if answered { // it can go on only if it is READ COMMITTED here, as the server's settings may have it; the client's messages wait
		const sql = "SELECT 1 / (pg_catalog.current_setting('transaction_isolation') LIKE 'read %')::pg_catalog.int4"
		p.inject(pgwire.AppendQuery(nil, sql), expect{kind: pgwire.Query, purpose: purposeIsolation, verdict: first})
		x.undecided = true
	}
}

// replaysData reports that the logged batches, or what is queued behind them in their transaction, need data.
func (x *exchange) replaysData() bool {
	log := &x.log
	return x.readOnly.open && len(x.input.queued) > 0 || slices.ContainsFunc(log.messages[log.done:], func(m message) bool { return looksAtData(&m) })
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
func (x *exchange) skipAnswer(typ byte, body []byte) {
	log, p := &x.log, x.server[Primary]
	if log.skipAnswers.refused {
		return
	}
	log.skipAnswers.answers--
	log.skipAnswers.columns -= columnsIn(typ, body)
	open := p.tx != pgwire.TxIdle || p.txState != txOutside || log.incomplete || x.input.batch.open && x.input.batch.slot == Primary
	if log.skipAnswers.answers > 0 || log.skipAnswers.columns == 0 || open {
		return
	}
	x.toClient(Primary, ownError(pgerrcode.SerializationFailure, "the columns of the result have changed while a standby worked on it, try again"))
	x.env.Failed(Primary, false)
	log.told = true
	x.settings.noteError(true)
	log.skipAnswers.refused = true
}

// resumeReplay goes on with a replay that has waited for what the standby has shown. Meanwhile the connection may have gone.
func (c *Core) resumeReplay() {
	switch p := c.exchange.conn(Primary); {
	case !c.exchange.replays() || c.placing.wants() != None:
	case !p.attached():
		c.placing.want(Primary)
	case p.describing == 0:
		c.sendReplay()
	}
}

// recordOnStandby logs a message sent to the standby, and follows the read-only transaction there.
func (x *exchange) recordOnStandby(m *message, b []byte) {
	x.log.slot = Standby
	x.log.record(m, b)
	if r := &x.readOnly; r.open || m.begins() {
		r.note(m)
		r.answered = r.answered || x.log.incomplete
	}
}

// recordRead logs a message sent to the primary, so that the next primary can run it if this one is
// lost (lost_statements.go, rule 2).
func (x *exchange) recordRead(m *message, b []byte) {
	log := &x.log
	switch {
	case log.incomplete:
	case x.server[Primary].tx != pgwire.TxIdle || len(log.buf)+len(b) > maxQueued || x.server[Primary].setupPending == 0 && !x.statements.repeatable(m):
		log.reset(replayLog{incomplete: true, skipAnswers: log.skipAnswers, slot: Primary})
	default:
		log.slot = Primary
		log.record(m, b)
	}
}

// failReplay answers the logged batches with an error, because there is no primary. If their
// transaction was open before, it is lost, and what is queued behind them fails with it.
func (x *exchange) failReplay(raw []byte) {
	log := &x.log
	messages, done := log.messages, log.done
	begun := x.readOnly.open && slices.ContainsFunc(messages[log.from:done], func(m message) bool { return m.begins() })
	*log = replayLog{}
	x.readOnly = readOnly{}
	if begun {
		x.writableCold().lostTx.lose(txFailed, nil)
	}
	failed := false
	for i := done; i < len(messages); i++ {
		m := &messages[i]
		x.statements.cancel(m.op)
		if !failed {
			x.toClient(None, raw)
			failed = true
		}
		if m.endsBatch() && !m.flush {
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
func (l *replayLog) readOnlyInFlight() bool {
	return slices.ContainsFunc(l.messages[l.done:], func(m message) bool { return m.begins() })
}

// moves reports a transaction that was opened on the standby and is being moved to the primary, whose first answer has not come.
func (x *exchange) moves() bool { return x.log.slot == Primary && x.log.from < x.log.done }

// keepsAll reports that the log has all of what is in flight.
func (x *exchange) keepsAll() bool { return !x.log.incomplete }

// tooLarge reports that messages of that size could not run again on the primary if a standby failed.
func (x *exchange) tooLarge(size int) bool { return len(x.log.buf)+size > maxQueued }

// setupDone is called when the primary has answered all of its setup, or may have run what is behind it. From now on logged
// messages may have run, so that writes must not run again.
func (x *exchange) setupDone() {
	l := &x.log
	if l.slot != Primary || l.incomplete || l.pending {
		return
	}
	for i := l.done; i < len(l.messages); i++ {
		if !x.statements.repeatable(&l.messages[i]) {
			l.reset(replayLog{incomplete: true, skipAnswers: l.skipAnswers, slot: Primary})
			return
		}
	}
}

// primaryAnswered is called when the primary has answered a batch. all: it owes the client nothing more.
func (l *replayLog) primaryAnswered(all bool) {
	switch {
	case all:
		l.done = len(l.messages)
		l.told, l.forwarded, l.incomplete = false, answerCount{}, false
		l.trim()
	case !l.incomplete:
		l.batchAnswered()
		l.trim()
	}
}

// denyOnStandby reports the statements of the failed batch to Env.DenyOnStandby.
func (l *replayLog) denyOnStandby(env Env) {
	var last *statement
	for i := l.done; i < len(l.messages); i++ {
		m := &l.messages[i]
		switch {
		case m.have == 0: // it was not kept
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
func (l *replayLog) mayWriteNow(n *statements, m message) bool {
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
