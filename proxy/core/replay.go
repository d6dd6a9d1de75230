package core

import (
	"hash/crc32"
	"slices"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// replayBuffer holds the batches in flight that may have to run again on another connection. These are the
// batches sent to a standby, and those sent to the primary that are safe to repeat. A write is kept too while
// the primary cannot have started it (see setupDone).
type replayBuffer struct {
	messageBuffer
	done int // messages[:done] have been answered
	// from is the index of the first message to send again in a replay. messages[from:done] have been
	// answered, but are kept because their transaction is still open.
	from int

	forwarded  responseCount // responses of the oldest unanswered batch that the client has received
	completed  uint16        // statements of that batch that a standby has completed
	resultSent bool          // the client has received a row or an error for the oldest unanswered batch
	slot       Slot          // slot to which the messages were sent
	incomplete bool          // a message was too large to keep or must not run again
	pending    bool          // the batches are waiting to be sent to the primary
	rehearsed  bool          // the primary has been sent the statements of rehearse
	lostOnce   bool          // the oldest unanswered batch has lost a connection
	toSkip     responseCount // responses to skip during replay, because the client already has them
}

// responseCount counts the responses of a batch that the client has received, so that they can be skipped if
// the batch runs again. Rows and errors are not counted.
type responseCount struct {
	responses, notices int32
	columns            uint32 // sum of the checksums of the RowDescription messages, to detect changed columns
	refused            bool   // the core sent an error, so skip all responses until ReadyForQuery
}

func (a *responseCount) any() bool { return a.responses > 0 || a.refused }

// reset empties the buffer but keeps its storage. The fields other than the message storage take their values
// from next.
func (l *replayBuffer) reset(next replayBuffer) {
	next.messageBuffer = l.messageBuffer
	next.clear()
	*l = next
}

// record adds a message that was sent to the buffer. If the message does not fit, it marks the buffer as
// incomplete.
func (l *replayBuffer) record(m *message, b []byte) {
	k := *m
	k.prepared = false // the next server may not have the statement
	l.incomplete = l.incomplete || m.received < m.n || len(l.buf)+len(b) > maxQueued
	if l.incomplete {
		if !m.endsBatch() && !m.beginsStandbyTx() {
			return
		}
		b, k.received = nil, 0 // keep only the metadata needed to track batches and transactions
	}
	k.off = len(l.buf)
	l.buf = append(l.buf, b...)
	l.messages = append(l.messages, k)
}

// insertAnswered adds a Query that counts as answered, ahead of the unanswered batches. Unless the buffer is empty, it must
// be about to be sent to the primary, because forget needs the bytes in the order of the messages.
func (l *replayBuffer) insertAnswered(m message, b []byte) {
	m.off, l.buf = len(l.buf), append(l.buf, b...)
	l.messages = slices.Insert(l.messages, l.done, m)
	l.done++
}

// batchAnswered marks the oldest unanswered batch as answered.
func (l *replayBuffer) batchAnswered() {
	for l.done < len(l.messages) {
		l.done++
		if l.messages[l.done-1].endsBatch() {
			break
		}
	}
	l.resultSent, l.forwarded, l.completed, l.lostOnce = false, responseCount{}, 0, false
}

// answered returns the messages that have been answered but belong to the open transaction.
func (l *replayBuffer) answered() []message { return l.messages[l.from:l.done] }

// voidFailed marks the messages of the oldest unanswered batch that follow its completed statements.
func (l *replayBuffer) voidFailed() {
	completed, needsSync := l.completed, l.completed > 0
	for i := l.done; i < len(l.messages); i++ {
		m := &l.messages[i]
		if m.void = completed == 0 && !(needsSync && m.typ == pgwire.Sync); m.runs() && !m.void {
			completed--
		}
		if m.endsBatch() {
			return
		}
	}
}

// trim discards the batches that have been answered.
func (l *replayBuffer) trim() {
	l.from = l.done // never send an answered batch again, even if later batches must be sent again
	if l.done == len(l.messages) {
		next := *l
		next.from, next.done, next.incomplete = 0, 0, false
		l.reset(next)
	}
}

// forget removes the void messages from the buffer. If reads is true it also removes the answered reads, because they need
// not run again if the transaction moves to the primary. It keeps the messages that built the transaction's state, such as
// BEGIN and SET LOCAL.
func (l *replayBuffer) forget(reads bool) {
	kept, size, done, full := 0, 0, l.done, false
	for i := range l.messages {
		m := l.messages[i]
		ends := m.typ == pgwire.Sync || m.typ == pgwire.Flush
		if i < l.from || i < l.done && (reads && m.isRead() || m.void || ends && !full) {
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

// isRead reports whether the message leaves the state of its transaction unchanged.
func (m *message) isRead() bool {
	switch m.typ {
	case pgwire.Query, pgwire.Execute:
		v := m.verdict
		// An SQL EXECUTE counts as a read, because the core verified that its prepared statement is one
		// before it sent the message to the standby.
		return v != nil && (v.Read || v.Quiet || v.Effects == lb.EffectExecute && v.Inner)
	case pgwire.Parse, pgwire.Bind:
		return m.st != nil && m.st.verdict.Read
	case pgwire.Describe, pgwire.Close:
		return true
	}
	return false
}

// deallocates reports whether the message runs a single DEALLOCATE.
func (m *message) deallocates() bool {
	return m.runs() && m.verdict != nil && m.verdict.Statements == 1 && m.verdict.Effects == lb.EffectDeallocate
}

// replayOnPrimary runs the unanswered batches in the replay buffer on the primary. Any further responses from
// the standby are hidden from the client.
func (c *Core) replayOnPrimary() {
	c.exchange.scheduleReplay()
	if c.exchange.conn(Primary).attached() {
		c.sendReplay()
	} else {
		c.router.requestConn(Primary)
	}
}

// scheduleReplay abandons the work in progress on the standby and marks the replay buffer as waiting for the
// primary.
func (x *exchange) scheduleReplay() {
	s, b := x.server[Standby], &x.input.batch
	if s.attached() && (x.busy() == Standby || b.slot == Standby || x.inStandbyTx()) {
		s.hideResponses()
		x.leaveStandby()
	}
	if b.flushed = false; b.slot == Standby {
		b.slot = Primary
	}
	x.replay.pending = true
}

// replayPending reports whether batches are waiting to be replayed on the primary.
func (x *exchange) replayPending() bool { return x.replay.pending }

// leaveStandby ends the open batch and rolls back the open transaction on the standby.
func (x *exchange) leaveStandby() {
	s := x.server[Standby]
	if x.input.batch.open && x.input.batch.slot == Standby || s.input == inputSkipped {
		x.server[Standby].injectSync()
	}
	if x.standbyHasTx() {
		x.server[Standby].injectQuery("ROLLBACK", purposeRollback)
		s.rollingBack = true
	}
}

// sendReplay sends the batches in the replay buffer to the primary, unless they must wait.
func (c *Core) sendReplay() {
	if c.exchange.conn(Primary).status != serverReady { // the connection is closing; replay on the next one
		return
	}
	if c.exchange.readIsDoubtful() {
		c.exchange.openTx()
	}
	// A transaction that may write is new work for the primary.
	if c.router.isDraining() && c.exchange.replaysBalancedTx() {
		return
	}
	// Wait until the commits that the session saw on the standby are visible on the primary. If the core has
	// given up on that check, fail the batches instead.
	if c.exchange.replayNeedsData() && (c.router.awaitsVisibility() || c.exchange.failReplayIfRejected()) {
		return
	}
	c.exchange.sendReplayBuffer()
}

// failReplayIfRejected checks whether the core has already decided to fail the current batch (batch.failure).
// If so, it answers the batches in the replay buffer with that error and returns true.
func (x *exchange) failReplayIfRejected() bool {
	raw := x.input.batch.failure
	if raw == nil {
		return false
	}
	if x.inStandbyTx() {
		x.env.NotePrimaryOnly(x.txOnStandby.first)
	}
	x.input.batch.failure, x.input.batch.visibilityFailures = nil, 0
	x.failReplay(raw)
	return true
}

// sendReplayBuffer sends the buffered batches to the primary. They stay in the buffer, because the primary
// connection may be lost too.
func (x *exchange) sendReplayBuffer() {
	replay, p := &x.replay, x.server[Primary]
	x.applySettings(Primary)
	x.keepWarnings()
	x.beginReadOnly()
	if replay.from < len(replay.messages) {
		x.sequences.discardForeign(p, replay.messages[replay.from:])
		// Send DISCARD PLANS before the statements are prepared below, because any simple query drops the
		// unnamed statement.
		p.discardForeignPlans(x.env, replay.messages[replay.from:], x.settings.currentParseKey(p))
	}
	if !x.readyToReplay() {
		return
	}
	replay.rehearsed, replay.completed = false, 0
	moved := x.txOnStandby
	usedStandby := !x.defersBegin() || moved.parked || moved.readOnStandby
	if moved.answered && moved.usesTime {
		x.writableCold().retimed = retimedTx{open: true, first: moved.first}
	}
	if x.endStandbyTx(); len(replay.answered()) > 0 {
		x.tx.beginMove()
	}
	replay.pending, replay.resultSent, replay.toSkip, replay.slot = false, false, replay.forwarded, Primary
	p.beginProof(x.sharing.Proof)
	skip := p.pending()
	x.sendAgain(replay.answered(), true)
	if x.replaysBalancedTx() || moved.failed || slices.ContainsFunc(replay.answered(), changesSetting) {
		x.resumeOnPrimary(&moved, skip, usedStandby)
	} else if moved.answered {
		x.checkIsolation(&moved)
	}
	if !moved.answered && !moved.failed {
		x.shortenTimerBeforeResult(&moved)
	}
	if x.sendAgain(replay.messages[replay.done:], false) && x.input.batch.open {
		x.input.batch.state = batchOnPrimary // the client has yet to send the rest of the last batch
	}
	p.reportWritesInFlight(x.env)
	if p.clientPending == 0 {
		replay.toSkip = responseCount{}
	}
}

// sendAgain sends messages of the replay buffer to the primary. answered is true if the client already has their
// responses. It returns true if the last batch is incomplete.
func (x *exchange) sendAgain(messages []message, answered bool) (open bool) {
	for _, m := range messages { // m is a copy, because send may rewrite the message for this connection
		if answered && m.deallocates() {
			// Skip a DEALLOCATE that has already succeeded. It could fail on the primary, which may not have
			// the statement.
			continue
		}
		if !open {
			x.applySettings(Primary)
		}
		open = !m.endsBatch()
		// The check needs the catalog, but messages that are sent again cannot wait for it. Refuse the
		// message.
		if x.readOnlySession.on && !x.checkReadOnly(&m, m.bytes(x.replay.buf)) {
			m.refused = refusedNoCatalog
		}
		x.send(Primary, &m, m.bytes(x.replay.buf), -1, answered)
	}
	return open
}

// checkIsolation sends a query that fails if the transaction on the primary is above READ COMMITTED. A transaction
// that has returned results on the standby cannot continue then, and the primary may have a different default
// isolation level. The client's next messages wait for the result. The query also shortens the timer of
// transaction_timeout (tx_timeout.go). r is the state that the transaction had on the standby.
func (x *exchange) checkIsolation(r *standbyTransaction) {
	const sql = "SELECT 1 / (pg_catalog.current_setting('transaction_isolation') LIKE 'read %')::pg_catalog.int4"
	x.server[Primary].inject(pgwire.AppendQuery(nil, x.shortenTxTimer(r)+sql), pendingResponse{kind: pgwire.Query, purpose: purposeIsolation, verdict: r.first})
	x.txCheckPending = true
}

// replayNeedsData reports whether the primary may be about to access data for the replay. That is the case if
// an unanswered message accesses data, or if the client has queued more messages for the moving
// transaction.
func (x *exchange) replayNeedsData() bool {
	replay := &x.replay
	return x.inStandbyTx() && len(x.input.queued) > 0 || slices.ContainsFunc(replay.messages[replay.done:], func(m message) bool { return accessesData(&m) })
}

// columnsIn returns the checksum of a RowDescription, or 0 for any other message type.
func columnsIn(typ byte, body []byte) uint32 {
	if typ != pgwire.RowDescription {
		return 0
	}
	return crc32.Checksum(body, castagnoli)
}

// castagnoli selects CRC-32C, which CPUs compute in hardware. Other polynomials need lookup tables, which
// would usually miss the CPU cache.
var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// skipResponse discards a response from the primary that the client already received before the batch was
// sent again.
//
// The result columns may have changed in between, because a schema change is one reason why a standby cancels
// a read. The new rows would then not match the RowDescription that the client has, so the client receives an
// error instead.
//
// That error is not sent inside a transaction (see changedColumnsInTx), or for a batch that is still open or may
// write. The server would not know about the error, and would keep running statements that the client considers
// aborted.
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
	x.toClient(Primary, proxyError(pgerrcode.SerializationFailure, "the result columns changed while the statement was running on a standby, try again"))
	x.env.Failed(Primary, false)
	replay.resultSent = true
	x.settings.noteError(true)
	replay.toSkip.refused = true
}

// changedColumnsInTx reports whether a replayed batch inside a transaction has other result columns than those
// that the client has received. The transaction must then be given up.
func (x *exchange) changedColumnsInTx() bool {
	skip := &x.replay.toSkip
	return skip.columns != 0 && skip.responses == 0 && !skip.refused && x.server[Primary].txState != txOutside
}

// abandonReplay is called before the primary connection is closed because a replayed transaction cannot continue.
// The batches then fail instead of running again.
func (x *exchange) abandonReplay() {
	x.replay.incomplete = true
	// If BEGIN has failed, a statement that was only declared to be a read may have committed a write.
	if p := x.server[Primary]; p.txState == txOutside {
		for i := p.head; i < len(p.responses); i++ {
			commits := &p.responses[i].outcome.commits
			commits[txInside] = commits[txInside] || commits[txOutside]
		}
	}
}

// resumeReplay tries again to send the batches that are waiting to be replayed on the primary, for example
// after the primary has made a standby's commits visible. It requests a primary connection if the session has
// none.
func (c *Core) resumeReplay() {
	switch p := c.exchange.conn(Primary); {
	case !c.exchange.replayPending() || c.router.requestedSlot() != None:
	case !p.attached():
		c.router.requestConn(Primary)
	case p.describing == 0:
		c.sendReplay()
	}
}

// recordOnStandby adds a message sent to the standby to the replay buffer, and updates the state of the
// transaction there.
func (x *exchange) recordOnStandby(m *message, b []byte) {
	x.replay.slot = Standby
	x.replay.record(m, b)
	imports := x.input.batch.imports
	if r, begins := &x.txOnStandby, m.beginsStandbyTx() || imports; begins || x.inStandbyTx() {
		if begins {
			x.tx.beginOnStandby()
		}
		if r.note(m); imports { // the transaction cannot move
			r.snapshot, r.answered, r.mayWrite = true, true, false
		}
		r.answered = r.answered || x.replay.incomplete
	}
}

// recordOnPrimary adds a message sent to the primary to the replay buffer, so that it can run again if the
// connection is lost (lost_statements.go, rule 2). It empties the buffer and marks it as incomplete instead
// if a transaction is open, the message does not fit, or the message is not safe to repeat. Any message is
// safe to repeat while the queries that set up the connection are unanswered (see setupDone).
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

// beginInFlight reports whether the BEGIN of a transaction on the standby is still unanswered.
func (l *replayBuffer) beginInFlight() bool {
	return slices.ContainsFunc(l.messages[l.done:], func(m message) bool { return m.beginsStandbyTx() })
}

// resultSent reports whether the client has received a row or an error of the oldest unanswered batch.
func (x *exchange) resultSent() bool { return x.replay.resultSent }

// replayComplete reports whether the replay buffer holds every message in flight.
func (x *exchange) replayComplete() bool { return !x.replay.incomplete }

// tooLarge reports whether size more bytes would overflow the replay buffer.
func (x *exchange) tooLarge(size int) bool { return len(x.replay.buf)+size > maxQueued }

// setupDone is called once the primary may have started to run the client's messages. That is normally when
// it has answered the queries that reset the connection and apply settings. Before that point even writes are
// safe to send again, but afterward they are not. setupDone therefore empties the replay buffer if it holds a
// message that must not run twice.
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

// primaryAnswered updates the buffer after the primary has completed a batch. all is true if no further
// client batch is in progress there.
func (l *replayBuffer) primaryAnswered(all bool) {
	switch {
	case all:
		l.done = len(l.messages)
		l.resultSent, l.forwarded, l.incomplete, l.lostOnce = false, responseCount{}, false, false
		l.trim()
	case !l.incomplete:
		l.batchAnswered()
		l.trim()
	default: // the next batch of the pipeline has not sent a result
		l.resultSent = false
	}
}

// denyOnStandby reports the statements of the batch that failed on the standby to Env.DenyOnStandby, so that
// they go to the primary for a limited time.
func (l *replayBuffer) denyOnStandby(env Env) {
	var last *statement
	for i := l.done; i < len(l.messages); i++ {
		m := &l.messages[i]
		switch {
		case m.received == 0: // the message's bytes were not kept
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

// mayWriteNow classifies a buffered message again with the current catalog, and reports whether it may write.
func (l *replayBuffer) mayWriteNow(n *statements, m message) bool {
	if m.verdict == nil || !m.verdict.Evaluates {
		return false
	}
	sql := m.sqlText(l.buf)
	if sql == nil {
		return false
	}
	m.verdict = n.verdictOn(sql)
	afterReportedDDL := m.verdict.PresumedQuiet && !m.verdict.Precaution
	return afterReportedDDL || !n.repeatable(&m)
}
