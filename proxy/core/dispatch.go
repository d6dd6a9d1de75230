package core

import "github.com/pgproxy/pgproxy/internal/postgres/pgwire"

// sendStep is the next step for the queued messages.
type sendStep uint8

const (
	sendNow     sendStep = iota // send the messages now
	sendLater                   // wait for a response, a connection or a WAL position sample
	sendRoute                   // route the messages again
	sendNothing                 // the core has answered the messages itself
)

// dispatch sends the queued messages, which start at b[pos:]. If some of them must wait, it returns false and
// the number of bytes that it did send.
func (c *Core) dispatch(b []byte, pos int) (done int, ok bool) {
	next := sendRoute
	for next == sendRoute {
		if next = c.routeQueued(b[pos:]); next == sendNow {
			next = c.prepareServer(b[pos:])
		}
	}
	if next == sendNow {
		return c.sendQueued(b, pos)
	}
	return 0, next == sendNothing
}

// routeQueued chooses the slot for the queued messages. base is the buffer of client input that starts with
// them.
func (c *Core) routeQueued(base []byte) sendStep {
	if c.router.requestedSlot() != None || c.exchange.replayPending() || c.rare.shutdownCheck.open {
		return sendLater
	}
	switch {
	case c.input.batch.slot != None:
	case c.exchange.queuedCopy():
		c.input.batch.slot = c.exchange.busy()
	default:
		c.input.batch.sampledRun = 0
		if c.exchange.hasUnopenedTx() && c.continueUnopened(base) {
			return sendNothing
		}
		if c.input.batch.leavesServer && !c.leaveBusyServer() || c.input.batch.imports && !c.followSnapshot() {
			return sendLater
		}
		if c.input.batch.hasSetter {
			c.router.restrictSetter()
		}
		c.router.restrictToMovable()
		if c.input.batch.beginsBalanced && c.deferBegin(base) {
			return sendNothing
		}
		where := place(c.router.routeFacts())
		if where == placeNowhere {
			c.exchange.failStandbyTx()
			return sendNothing
		}
		slot := c.route(where)
		if slot == None {
			return sendLater
		}
		c.input.batch.slot = slot
		c.router.noteRoute(slot)
		c.env.Routed(slot)
	}
	if busy := c.exchange.busy(); busy != None && busy != c.input.batch.slot {
		return sendLater // the other server must finish responding first
	}
	return sendNow
}

// sendQueued sends the queued messages to the server in the batch's slot. If some of them must wait, it
// returns false and the number of bytes that it did send.
func (c *Core) sendQueued(b []byte, pos int) (done int, ok bool) {
	slot, s := c.input.batch.slot, c.exchange.conn(c.input.batch.slot)
	begun := batchOnPrimary
	if slot == Standby {
		begun = batchOnStandby
	}
	var auto *autoStatement // the statement that a plain read uses in place of the unnamed one
	switch {
	case c.input.mayBePlainRead():
		auto, c.input.batch.examined = c.prepareRead(b[pos:]), true
	case c.input.isSimpleQuery():
		auto, c.input.batch.examined = c.prepareQuery(b[pos:]), true
	}
	c.router.countReads(auto != nil)
	ends, flushed := false, false
	for i := range c.input.queued {
		m := &c.input.queued[i]
		raw := b[pos+m.off : pos+m.off+m.received]
		if auto == nil && (c.exchange.refusesWrites() && !c.exchange.checkReadOnly(m, raw) ||
			m.usesStatement() && m.refused == notRefused && !c.exchange.preparer(slot).statementReady(m) ||
			(m.signals || c.rare.signal != nil) && !c.signalReady(m, raw)) {
			s.reportWritesInFlight(c.env)
			return c.input.dropSent(i), false
		}
		c.input.batch.state = max(c.input.batch.state, begun)
		flushed = slot == Standby && m.typ == pgwire.Flush
		if flushed {
			m.replaceFlushWithSync()
		}
		if slot == Standby {
			c.exchange.recordOnStandby(m, raw)
		} else {
			c.exchange.recordOnPrimary(m, raw)
		}
		if c.listensShared() && m.mayNotify() {
			c.rare.listens.noteNotify()
		}
		switch {
		case auto == nil && c.rare.signal != nil:
			c.exchange.sendSignal(c.rare.signal, *m, raw)
		case auto == nil:
			c.exchange.send(slot, m, raw, pos+m.off, false)
		case m.typ == pgwire.Query:
			c.exchange.sendParameterized(slot, auto, m, raw, c.buffers.query.found.List)
		default:
			c.exchange.sendPrepared(slot, auto, m, raw, pos+m.off)
		}
		if m.received < m.n {
			c.input.body.left, c.input.body.to = m.n-m.received, slot
			if m.refused != notRefused {
				c.input.body.to = None
			}
		}
		c.input.batch.leavesState = c.input.batch.leavesState || m.refused != notRefused || m.mayLeaveState()
		ends = ends || m.endsBatch() && s.input != inputSkipped // after an error, only Sync ends the batch
	}
	s.reportWritesInFlight(c.env)
	if ends && s.pending() > 0 {
		s.responses[len(s.responses)-1].timed = c.input.batch.timed
		c.exchange.noteBatchEffect(s, c.listensShared())
	}
	if ends || !c.input.batch.open {
		c.input.batch = batch{flushed: flushed}
	}
	return 0, true
}

// QueuedSummary returns lb.Verdict.Summary for the first statement that the queued messages run or, failing
// that, prepare. It is meant to be called from Env.Routed.
func (c *Core) QueuedSummary() (summary string) {
	for i := range c.input.queued {
		switch m := &c.input.queued[i]; {
		case m.typ == pgwire.Bind && m.st != nil && m.st.verdict != nil:
			return m.st.verdict.Summary
		case m.verdict == nil:
		case m.typ != pgwire.Parse:
			return m.verdict.Summary
		case summary == "":
			summary = m.verdict.Summary
		}
	}
	return summary
}

// CurrentSummary returns lb.Verdict.Summary for the statement whose response the client awaits, or "" if that is unknown.
func (c *Core) CurrentSummary() string {
	slot := c.exchange.busy()
	if slot == None {
		return c.QueuedSummary()
	}
	s := c.exchange.conn(slot)
	for _, e := range s.responses[s.head:] {
		switch {
		case e.hidden:
		case e.verdict != nil:
			return e.verdict.Summary
		case e.st != nil && e.st.verdict != nil:
			return e.st.verdict.Summary
		}
	}
	return ""
}

// Unsent reports whether client messages have been routed but not sent yet, for example because the core is
// still preparing the server connection for them.
func (c *Core) Unsent() bool { return len(c.input.queued) > 0 && c.input.batch.slot != None }
