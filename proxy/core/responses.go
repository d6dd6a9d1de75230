package core

import (
	"bytes"
	"slices"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/postgres/signalsql"
	"github.com/pgproxy/pgproxy/lb"
)

// forwardReply forwards the server bytes b[pos:pos+n] to the client. If a message from the other slot is only
// partly forwarded, they are held until it is complete.
func (x *exchange) forwardReply(slot Slot, b []byte, pos, n int) {
	if x.partialReply != None && x.partialReply != slot {
		cold := x.writableCold()
		cold.deferred = append(cold.deferred, b[pos:pos+n]...)
	} else {
		x.out[None].forward(pos, pos+n)
	}
	if x.server[slot].bytesLeft > 0 {
		x.partialReply = slot
	}
}

func (x *exchange) endPartialReply(slot Slot) {
	if x.partialReply != slot {
		return
	}
	x.partialReply = None
	if len(x.cold.deferred) > 0 {
		x.out[None].write(x.cold.deferred)
		x.cold.deferred = x.cold.deferred[:0]
	}
}

// beforeRows returns the current position in the client's output, so that rows added after it can be
// withdrawn.
func (x *exchange) beforeRows() unsentRows {
	return unsentRows{set: !x.replay.resultSent && x.partialReply == None, at: x.out[None].end(), answered: x.txOnStandby.answered}
}

// withdrawRows removes rows that have not been sent yet from the client's output. It is called when the
// server terminates the connection in the middle of a result, as it does at shutdown. The read can then run
// again on another server.
func (x *exchange) withdrawRows(r unsentRows) {
	x.out[None].truncate(r.at)
	x.replay.resultSent, x.txOnStandby.answered = false, r.answered
}

// shouldForwardRow reports whether to forward a row, and records that the client has received part of a
// result. It returns false while the responses of a replayed batch are being skipped. e is the pending response, or nil.
func (x *exchange) shouldForwardRow(slot Slot, e *pendingResponse) bool {
	if x.replay.toSkip.any() {
		return false
	}
	x.replay.resultSent = true
	if slot == Standby && e.setter == nil {
		x.txOnStandby.answered = x.txOnStandby.answered || x.answeringStandbyTx()
	}
	return true
}

// shouldForwardNotice reports whether to forward a notice. It returns false if the client already received
// the notice before the batch was replayed.
func (x *exchange) shouldForwardNotice(slot Slot) bool {
	if slot == Primary && x.replay.toSkip.notices > 0 {
		x.replay.toSkip.notices--
		return false
	}
	x.replay.forwarded.notices++
	return true
}

// shouldForwardResponse reports whether to forward a response that is not a row, error or notice. It returns
// false if the client already received the response before the batch was replayed.
func (x *exchange) shouldForwardResponse(slot Slot, typ byte, body []byte) bool {
	if slot == Primary && x.replay.toSkip.any() {
		x.skipResponse(typ, body)
		return false
	}
	x.replay.forwarded.responses++
	x.replay.forwarded.columns += columnsIn(typ, body)
	return true
}

