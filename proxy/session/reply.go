package session

import (
	"bytes"
	"encoding/binary"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// Server takes bytes that the server in that slot has sent and returns how many of them are done with.
// The driver gives the others again, with more behind them.
func (c *Core) Server(slot Slot, b []byte) int {
	s := c.exchange.conn(slot)
	pos := 0
	var unread unreadRows
	for pos < len(b) && s.attached() {
		if s.left > 0 {
			n := min(len(b)-pos, s.left)
			if !s.dropping {
				c.exchange.output(None).forward(pos, pos+n)
			}
			pos += n
			s.left -= n
			if s.left == 0 {
				c.exchange.endPartialReply(slot)
			}
			continue
		}
		typ, n, ok, err := pgwire.Header(b[pos:])
		if !ok {
			return pos
		}
		if err != nil { // nothing behind this can be understood: close the connection
			c.closeConn(slot, "")
			return len(b)
		}
		have := min(n, len(b)-pos)
		if have < n && (n <= wholeOf(typ) || have < errorStart) {
			return pos
		}
		body := b[pos+pgwire.HeaderLen : pos+have]
		if typ == pgwire.RowDescription && n > maxQueued {
			body = body[:errorStart-pgwire.HeaderLen] // the same start, whatever pieces it comes in
		}
		if typ == pgwire.ErrorResponse && unread.set && fatal(body) {
			c.exchange.withdraw(unread)
		}
		before := c.exchange.beforeRows()
		forward := c.handleReply(slot, typ, body)
		if !s.attached() {
			break
		}
		if typ != pgwire.DataRow {
			unread.set = false
		} else if before.set && forward && have == n {
			unread = before
		}
		s.left, s.dropping = n-have, !forward
		if forward {
			if typ == pgwire.DataRow || typ == pgwire.CopyData {
				have += sameTypeRun(b[pos+have:], typ) // handleReply would do the same with each of them
			}
			c.exchange.forwardReply(slot, b, pos, have)
		}
		pos += have
	}
	if !s.attached() { // one of these messages has ended the use of the connection
		return len(b)
	}
	return pos
}

// unreadRows are the first rows of the oldest batch, while nothing but them is in the output of this
// call: the client has not got them yet.
type unreadRows struct {
	set      bool
	at       outputEnd // where they begin
	answered bool      // what readOnly.answered was before them
}

// fatal reports an ErrorResponse behind which the server closes the connection.
func fatal(body []byte) bool {
	severity := string(pgwire.ErrorField(body, 'V'))
	return severity == pgwire.SeverityFatal || severity == pgwire.SeverityPanic
}

// wholeOf returns up to which size the core waits for all of a server message of that type.
// Descriptions of statements are compared and notifications may have to wait, so that more of them is needed.
func wholeOf(typ byte) int {
	switch typ {
	case pgwire.RowDescription, pgwire.ParameterDescription, pgwire.NotificationResponse:
		return maxQueued
	}
	return maxWhole
}

// sameTypeRun returns the size of the whole messages of that type with which b begins. It may leave out
// the last one if less than 8 bytes follow it. It reads type and length at once, because a large result
// is little else.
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

// handleReply handles one message of a server, of which at least the start is there. It returns true if
// the client gets the message.
func (c *Core) handleReply(slot Slot, typ byte, body []byte) bool {
	s := c.exchange.conn(slot)
	e := s.next()
	mine := e != nil && e.inject
	switch typ {
	case pgwire.DataRow, pgwire.CopyData:
		if mine {
			c.exchange.ownRow(slot, e.purpose, body)
		}
		if e != nil && e.verdict != nil && e.verdict.Effects&lb.EffectSetConfig != 0 {
			c.settings.noteConfig(body)
		}
		return !mine && (e != nil || slot == Primary) && c.exchange.givesRow(slot)
	case pgwire.ReadyForQuery:
		return c.handleReady(slot, body)
	case pgwire.ErrorResponse:
		return c.handleError(slot, e, body)
	case pgwire.NoticeResponse:
		s.commitUnconfirmed = s.commitUnconfirmed || slot == Primary && !mine && cancelledWait(body)
		forward := !mine && !s.mutes(body) && (slot == Primary && !stopping(body) || slot == Standby && e != nil)
		return forward && (e == nil || c.exchange.givesNotice(slot))
	case pgwire.ParameterStatus:
		return c.exchange.handleParameterStatus(slot, e, body)
	case pgwire.NotificationResponse:
		if slot != Primary || c.rare.listens.brings(channelOf(body)) {
			return false
		}
		c.placing.notified()
		if own := c.exchange.asOwn(body); !bytes.Equal(own, body) {
			c.exchange.toClient(Primary, pgwire.AppendMessage(nil, pgwire.NotificationResponse, own))
			return false
		}
		return true
	}
	if e == nil {
		return slot == Primary // the client did not ask, but may know what to do with it
	}
	forward := !e.inject
	if typ == pgwire.CommandComplete && c.exchange.answerUnconfirmed(slot, e) {
		forward = false
	}
	ends, again := c.exchange.trackAnswer(slot, e, typ, body) // may move what e points to
	if again {
		c.replayOnPrimary()
	}
	if ends {
		s.pop()
	}
	if c.phase == clientGone && s.input == inputCopy && (typ == pgwire.CopyInResponse || typ == pgwire.CopyBothResponse) {
		c.phase = sessionClosed // the client will not send the data
	}
	return forward && c.exchange.givesAnswer(slot, typ, body)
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
	if e == nil { // it answers a Sync that the server was expected to ignore
		return slot == Primary
	}
	done := s.pop()
	if s.commitUnconfirmed && !done.inject {
		s.commitUnconfirmed = false
		c.exchange.toClient(slot, unconfirmedError())
	}
	if done.inject {
		c.exchange.ownAnswered(slot, &done)
		if done.awaited && slot == Primary && s.describing == 0 && c.exchange.replays() {
			c.sendReplay()
		}
		return false
	}
	c.placing.noteAnswer(slot)
	c.exchange.endBatch(slot, &done)
	if done.flush { // the client's Sync is still to come
		c.input.skips = done.failed
		return false
	}
	return !c.deferReady(slot)
}

// mayBeOutage reports whether an SQLSTATE can mean that the server takes no writes from anybody. A read-only file system
// is reported as a missing privilege, and the stop before transaction ID wraparound as an exceeded limit.
func mayBeOutage(code string) bool {
	return pgerrcode.IsInsufficientResources(code) || pgerrcode.IsOperatorIntervention(code) || pgerrcode.IsSystemError(code) ||
		pgerrcode.IsInternalError(code) || code == pgerrcode.ProgramLimitExceeded || code == pgerrcode.ReadOnlySQLTransaction ||
		code == pgerrcode.InsufficientPrivilege
}

// handleError handles an ErrorResponse. It returns true if the client gets it.
func (c *Core) handleError(slot Slot, e *expect, body []byte) bool {
	s := c.exchange.conn(slot)
	code := string(pgwire.ErrorField(body, 'C'))
	if slot == Primary && mayBeOutage(code) {
		c.env.SuspectPrimary()
	}
	if fatal(body) {
		s.status = serverEnding
		if slot == Standby || c.setupFailed(e, code) {
			return c.standbyEnds(code)
		}
		return c.primaryEnds(string(pgwire.ErrorField(body, 'V')), code, body)
	}
	if e == nil {
		return slot == Primary
	}
	if slot == Standby {
		switch c.exchange.standbyError(e, code, body) {
		case errorShown:
		case errorHidden:
			return false
		case errorRetried:
			c.replayOnPrimary()
			return false
		}
	}
	if slot == Primary && e.purpose.setsUp() { // the server goes on and has run what came behind the setup
		c.setupFailed(e, code)
		if s.status = serverEnding; s.live == 0 {
			s.status = serverRefused
		}
		c.closeConn(slot, "")
		return false
	}
	if e.purpose == purposeLocalWarnings { // a COMMIT behind it would roll back without an error
		c.closeConn(slot, "")
		return false
	}
	if e.purpose == purposeWarnings && code == pgerrcode.QueryCanceled {
		s.warns = false
	}
	if e.purpose == purposeLastValue {
		c.sequences.refused(c.env, s, code)
	}
	failed := *e
	if e.purpose == purposeIsolation {
		c.input.batch.failure = movedError()
		c.env.NotePrimaryOnly(e.verdict)
	}
	mine := e.inject
	e.failed = true
	if e.kind != pgwire.Query && e.kind != pgwire.FunctionCall && e.kind != pgwire.Sync {
		c.exchange.skipOwed(slot)
		next := s.next()
		c.statements.statementFailed(s, &failed, next != nil && next.inject, body)
		mine = next != nil && next.inject // else a message of ours has failed in the place of the client's
	}
	return !mine && c.exchange.clientFails(slot, &failed, body)
}
