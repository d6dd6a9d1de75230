package core

import (
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// yieldEvery is the number of client messages after which the core checks whether to let other sessions use
// the event loop (Env.Yield). A typical batch has fewer messages.
const yieldEvery = 16

// Client processes bytes from the client and returns the number consumed. The caller must pass the remaining
// bytes again, followed by any new ones. While Paused returns true, the caller should stop reading from the
// client.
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
				c.keepCommands(b[pos+sent:])
				return pos + sent
			}
			// During COPY FROM STDIN, consecutive CopyData messages after the first are forwarded without
			// being queued.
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
			if len(c.input.queued) == 0 { // the core answered or discarded the message itself
				pos += c.input.queuedLen
				c.input.queuedLen = 0
			}
		}
	}
	return len(b)
}

// Paused reports whether the session currently accepts no client input, for example because it is waiting for
// a server.
func (c *Core) Paused() bool {
	return c.router.requestedSlot() != None || c.exchange.replayPending() || c.stalled || c.input.routable()
}

// classifyNext classifies and queues the next message in b. It returns false if more bytes are needed or the
// message must wait.
func (c *Core) classifyNext(b []byte) bool {
	at := c.input.queuedLen
	typ, n, ok, err := pgwire.Header(b[at:])
	if !ok {
		return false
	}
	c.acquireBuffers()
	limit, known := pgwire.ClientLimit(typ)
	if err != nil || !known || n-pgwire.HeaderLen > limit {
		// Forward the malformed input, so that the server reports the error. The bytes after it cannot be
		// parsed.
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
	// Handle two cases without a server. After an error that the core raised, discard messages up to Sync.
	// And answer a Sync that directly follows a Flush for a standby, because the standby already received a
	// Sync in place of that Flush.
	if c.input.skipsToSync || typ == pgwire.Sync && c.input.batch.flushed && !c.input.batch.open && c.exchange.busy() == None {
		c.exchange.skipMessage(typ, b[at:at+have], n)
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
		// Read the schema version before classifying the batch, so that the version is never newer than the
		// classification.
		c.exchange.setSharing(c.env.Sharing())
		c.input.batch.startSeq = c.statements.beginBatch()
	} else if c.statements.isRenaming() && typ != pgwire.Sync && c.awaitsRenames() {
		return !c.stalled
	}
	m := c.classify(typ, b[at:at+have])
	m.off, m.n, m.received = at, n, have
	if c.exchange.inFailure() && c.exchange.commitsMissedChange(&m, b[at:at+have]) {
		return true
	}
	if c.listensShared() {
		c.input.batch.queriesChannels = c.input.batch.queriesChannels || queriesChannels(m.sqlText(b))
	}
	c.input.batch.queriesPrepared = c.input.batch.queriesPrepared || c.statements.queriesPrepared(&m, b)
	c.noteImport(&m, b)
	c.input.queue(m)
	c.router.addToBatch(&c.input.queued[len(c.input.queued)-1])
	if b := &c.input.batch; b.kind == batchWrites && b.slot == None && c.beginsPlainRead() {
		b.state = batchCollecting
	}
	return true
}

// classify decodes a client message and determines its effect on the session.
func (c *Core) classify(typ byte, b []byte) message {
	c.statements.setSchema(c.exchange.batchSharing().Schema)
	m := c.statements.classify(typ, b, typ == pgwire.Parse && c.exchange.holdsNoMessages())
	switch v := m.statementVerdict(); {
	case v == nil:
	case v.Signals:
		m.signals = true
	case v.Setter:
		c.classifySetter(&m, v, b)
	case v.Conditions != nil:
		c.chooseVerdict(&m, v, b)
	case v.Vacates && (typ == pgwire.Query || typ == pgwire.Bind):
		m.vacates, c.input.vacates = true, true
	}
	if m.namesPortal && typ == pgwire.Close {
		m.namesPortal = m.portal == nil && c.settings.pinned(pinCursor)
	}
	if c.exchange.batchSharing().HostsDiffer {
		c.noteHostData(&m, b)
	}
	c.sequences.noteLastvalQuery(&m)
	m.bindsTime = typ == pgwire.Bind && c.exchange.startMayMove() && bindsRelativeTime(b[pgwire.HeaderLen:])
	return m
}

// handleTerminate handles a Terminate message. During COPY FROM STDIN the message is forwarded, because the
// server treats it as an unexpected message in the COPY stream and responds with an error.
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

// queueCopy handles CopyData, CopyDone and CopyFail. A server ignores these messages outside COPY FROM STDIN,
// so the core discards them if the primary cannot be running one. A standby never runs COPY FROM STDIN.
func (c *Core) queueCopy(typ byte, at, n, have int) {
	if len(c.input.queued) == 0 && (c.input.batch.slot == None && c.exchange.busy() != Primary || c.input.batch.slot == Standby || c.input.skipsToSync) {
		c.input.queuedLen += have
		c.input.body.left, c.input.body.to = n-have, None
		return
	}
	m := message{typ: typ, off: at, n: n, received: have}
	open := c.input.batch.open
	c.input.queue(m)
	c.input.batch.open = open // COPY messages do not open a batch
	if c.input.batch.slot == None {
		c.input.batch.kind, c.input.batch.state = batchWrites, max(c.input.batch.state, batchRoutable)
	}
}