// trackResponse updates the session's state from a server response. ends is true if this is the last response
// to its message. again is true if the batches in flight on the standby must be replayed on the primary.
func (x *exchange) trackResponse(slot Slot, e *pendingResponse, typ byte, body []byte) (ends, again bool) {
	s := x.server[slot]
	switch typ {
	case pgwire.ParseComplete:
		x.statements.confirm(e.changeSeq)
		return true, false
	case pgwire.BindComplete:
		if e.auto != nil {
			e.auto.bound = true
		}
		return true, false
	case pgwire.CloseComplete:
		x.statements.confirm(e.changeSeq)
		return true, false
	case pgwire.ParameterDescription:
		s.noteParameterTypes(body)
	case pgwire.RowDescription, pgwire.NoData:
		ends = e.kind == pgwire.Describe
		return ends, ends && e.st != nil && x.handleDescription(slot, e, body)
	case pgwire.CommandComplete:
		x.noteCompleted(slot, e)
		tag := pgwire.CommandTag(body)
		if slot == Standby && !e.hidden && e.setter == nil && x.answeringStandbyTx() && (bytes.HasPrefix(tag, []byte("SELECT")) || bytes.HasPrefix(tag, []byte("COPY"))) {
			x.txOnStandby.answered = true
		}
		if !e.hidden {
			x.statementCompleted(slot, e, tag)
		}
		return e.kind == pgwire.Execute, false
	case pgwire.PortalSuspended:
		x.noteCompleted(slot, e)
		x.txOnStandby.suspended = x.txOnStandby.suspended || slot == Standby && x.inStandbyTx()
		x.settings.noteRun(e.verdict)
		// Record the settings changed by set_config now. The portal has returned its row, so the call has run
		// even though no CommandComplete has arrived.
		if v := e.verdict; !e.hidden && v != nil && v.Effects&lb.EffectSetConfig != 0 {
			x.settings.setByConfig(s, e.st, e.st.sqlText())
		}
		return e.kind == pgwire.Execute, false
	case pgwire.EmptyQueryResponse:
		x.noteCompleted(slot, e)
		return e.kind == pgwire.Execute, false
	case pgwire.CopyInResponse, pgwire.CopyBothResponse:
		if s.beginCopyIn(); s.unsynced {
			x.inFlightEffect = leavesNothing // the client has yet to send the Sync that ends the batch
		}
	}
	return false, false
}

// noteCompleted counts a statement that the server in slot has run without an error. e is its pending response.
func (x *exchange) noteCompleted(slot Slot, e *pendingResponse) {
	if slot == Standby && !e.hidden {
		x.replay.completed++
	}
}

// beginCopyIn puts the connection in COPY FROM STDIN mode. The server ignores Sync and Flush until CopyDone
// or CopyFail (PostgreSQL manual, "COPY Operations"). This includes Syncs that the client sent before the
// COPY started, so their pending responses are removed.
func (s *server) beginCopyIn() {
	s.input = inputCopy
	kept := s.responses[:s.head+1]
	ignored := txOutcome{}
	for _, e := range s.responses[s.head+1:] {
		switch {
		case e.kind == copyEnd && s.input == inputCopy:
			s.input = inputMessages
		case e.kind == pgwire.Sync && s.input == inputCopy:
			s.unsynced = true
			ignored.join(e.outcome)
			if !e.hidden {
				s.clientPending--
			}
		default:
			e.outcome.join(ignored)
			kept = append(kept, e)
		}
	}
	s.openOutcome.join(ignored)
	s.responses = kept
}

// statementCompleted records the effects of a statement that succeeded.
func (x *exchange) statementCompleted(slot Slot, e *pendingResponse, tag []byte) {
	x.env.Completed(slot, tag)
	x.settings.noteRun(e.verdict)
	if x.settings.trackTxCommand(e.verdict, tag) {
		x.toClient(slot, x.settings.commit(x.server[slot]))
	}
	if e.verdict != nil && e.verdict.Effects&lb.EffectEnd != 0 { // even with AND CHAIN, the old transaction has ended
		x.endRetimed()
	}
	if slot == Standby && e.verdict != nil && e.verdict.Effects != 0 {
		x.noteTxTimer(e.verdict)
	}
	x.settings.noteListen(e.verdict, tag)
	s := x.server[slot]
	s.txState = txStateAfter(s.txState, e.verdict, tag)
	s.committed = s.committed || string(tag) == "COMMIT" || string(tag) == "PREPARE TRANSACTION"
	if x.pooled() {
		x.sequences.noteUse(s, e.verdict, tag)
	}
	if string(tag) == discardSequences || string(tag) == "DISCARD ALL" {
		x.sequences.discarded(s, x.server[Primary])
	}
	if v := e.verdict; v != nil && (v.Effects&(renamingEffects|lb.EffectUnknownInSession) != 0 || v.Unread) {
		x.renameCompleted(s, e, tag)
	}
	if e.kind == pgwire.Execute && e.verdict != nil && e.verdict.Effects != 0 {
		x.applyEffects(slot, e.verdict, e.st, e.st.sqlText())
	}
}

