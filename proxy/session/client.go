package session

import (
	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// yieldEvery is the number of messages after which Client asks Env.Yield. An ordinary batch has fewer.
const yieldEvery = 16

// Client takes bytes that the client has sent and returns how many of them are done with. The driver
// gives the others again, with more behind them. If Paused is true the core waits for a server, and the
// driver should stop reading.
func (c *Core) Client(b []byte) int {
	pos, messages := 0, uint(0)
	c.stalled = false
	c.resumeReplay()
	for c.phase == sessionOpen {
		switch {
		case c.input.body.left > 0:
			n := min(len(b)-pos, c.input.body.left)
			if c.input.body.to != None {
				c.exchange.output(c.input.body.to).forward(pos, pos+n)
			}
			c.input.body.left -= n
			c.exchange.passLong(b[pos:pos+n], c.input.body.left == 0)
			pos += n
			if c.input.body.left > 0 {
				return pos
			}
			c.input.body.to = None
		case c.input.routable():
			if sent, ok := c.dispatch(b, pos); !ok {
				return pos + sent
			}
			// Data that follows some for the COPY under way can go without being queued.
			copied := len(c.input.queued) == 1 && c.input.queued[0].typ == pgwire.CopyData && c.exchange.conn(Primary).input == inputCopy
			pos += c.input.queuedLen
			c.input.clearQueue()
			if copied {
				n := sameTypeRun(b[pos:], pgwire.CopyData)
				c.exchange.output(Primary).forward(pos, pos+n)
				pos += n
			}
		default:
			if messages++; messages%yieldEvery == 0 && pos+c.input.queuedLen < len(b) && c.env.Yield() {
				c.stalled = true
				return pos
			}
			if !c.classifyNext(b[pos:]) {
				return pos
			}
			if len(c.input.queued) == 0 { // the core has answered it
				pos += c.input.queuedLen
				c.input.queuedLen = 0
			}
		}
	}
	return len(b)
}

// Paused reports that the session waits for a server and takes nothing from its client.
func (c *Core) Paused() bool {
	return c.router.requestedSlot() != None || c.exchange.replayPending() || c.stalled || c.input.routable()
}

// classifyNext classifies and queues the next message of b. It returns false if the message is not
// there yet.
func (c *Core) classifyNext(b []byte) bool {
	at := c.input.queuedLen
	typ, n, ok, err := pgwire.Header(b[at:])
	if !ok {
		return false
	}
	c.acquireBuffers()
	limit, known := pgwire.ClientLimit(typ)
	if err != nil || !known || n-pgwire.HeaderLen > limit {
		// The server gets it and says what is wrong. Nothing behind it can be understood.
		c.input.malformed = true
		c.input.queue(message{off: at, n: pgwire.MaxBody, received: len(b) - at})
		c.input.batch.kind, c.input.batch.state = batchWrites, max(c.input.batch.state, batchRoutable)
		return true
	}
	have := min(n, len(b)-at)
	if have < n {
		bound := maxQueued - c.input.queuedLen
		if typ != pgwire.Query && typ != pgwire.Parse && (c.input.batch.slot == Primary || typ == pgwire.CopyData) {
			bound = maxWholeMessage
		}
		if n <= bound || have < min(n, maxWholeMessage) {
			return false
		}
	}
	switch typ {
	case pgwire.Terminate:
		c.handleTerminate(b[at : at+have])
		return true
	case pgwire.CopyData, pgwire.CopyDone, pgwire.CopyFail:
		c.queueCopy(typ, at, n, have)
		return true
	}
	if c.input.skipsToSync || typ == pgwire.Sync && c.input.batch.flushed && !c.input.batch.open && c.exchange.busy() == None { // it ends nothing more
		c.exchange.skipMessage(typ, n, have)
		return true
	}
	if c.exchange.inLostTx() {
		if c.stalled = c.exchange.busy() != None || c.exchange.replayPending(); c.stalled {
			return false
		}
		if c.exchange.answerLostTx(typ, b[at:at+have], n) {
			return true
		}
	}
	if c.stalled = c.rare.listens.defersReady() || c.exchange.awaitsPipelineRoom() || c.exchange.awaitsEarlierBatches(typ, b[at+pgwire.HeaderLen:at+have]); c.stalled {
		return false
	}
	if !c.input.batch.open {
		c.exchange.setSharing(c.env.Sharing()) // before the batch's first verdict, see Sharing
		c.input.batch.startSeq = c.statements.beginBatch()
	}
	m := c.classify(typ, b[at:at+have])
	m.off, m.n, m.received = at, n, have
	if c.listensShared() {
		c.input.batch.queriesChannels = c.input.batch.queriesChannels || queriesChannels(m.sqlText(b))
	}
	c.input.batch.queriesPrepared = c.input.batch.queriesPrepared || c.statements.queriesPrepared(&m, b)
	c.input.queue(m)
	c.router.addToBatch(&c.input.queued[len(c.input.queued)-1])
	return true
}

// classify finds out what a message means for the session.
func (c *Core) classify(typ byte, b []byte) message {
	c.statements.setParseContext(c.exchange.batchSharing().Schema, c.settings.sessionParseKey())
	m := c.statements.classify(typ, b, typ == pgwire.Parse && c.exchange.holdsNoMessages())
	c.sequences.noteLastvalQuery(&m)
	return m
}

// handleTerminate handles Terminate. A server in COPY FROM STDIN takes it for a part of the data and
// answers with an error.
func (c *Core) handleTerminate(raw []byte) {
	for slot := Primary; slot <= Standby; slot++ {
		if s := c.exchange.conn(slot); s.input == inputCopy {
			s.out.write(raw)
			c.phase, c.clientLeft = clientGone, true
			return
		}
	}
	c.ClientGone()
}

// queueCopy handles CopyData, CopyDone and CopyFail. A server ignores them outside of COPY FROM STDIN,
// so they are dropped if the primary does nothing. A standby never runs such a COPY.
func (c *Core) queueCopy(typ byte, at, n, have int) {
	if len(c.input.queued) == 0 && (c.input.batch.slot == None && c.exchange.busy() != Primary || c.input.batch.slot == Standby || c.input.skipsToSync) {
		c.input.queuedLen += have
		c.input.body.left, c.input.body.to = n-have, None
		return
	}
	m := message{typ: typ, off: at, n: n, received: have}
	open := c.input.batch.open
	c.input.queue(m)
	c.input.batch.open = open // a COPY does not open a batch
	if c.input.batch.slot == None {
		c.input.batch.kind, c.input.batch.state = batchWrites, max(c.input.batch.state, batchRoutable)
	}
}

// skipOver drops a message behind an error, as a server does up to Sync, which it answers.
func (x *exchange) skipMessage(typ byte, n, have int) {
	x.input.queuedLen += have
	x.input.body.left, x.input.body.to = n-have, None
	if typ == pgwire.Sync {
		x.input.skipsToSync, x.input.batch.flushed = false, false
		x.sendReady()
	}
}
