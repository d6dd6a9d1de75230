package core

import (
	"cmp"
	"slices"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// Clients pipeline statements behind BEGIN or SET, because PostgreSQL has no reason to fail those. pgproxy can fail any
// batch, and cannot tell whether later input was sent before the client saw the error. So these rules depend only on
// the statements that the failure has kept from running ("missed"), and never on when the input arrives:
//
//  1. If they would have left a transaction open, the session is in a failed transaction (lost_tx.go).
//  2. A batch that has only BEGIN succeeds with a warning, and the next statement gets the error. Drivers do not roll
//     back after a failed BEGIN, so rule 1 would leave their connections unusable (fail_batch.go).
//  3. If they would have changed the session, the session ends. Inside a transaction, it ends only when the client tries
//     to commit the change, unless the change would have survived a rollback. A batch that has only commands such as SET
//     succeeds instead, and takes effect before the next statement (commands.go).
//  4. The prepared statements that they would have closed or replaced are dropped. The use of a statement that is
//     missing after such a failure is itself a failure under these rules.
//
// Every failure that pgproxy causes calls beginFailure, and then miss for each message up to the end of the batch:
//
//   - failBatch: a wait has timed out or was canceled, or a transaction cannot move to the primary.
//   - failReplay: the same, for batches that must run again.
//   - failLostBatches: a server connection was lost.
//   - failOnServer: a read-only session was refused, a limit has canceled the statement, or a standby could not finish it.
//   - answerInFailedTx: the transaction has failed for one of these reasons.

// missedContext follows the context that the client expects after pgproxy has failed one of its batches.
type missedContext struct {
	// cause is the ErrorResponse of the failure. It is nil once the batch and its transaction are over.
	cause   []byte
	failing bool // the current batch has failed
	overdue bool // pgproxy is canceling the running statement because of a limit

	inTx        bool // a transaction would be open if the missed statements had run
	uncommitted bool // the commit of that transaction would change the session
	changed     bool // the session would have changed

	// unprepared holds the effects of the statements whose Parse was missed, if they have any. It is nil until the
	// session has missed a Parse or PREPARE.
	unprepared map[string]contextEffect
}

// maxUnprepared limits missedContext.unprepared. A session that exceeds it ends.
const maxUnprepared = 256

// contextEffect is the effect of a query string on the statements that follow it.
type contextEffect struct {
	endsTx, rollsBack bool
	opensTx           bool // a transaction is open afterward
	changes           bool // the session changes when the transaction commits
	changesAtOnce     bool // the session changes even if the transaction rolls back
}

// txEffect returns only the effect of a query string on its transaction.
func txEffect(v *lb.Verdict) contextEffect {
	return contextEffect{endsTx: v.Effects&lb.EffectEnd != 0, rollsBack: v.Rollback, opensTx: v.OpensTx}
}

// add records the effect of a missed statement.
func (c *missedContext) add(e contextEffect) {
	c.uncommitted = (c.uncommitted || e.changes) && !e.rollsBack
	c.inTx = e.opensTx || c.inTx && !e.endsTx
	commits := e.endsTx || !c.inTx
	c.changed = c.changed || e.changesAtOnce || c.uncommitted && commits
}

// noteUnprepared records the effect of a statement that should exist under the given name.
func (c *missedContext) noteUnprepared(name string, e contextEffect) {
	if c.unprepared == nil {
		c.unprepared = make(map[string]contextEffect)
	}
	if delete(c.unprepared, name); e != (contextEffect{}) {
		c.unprepared[name] = e
	}
	c.changed = c.changed || len(c.unprepared) > maxUnprepared
}

// changedBy reports whether a query string may change the session. It ignores advisory locks, and a SELECT that
// only calls set_config, whose effect depends on its text.
func (own *settings) changedBy(v *lb.Verdict) bool {
	const changes = lb.EffectSet | lb.EffectResetAll | lb.EffectDiscardAll | lb.EffectMayChangeState | lb.EffectUnknownInSession |
		lb.EffectTemp | lb.EffectListen | lb.EffectWithHold
	// While the catalog is being read again, every statement has Asks. The cached catalog decides then.
	callsCode := v.LeavesState || v.Asks && !v.Unknown
	dropsPermanent := v.Effects&lb.EffectDDL != 0 && !own.pinned(pinTemporary)
	dropsState := !v.TwoPhase && !dropsPermanent && own.onlyOnPrimary(v)
	return v.Effects&changes != 0 || callsCode || dropsState
}

// effectOf returns the effect of the statement of m, whose verdict is v. sql is its query string, or nil if unknown.
func (x *exchange) effectOf(m *message, v *lb.Verdict, sql []byte) contextEffect {
	e := txEffect(v)
	if m.setter != nil {
		return e
	}
	e.changes, e.changesAtOnce = x.settings.changedBy(v) || v == pendingVerdict, v.Effects&lb.EffectSessionLock != 0 || v.MayLock
	if !e.changes && v.Effects&lb.EffectSetConfig != 0 {
		calls, ok := m.st.setConfig(x.env, sql)
		e.changes = !ok || slices.ContainsFunc(calls, func(call lb.ConfigChange) bool { return !call.Local })
	}
	return e
}

// beginFailure records that pgproxy fails the current batch with the ErrorResponse cause. inTx is true if a transaction
// block is open at the point of the failure. SQLSTATE 25P02 counts only if pgproxy has failed the transaction.
func (x *exchange) beginFailure(cause []byte, inTx bool) {
	if errorField(cause, 'C') != pgerrcode.InFailedSQLTransaction {
		x.failTx(cause, inTx)
	}
	x.cold.missed.failing = x.inFailure()
}

// failTx is like beginFailure for a client that has no batch in progress.
func (x *exchange) failTx(cause []byte, inTx bool) {
	c := &x.writableCold().missed
	if c.cause == nil {
		c.inTx = inTx || x.hasUnopenedTx()
	}
	c.cause = cause
	c.add(contextEffect{changes: x.settings.hasUncommitted()})
}

// missUncommitted records the changes of a transaction that pgproxy is about to give up.
func (x *exchange) missUncommitted() {
	if x.settings.hasUncommitted() {
		x.writableCold().missed.uncommitted = true
	}
}

// failing reports whether pgproxy has failed the current batch, and inFailure whether it has failed that batch or its
// transaction.
func (x *exchange) failing() bool   { return x.cold.missed.failing }
func (x *exchange) inFailure() bool { return x.cold.missed.cause != nil }

// miss records a message of the failed batch. sql is the query string of a Query, or nil if it is unknown. A statement
// counts at both Bind and Execute, because the core may know it at only one of them.
func (x *exchange) miss(m *message, sql []byte) {
	c := &x.cold.missed
	if !c.failing {
		return
	}
	v := m.verdict
	if m.typ != pgwire.Query && m.st != nil {
		if sql = m.st.sqlText(); v == nil {
			v = m.st.executed()
		}
	}
	dropsUnnamed := m.typ == pgwire.Query || m.typ == pgwire.Parse && m.name == ""
	if dropsUnnamed || m.typ == pgwire.Close && m.stmt {
		x.statements.set(m.name, nil)
	}
	switch {
	case m.typ == pgwire.Bind && v == nil:
		c.add(c.unprepared[m.name])
	case v == nil:
	case m.typ == pgwire.Parse:
		c.noteUnprepared(m.name, x.effectOf(m, v, sql))
		x.missNames(v)
	case m.typ == pgwire.Bind, m.typ == pgwire.FunctionCall, m.runs():
		c.add(x.effectOf(m, v, sql))
		x.missNames(v)
	}
}

// missNames applies rule 4 to PREPARE and DEALLOCATE.
func (x *exchange) missNames(v *lb.Verdict) {
	for _, name := range v.Renames {
		if v.Effects&lb.EffectPrepare != 0 {
			x.cold.missed.noteUnprepared(name, contextEffect{})
		}
		if v.Effects&lb.EffectDeallocate != 0 {
			x.statements.drop(name)
		}
	}
}

// missBytes is like miss, but takes the bytes of the message.
func (x *exchange) missBytes(m *message, b []byte) {
	sql, _, _ := pgwire.CString(b[min(len(b), pgwire.HeaderLen):]) // the Flush of awaitsRenames has no bytes
	x.miss(m, sql)
}

// missResponse is like miss for a message that was sent, and awaits the response e.
func (x *exchange) missResponse(e *pendingResponse) {
	if e.auto != nil { // the core has replaced a Query, or a Parse of the unnamed statement
		x.statements.set("", nil)
	}
	m := message{typ: e.kind, verdict: e.verdict, st: e.st, setter: e.setter}
	switch {
	case e.hidden:
		return
	case e.kind == pgwire.Parse && e.refused != notRefused: // it stands for any message of the extended protocol
		m.typ = pgwire.Execute
	case e.kind == pgwire.Parse && e.st != nil:
		m.name = e.st.name
	case e.kind != pgwire.Query:
		m.name, m.stmt = e.name, e.named
	}
	x.miss(&m, e.text)
}

// NoteOverdue tells the core that pgproxy is about to cancel the running statement, because it has exceeded a limit.
func (c *Core) NoteOverdue() { c.exchange.writableCold().missed.overdue = true }

// ownCause returns the error for the client if pgproxy has caused the server's error for e, and nil otherwise.
func (x *exchange) ownCause(s *server, e *pendingResponse, code string, body []byte) []byte {
	c, own := &x.cold.missed, false
	switch {
	case code == pgerrcode.InFailedSQLTransaction:
		own = c.cause != nil
	case e.refused != notRefused:
		return e.refused.error()
	case code == pgerrcode.QueryCanceled:
		own = c.overdue
	case code == pgerrcode.InvalidSQLStatementName:
		own = c.unprepared != nil
	}
	if !own || e.hidden && !s.runsClientBatch() {
		return nil
	}
	return pgwire.AppendMessage(nil, pgwire.ErrorResponse, terminateError(body))
}

// runsClientBatch reports whether the next response belongs to a batch of the client.
func (s *server) runsClientBatch() bool {
	all := lostBatches(s, false)
	return len(all) > 0 && all[0].fromClient
}

// failOnServer records that the server in slot has failed its current batch because of pgproxy. It reports whether
// the session has ended.
func (x *exchange) failOnServer(slot Slot, cause []byte) (ended bool) {
	s := x.server[slot]
	x.beginFailure(cause, s.txState != txOutside)
	simple := s.next().kind == pgwire.Query || s.next().kind == pgwire.FunctionCall
	for i := s.head; i < len(s.responses) && s.responses[i].kind != pgwire.Sync; i++ {
		if x.missResponse(&s.responses[i]); simple {
			break
		}
	}
	// If the rest of the batch has a BEGIN, the next batch must wait for rule 1.
	x.input.batch.leavesState = x.input.batch.open
	if x.cold.missed.changed && !x.input.batch.open && s.next().mayHaveCommitted(cause) { // see forbidsRetry
		x.toClient(slot, cause)
		x.sendReady()
	}
	return x.endIfChanged()
}

// mayHaveCommitted reports whether the query string may have committed a part of its work before it got the error cause.
func (e *pendingResponse) mayHaveCommitted(cause []byte) bool {
	commits := e.verdict != nil && (e.verdict.Unread || e.verdict.Effects&(lb.EffectCall|lb.EffectEnd) != 0)
	return commits && errorField(cause, 'C') == pgerrcode.QueryCanceled
}

// commitsMissedChange is called for a message that is about to run in a transaction that pgproxy has failed. It
// ends the session and returns true if the message, whose bytes are b, would have committed a change (rule 3).
func (x *exchange) commitsMissedChange(m *message, b []byte) bool {
	if !x.inFailure() || x.failing() || !m.runs() || m.verdict == nil {
		return false
	}
	c, v := &x.cold.missed, m.verdict
	if m.typ == pgwire.Query && v.Statements > 1 {
		v = cmp.Or(x.statements.firstOfSeveral(b), v)
	}
	switch {
	case v.Savepoint == lb.SavepointRollback: // the server still has the changes from before the savepoint
		c.uncommitted = false
	case v.Effects&lb.EffectEnd != 0:
		c.add(txEffect(v))
	}
	return x.endIfChanged()
}

// missesTx reports whether the failed batch would have left a transaction open that the core does not keep itself.
func (x *exchange) missesTx() bool {
	return x.cold.missed.failing && x.cold.missed.inTx && !x.hasUnopenedTx()
}

// endFailedBatch is called before the client receives a ReadyForQuery. It applies rule 1, and returns true if that has
// changed the transaction status.
func (x *exchange) endFailedBatch() (failedTx bool) {
	if x.cold == noColdState {
		return false
	}
	c, idle := &x.cold.missed, x.busy() == None
	if failedTx = x.missesTx() && idle && x.status() == pgwire.TxIdle; failedTx {
		x.loseTx(nil)
	}
	c.failing, c.overdue = false, c.overdue && !idle
	if !c.changed && x.status() != pgwire.TxFailed {
		c.cause, c.uncommitted = nil, false
	}
	return failedTx
}

// forbidsRetry reports whether an error with this SQLSTATE must precede the one that ends the session. Some drivers, such
// as lib/pq, repeat a statement whose own error is FATAL.
func forbidsRetry(code string) bool {
	return code == pgerrcode.TransactionResolutionUnknown || code == pgerrcode.CrashShutdown
}

// sendFailure sends the client the error raw for the failed batch, or ends the session with it and returns true.
func (x *exchange) sendFailure(raw []byte) (ended bool) {
	if !forbidsRetry(errorField(raw, 'C')) && x.endIfChanged() {
		return true
	}
	x.toClient(None, raw)
	return false
}

// endIfChanged ends the session if rule 3 requires that, and reports whether it does.
func (x *exchange) endIfChanged() bool {
	c := &x.cold.missed
	if !c.changed || *x.phase == sessionClosed {
		return c.changed
	}
	e := pgwire.Error{
		Code: errorField(c.cause, 'C'), Message: errorField(c.cause, 'M'), Detail: errorField(c.cause, 'D'),
		Hint: "pgproxy has ended the session, because later statements may depend on a change to the session that has failed. Connect again.",
	}
	if forbidsRetry(e.Code) && !c.failing { // the batch has had its own error and ReadyForQuery
		e.Code = pgerrcode.AdminShutdown
	}
	x.sendFinalError(e.Encode(pgwire.SeverityFatal))
	*x.phase = sessionClosed
	return true
}

// errorField returns a field of the ErrorResponse message raw.
func errorField(raw []byte, field byte) string {
	return string(pgwire.ErrorField(raw[pgwire.HeaderLen:], field))
}