// handleInternalRow handles a row returned by an internal query.
func (x *exchange) handleInternalRow(slot Slot, why purpose, body []byte) {
	switch why {
	case purposeState:
		x.settings.handleStateRow(x.server[slot], body)
	case purposeReport:
		x.toClient(slot, x.settings.handleReportRow(body))
	case purposeLastValue:
		if columns, ok := pgwire.ReadDataRow(body); ok && len(columns) == 1 && columns[0] != nil {
			x.sequences.handleLastval(x.server[slot], columns[0])
		}
	case purposeWarnings:
		// A row means that the core has lowered client_min_messages, so hide the extra warnings from the
		// client. Do not hide them if a later batch has changed the setting again, which clears
		// sendsWarnings.
		x.server[slot].hidesWarnings = x.server[slot].sendsWarnings
		x.server[slot].markDirty(connResettable)
	default:
	}
}

// finishInternal is called when the ReadyForQuery for an internal query or Sync arrives.
func (x *exchange) finishInternal(slot Slot, e *pendingResponse) {
	s := x.server[slot]
	switch e.purpose {
	case purposeNone, purposeState, purposeWarnings, purposeLocalWarnings:
	case purposeLastValue:
		s.endLastvalCheck()
	case purposeSetting, purposeReset, purposeReport:
		if slot != Primary {
			break
		}
		if s.setupPending--; s.setupPending == 0 {
			x.setupDone()
		}
	case purposeDiscardSequences:
		if e.failed { // DISCARD SEQUENCES failed in an aborted transaction, so the old values remain
			s.inherited |= residueSequences
		}
	case purposeDiscardPlans:
		if e.failed {
			s.plans = cachedPlans{made: true, inherited: true, parseKey: unknownSettings}
		}
	case purposeFailTx, purposeIsolation, purposeResume:
		if slot == Primary {
			x.txCheckPending = slices.ContainsFunc(s.responses[s.head:], func(e pendingResponse) bool { return e.purpose.checksTx() })
		}
	case purposeRollback:
		s.rollingBack = false
	}
}

// endBatch is called when the server in slot has completed a client batch. done is the pending response for
// the batch's last message.
func (x *exchange) endBatch(slot Slot, done *pendingResponse) {
	if reports := x.settings.reportCurrent(x.server[slot]); reports != nil {
		x.toClient(slot, reports)
	}
	x.endRead(done, false)
	if x.cold != noColdState {
		failed := done.failed || x.replay.toSkip.refused
		x.noteServerReady(slot, failed)
		x.judgeSuspect(failed)
	}
	x.replay.toSkip = responseCount{}
	if done.kind == pgwire.Query {
		x.statements.confirm(done.changeSeq)
		if !done.failed && done.verdict != nil {
			x.applyEffects(slot, done.verdict, nil, done.text)
		}
	}
	tx := x.server[slot].tx
	if tx == pgwire.TxIdle {
		// If the core still has to ask the server for the session's state, schedule that query. An earlier
		// attempt may have returned no result.
		x.settings.recheck(pinNeedsQuery)
		if x.busy() == None && !x.input.batch.open { // an open batch may still use the portals
			x.statements.forgetPortals()
		}
		x.settings.commitReported()
		x.toClient(slot, x.settings.commit(x.server[slot]))
		x.endRetimed()
	}
	if s := x.server[slot]; tx == pgwire.TxIdle && s.clientPending == 0 && !(x.input.batch.open && x.input.batch.begun()) {
		s.parseSettingsDiffer, s.movedPath = false, false
	}
	x.settings.noteError(false)
	if slot == Primary {
		x.tx.endMove()
		x.server[Primary].reportWrites(x.env)
		x.replay.primaryAnswered(x.server[Primary].clientPending == 0 && !(x.input.batch.open && x.input.batch.state == batchOnPrimary))
	}
	if slot == Standby {
		if x.txOnStandby.failed = tx == pgwire.TxFailed; x.txOnStandby.mayWrite {
			x.endBalancedBatch(tx)
		}
		if tx == pgwire.TxFailed {
			x.replay.voidFailed()
		}
		x.replay.batchAnswered()
		if tx == pgwire.TxIdle {
			if x.endStandbyTx(); x.replay.beginInFlight() {
				x.tx.beginOnStandby()
			}
			x.replay.trim()
		} else if !x.inStandbyTx() {
			x.replay.trim()
		}
		if x.txOnStandby.answered || tx == pgwire.TxFailed {
			x.replay.forget(x.txOnStandby.answered)
		}
	}
	x.env.Answered(slot)
}

