package core

import (
	"bytes"
	"encoding/binary"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// Server processes bytes from the server in slot and returns the number consumed. The caller must pass the
// remaining bytes again, followed by any new ones.
func (c *Core) Server(slot Slot, b []byte) int {
	s := c.exchange.conn(slot)
	pos := 0
	var unread unsentRows
	for pos < len(b) && s.attached() {
		if s.bytesLeft > 0 {
			n := min(len(b)-pos, s.bytesLeft)
			if !s.dropping {
				c.exchange.output(None).forward(pos, pos+n)
			}
			pos += n
			s.bytesLeft -= n
			if s.bytesLeft == 0 {
				c.exchange.endPartialReply(slot)
			}
			continue
		}
		typ, n, ok, err := pgwire.Header(b[pos:])
		if !ok {
			return pos
		}
		if err != nil { // message framing is lost, so the connection is unusable
			c.closeConn(slot, "")
			return len(b)
		}
		have := min(n, len(b)-pos)
		if have < n && (n <= wholeMessageLimit(typ) || have < errorPrefixLen) {
			return pos
		}
		body := b[pos+pgwire.HeaderLen : pos+have]
		if typ == pgwire.RowDescription && n > maxQueued {
			// Use a prefix of fixed length, so that the checksum of the columns does not depend on how the
			// message was split across reads.
			body = body[:errorPrefixLen-pgwire.HeaderLen]
		}
		if typ == pgwire.ErrorResponse && unread.set && (isFatal(body) || s.mayHide(body)) {
			c.exchange.withdrawRows(unread)
		}
		var before unsentRows
		if typ == pgwire.DataRow {
			before = c.exchange.beforeRows()
		}
		forward := c.handleReply(slot, typ, body)
		if !s.attached() {
			break
		}
		if typ != pgwire.DataRow {
			unread.set = false
		} else if before.set && forward && have == n {
			unread = before
		}
		s.bytesLeft, s.dropping = n-have, !forward
		if forward {
			if (typ == pgwire.DataRow || typ == pgwire.CopyData) && !s.callsExport() {
				have += sameTypeRun(b[pos+have:], typ) // fast path: forward the following rows without inspecting them
			}
			c.exchange.forwardReply(slot, b, pos, have)
		}
		pos += have
	}
	if !s.attached() { // the connection was closed or released; discard the rest
		return len(b)
	}
	return pos
}

// unsentRows marks where the first rows of a result begin in the client's output. The rows are not written
// until the current call into the core returns, so they can still be withdrawn if the server fails.
type unsentRows struct {
	set      bool
	at       outputEnd // output position of the first row
	answered bool      // whether the standby's transaction had returned a result before these rows
}

// isFatal reports whether an ErrorResponse has severity FATAL or PANIC, after which the server closes the
// connection.
func isFatal(body []byte) bool {
	severity := string(pgwire.ErrorField(body, 'V'))
	return severity == pgwire.SeverityFatal || severity == pgwire.SeverityPanic
}

// wholeMessageLimit returns the size up to which the core waits for a complete server message of type typ.
// The limit is higher for statement descriptions, which are compared, and for notifications, which may be
// held back.
func wholeMessageLimit(typ byte) int {
	switch typ {
	case pgwire.RowDescription, pgwire.ParameterDescription, pgwire.NotificationResponse:
		return maxQueued
	}
	return maxWholeMessage
}

// sameTypeRun returns the total size of the consecutive complete messages of type typ at the start of b. It
// loads each message's type and length as one 8-byte word, because this loop dominates the cost of large
// results. It therefore stops early if fewer than 8 bytes remain.
func sameTypeRun(b []byte, typ byte) (size int) {
	for size+8 <= len(b) {
		header := binary.BigEndian.Uint64(b[size : size+8])
		length := int(uint32(header >> 24))
		if byte(header>>56) != typ || length < 4 || length >= len(b)-size {
			break
		}
		size += 1 + length
	}
	return size
}

// handleReply handles one server message, of which body may be only a prefix. It returns true if the message
// is to be forwarded to the client.
func (c *Core) handleReply(slot Slot, typ byte, body []byte) bool {
	s := c.exchange.conn(slot)
	e := s.next()
	internal := e != nil && e.hidden
	switch typ {
	case pgwire.DataRow, pgwire.CopyData:
		if e != nil && e.setter != nil {
			if !e.setter.sameRow(slot, e, body) {
				c.abandonResume()
			}
			return !internal && c.exchange.shouldForwardRow(slot, e)
		}
		if internal {
			if e.purpose == purposeResume && slot == Primary && c.exchange.refusesLevel(body) {
				c.abandonResume()
				return false
			}
			c.exchange.handleInternalRow(slot, e.purpose, body)
		}
		if e != nil && !internal && !c.noteExports(s, e.verdict, body) {
			return false
		}
		if e != nil && e.signal != nil && e.signal.deliver != nil {
			e.signal.deliver()
		}
		if e != nil && e.verdict != nil && e.verdict.Effects&lb.EffectSetConfig != 0 {
			c.settings.noteConfig(body)
		}
		return !internal && (e != nil || slot == Primary) && c.exchange.shouldForwardRow(slot, e)
	case pgwire.ReadyForQuery:
		return c.handleReady(slot, body)
	case pgwire.ErrorResponse:
		forward := c.handleError(slot, e, body)
		if forward {
			c.env.SentError()
		}
		return forward
	case pgwire.NoticeResponse:
		if isShutdownNotice(body) {
			s.noteWarning(body)
			return false
		}
		if internal && e.auto != nil {
			if !c.preparedReadNotice(s, e) {
				return false
			}
			internal = false
		}
		s.commitUnconfirmed = s.commitUnconfirmed || slot == Primary && !internal && cancelledWait(body)
		forward := !internal && !s.hidesNotice(body) && (slot == Primary || e != nil)
		return forward && (e == nil || c.exchange.shouldForwardNotice(slot))
	case pgwire.ParameterStatus:
		return c.exchange.handleParameterStatus(slot, e, body)
	case pgwire.NotificationResponse:
		if slot != Primary || c.rare.listens.delivers(channelOf(body)) {
			return false
		}
		c.router.noteNotification()
		if own := c.exchange.withReportedPID(body); !bytes.Equal(own, body) {
			c.exchange.toClient(Primary, pgwire.AppendMessage(nil, pgwire.NotificationResponse, own))
			return false
		}
		return true
	}
	if e == nil {
		return slot == Primary // the core expects no response, but the client may understand the message
	}
	if e.auto != nil && e.name != "" && (typ == pgwire.RowDescription || typ == pgwire.NoData) && c.describedAuto(s, e, body) {
		return false
	}
	forward := !e.hidden
	if typ == pgwire.CommandComplete && c.exchange.reportUnconfirmed(slot, e) {
		forward = false
	}
	ends, again := c.exchange.trackResponse(slot, e, typ, body) // this call may invalidate the pointer e
	if again {
		c.replayOnPrimary()
	}
	if ends {
		s.dropNext()
		if s.pending() > 0 && s.responses[s.head].held {
			c.exchange.completeBind(s)
		}
	}
	if c.phase == clientGone && s.input == inputCopy && (typ == pgwire.CopyInResponse || typ == pgwire.CopyBothResponse) {
		c.phase = sessionClosed // the client is gone and will send no COPY data
	}
	forward = forward && c.exchange.shouldForwardResponse(slot, typ, body)
	if slot == Primary && c.exchange.changedColumnsInTx() {
		c.exchange.abandonReplay()
		c.closeConn(slot, "the result columns changed while the statement was running on a standby")
	}
	return forward
}

// handleReady handles ReadyForQuery, which ends a batch.
func (c *Core) handleReady(slot Slot, body []byte) bool {
	s := c.exchange.conn(slot)
	e := s.next()
	if len(body) != 1 {
		return slot == Primary
	}
	s.tx, s.input, s.unsynced = body[0], inputMessages, false
	s.txState = txStateOf(s.tx)
	if e == nil { // the server has answered a Sync that the core expected it to ignore during COPY
		return slot == Primary
	}
	done := s.pop()
	if s.commitUnconfirmed && !done.hidden {
		s.commitUnconfirmed = false
		c.exchange.toClient(slot, unconfirmedError())
	}
	if done.hidden {
		c.exchange.finishInternal(slot, &done)
		if done.awaited && slot == Primary && s.describing == 0 && c.exchange.replayPending() {
			c.sendReplay()
		}
		return false
	}
	if slot == Primary {
		c.exchange.confirmDamage()
	}
	c.router.noteResponse(slot)
	c.exchange.endBatch(slot, &done)
	if done.replacesFlush { // this Sync replaced a Flush; the client's batch continues
		c.input.skipsToSync = done.failed
		return false
	}
	if c.exchange.endFailedBatch() {
		c.input.requeue(&c.statements)
		c.exchange.sendReady()
		return false
	}
	forward := !c.deferReady(slot)
	if forward && c.exchange.hasUnopenedTx() { // the server does not know the transaction
		c.exchange.sendReady()
		return false
	}
	return forward
}

// mayBeOutage reports whether an SQLSTATE can mean that the server accepts no writes at all. PostgreSQL
// reports a read-only file system as insufficient privilege, and its protection against transaction ID
// wraparound as an exceeded program limit.
func mayBeOutage(code string) bool {
	return pgerrcode.IsInsufficientResources(code) || pgerrcode.IsOperatorIntervention(code) || pgerrcode.IsSystemError(code) ||
		pgerrcode.IsInternalError(code) || code == pgerrcode.ProgramLimitExceeded || code == pgerrcode.ReadOnlySQLTransaction ||
		code == pgerrcode.InsufficientPrivilege
}

// handleError handles an ErrorResponse. It returns true if the error is to be forwarded to the client.
func (c *Core) handleError(slot Slot, e *pendingResponse, body []byte) bool {
	s := c.exchange.conn(slot)
	code := string(pgwire.ErrorField(body, 'C'))
	if slot == Primary && mayBeOutage(code) {
		c.env.SuspectPrimary()
	}
	c.exchange.inspectConflict(s, code, body)
	c.exchange.inspectDamage(slot, code, body)
	if isFatal(body) {
		s.status = serverEnding
		s.noteWarning(body)
		if slot == Standby || c.setupFailed(e, body) {
			return c.handleStandbyFatal(code)
		}
		return c.handlePrimaryFatal(string(pgwire.ErrorField(body, 'V')), code, body)
	}
	if e == nil {
		return slot == Primary
	}
	if e.auto != nil && c.preparedReadFailed(s, e.auto, code) {
		return false
	}
	if slot == Standby && c.exchange.cannotResumeOnStandby(e) {
		c.closeConn(slot, "the transaction could not begin on the standby ("+code+": "+string(pgwire.ErrorField(body, 'M'))+")")
		return false
	}
	if slot == Standby && e.auto == nil {
		switch c.exchange.standbyError(e, code, body) {
		case errorForwarded:
		case errorHidden:
			return false
		case errorFatal:
			c.closeConn(slot, "")
			return false
		case errorRetried:
			c.replayOnPrimary()
			return false
		}
	}
	// A reset or setting failed without ending the connection. Close it, because the server may have gone on
	// to run the client's messages with the wrong state.
	if slot == Primary && e.purpose.setsUp() {
		c.setupFailed(e, body)
		if s.status = serverEnding; s.clientPending == 0 {
			s.status = serverRefused
		}
		c.closeConn(slot, "")
		return false
	}
	// The core's own SET LOCAL of client_min_messages failed and aborted the client's transaction. Close the
	// connection, because the client's COMMIT would otherwise roll back without an error.
	if e.purpose == purposeLocalWarnings {
		c.closeConn(slot, "")
		return false
	}
	// Without the transaction's BEGIN, setters or savepoints, the client's next statements would have another meaning.
	if slot == Primary && e.purpose == purposeResume {
		c.abandonResume()
		return false
	}
	if e.purpose == purposeWarnings && code == pgerrcode.QueryCanceled {
		s.sendsWarnings = false
	}
	if e.purpose == purposeLastValue {
		c.sequences.handleLastvalError(c.env, s, code)
	}
	if cause := c.exchange.ownCause(s, e, code, body); cause != nil && c.exchange.failOnServer(slot, cause) {
		c.env.Failed(slot, true)
		c.closeConn(slot, "")
		return false
	}
	failed := *e
	if e.purpose == purposeIsolation {
		if s.clientPending == 0 { // otherwise the client's batch follows the check, and fails by itself
			c.input.batch.failure = movedError()
		}
		c.env.NotePrimaryOnly(e.verdict)
	}
	internal := e.hidden
	e.failed = true
	if e.kind != pgwire.Query && e.kind != pgwire.FunctionCall && e.kind != pgwire.Sync {
		c.exchange.skipToSync(slot)
		next := s.next()
		c.statements.statementFailed(s, &failed, next != nil && next.hidden, body)
		// The server now skips to the next Sync. If that Sync is the client's, the client's batch has failed.
		// The client must then see the error, even if it was caused by a message that the core sent.
		internal = next != nil && next.hidden
	}
	return !internal && c.exchange.handleClientError(slot, &failed, body)
}