// handleClientError records that a client message failed. It returns true if the server's error is to be
// forwarded, and false if the core has sent its own error instead.
func (x *exchange) handleClientError(slot Slot, failed *pendingResponse, body []byte) bool {
	refused := slot == Primary && x.replay.toSkip.refused
	x.endFailedRead(x.server[slot], body)
	x.sequences.noteError(x.server[slot])
	x.settings.noteError(true)
	x.replay.resultSent = true
	x.replay.toSkip = responseCount{refused: refused}
	if refused {
		return false
	}
	x.env.Failed(slot, false)
	if failed.refused != notRefused && string(pgwire.ErrorField(body, 'C')) != pgerrcode.InFailedSQLTransaction {
		x.toClient(slot, failed.refused.error())
		return false
	}
	if failed.rejects {
		if failed.kind == pgwire.Describe {
			x.toClient(slot, rejectedParameters(failed.st))
		}
		x.toClient(slot, x.statements.takeRejection(failed.st))
		return false
	}
	own := clientBindError(failed, body)
	if failed.signal != nil {
		own = signalsql.Refusal(body)
	}
	if own != nil {
		x.toClient(slot, own)
		return false
	}
	return true
}

// skipToSync removes the pending responses up to the next Sync. After an error in the extended protocol, the
// server discards those messages without responding (PostgreSQL manual, "Extended Query").
func (x *exchange) skipToSync(slot Slot) {
	s := x.server[slot]
	first := s.head
	end := first
	for end < len(s.responses) && s.responses[end].kind != pgwire.Sync {
		end++
	}
	s.undoVersions()
	if e := &s.responses[first]; e.kind == pgwire.Parse && e.named && e.name == "" {
		s.unnamed = 0 // the server drops the old unnamed statement even if Parse fails
		x.statements.confirmDropped(e.changeSeq)
	}
	for i := end - 1; i >= first; i-- {
		x.statements.cancel(s.responses[i].changeSeq)
	}
	for range end - first {
		s.dropNext()
	}
	s.redoVersions()
	if next := s.next(); next != nil {
		next.failed, s.input = true, inputMessages
	} else {
		s.input = inputSkipped
		x.input.batch.reopen(slot)
	}
}

// handleParameterStatus handles a ParameterStatus message and returns true if it is to be forwarded to the
// client. The client receives the reports that its own statements cause on the primary or in a transaction on
// the standby, and the primary's unsolicited reports. Other reports are hidden, unless they reveal a changed default
// of the primary, and reach the client under the rules of server_params.go. e is the oldest pending response, or nil.
func (x *exchange) handleParameterStatus(slot Slot, e *pendingResponse, body []byte) bool {
	// An error in a statement that the core prepares again aborts the client's transaction, which undoes its settings.
	internal := e != nil && e.hidden && e.auto == nil && !(e.awaited && e.failed && !x.replay.pending)
	forward := !internal && (slot == Primary || e != nil && x.txOnStandby.sets && x.answeringStandbyTx())
	name, value, ok := pgwire.ReadParameterStatus(body)
	if !ok {
		return forward
	}
	x.settings.noteServerParam(x.server[slot], name, value)
	forward = forward || internal && slot == Primary && e.purpose.setsUp() && x.settings.hasNewDefault(string(name), value)
	x.env.ParameterStatus(slot, name, value, forward)
	if !internal && x.settings.isForeignAppName(x.server[slot], name, value) {
		x.toClient(slot, x.settings.reportAppName())
		return false
	}
	if forward {
		x.settings.noteReported(name, string(value))
	} else if e != nil && !internal { // PostgreSQL 13 reports a reload before the rows
		x.toClient(slot, x.settings.reportCurrent(x.server[slot]))
	}
	return forward
}
