package session

import "github.com/pgproxy/pgproxy/internal/pgwire"

// sendStep is what comes next for the queued messages.
type sendStep uint8

const (
	sendNow     sendStep = iota // the server can take them
	sendLater                   // an answer, a connection or a sample must come first
	sendRoute                   // they must be routed again
	sendNothing                 // they were answered with an error
)

// dispatch sends the queued messages, which start at b[pos:]. It returns false if they must wait, and
// then the size of those that it has sent.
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

// routeQueued chooses the slot of the queued messages, which base begins with.
func (c *Core) routeQueued(base []byte) sendStep {
	if c.router.requestedSlot() != None || c.exchange.replayPending() || c.rare.shutdownCheck.open {
		return sendLater
	}
	switch {
	case c.input.batch.slot != None:
	case c.exchange.queuedCopy():
		c.input.batch.slot = c.exchange.busy()
	default:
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
		return sendLater // the answers of the other server come first
	}
	return sendNow
}

// prepareServer brings the server to the session's state before the queued messages are sent, with which base begins.
func (c *Core) prepareServer(base []byte) sendStep {
	if next := c.replaceStaleTypes(base); next != sendNow { // this also decides which connection is asked for
		return next
	}
	slot, begins := c.input.batch.slot, !c.input.batch.begun()
	s := c.exchange.conn(slot)
	switch {
	case !s.attached():
		c.router.requestConn(slot)
		if slot == Primary && begins {
			c.router.awaitsVisibility() // the answer may come before the connection
		}
		// Values of sequences that the messages ask for are in the connection of the last write.
		c.router.wantLastWrite(slot == Primary && c.exchange.pooled() && c.sequences.wantsConn(c.input.queued))
		return sendLater
	case s.status != serverReady: // the server is about to close it
		return sendLater
	case c.router.standbyMayHaveRestarted():
		c.input.batch.standbyRun, c.input.batch.slot = s.run, None // do so once only
		return sendRoute
	case slot == Primary && begins && c.router.awaitsVisibility():
		return sendLater
	}
	if begins {
		s.beginProof(c.exchange.batchSharing().Proof)
		c.sequences.batchSent(needsLastWriteConn(c.input.queued))
	}
	if s.clientPending == 0 {
		c.exchange.applySettings(slot)
		if slot == Primary && c.input.batch.queriesChannels && s.tx == pgwire.TxIdle {
			s.injectQuery(listenTo(c.settings.committedChannels()), purposeNone)
			s.residue |= residueAny
		}
		if slot == Primary && c.input.batch.queriesPrepared && s.tx == pgwire.TxIdle {
			c.exchange.preparer(slot).prepareAll()
		}
	}
	if begins && !c.exchange.queuedCopy() && s.input != inputCopy {
		c.sequences.discardForeign(s, c.input.queued)
		if s.plans.inherited {
			s.discardForeignPlans(c.env, c.input.queued, c.settings.currentParseKey(s))
		}
	}
	switch {
	case s.setupPending > 0 && !c.exchange.canReplayQueued():
		// Only what can run again on another connection follows a setup that is not answered. Under other settings or
		// another role a write could be a different one.
		return sendLater
	case slot == Primary && c.router.isDraining() && !c.exchange.continuesOnPrimary():
		return sendLater
	}
	switch {
	case c.exchange.awaitsTxCheck(): // whether the transaction can go on
		return sendLater
	case c.input.batch.failure != nil:
		c.exchange.failBatch(c.input.batch.failure)
		return sendNothing
	}
	if slot == Primary && begins {
		c.exchange.keepWarnings()
		c.exchange.beginReadOnly()
	}
	return sendNow
}

// replaceStaleTypes closes a connection on which functions were compiled for another search_path (paths.go). A batch that has begun fails at once, since its answers cannot come without the rest of
// it.
func (c *Core) replaceStaleTypes(base []byte) sendStep {
	slot := c.input.batch.slot
	if !c.exchange.batchSharing().TypesByPath || !c.exchange.pooled() || !c.router.hasStaleTypes(slot, base) {
		return sendNow
	}
	s := c.exchange.conn(slot)
	if s.status != serverReady || s.bytesLeft > 0 || s.pending() > 0 && !c.input.batch.begun() {
		return sendLater
	}
	if s.tx != pgwire.TxIdle || c.input.batch.begun() {
		c.router.noteMovedPath()
	}
	if c.closeConn(slot, "functions on the server connection were compiled for another search_path"); len(c.input.queued) > 0 && c.phase != sessionClosed {
		return sendRoute
	}
	return sendNothing
}

// sendQueued sends the queued messages to the server of their slot, as dispatch does.
func (c *Core) sendQueued(b []byte, pos int) (done int, ok bool) {
	slot, s := c.input.batch.slot, c.exchange.conn(c.input.batch.slot)
	begun := batchOnPrimary
	if slot == Standby {
		begun = batchOnStandby
	}
	ends, flushed := false, false
	for i := range c.input.queued {
		m := &c.input.queued[i]
		raw := b[pos+m.off : pos+m.off+m.received]
		if c.exchange.refusesWrites() && !c.exchange.checkReadOnly(m, raw) ||
			m.usesStatement() && m.refused == notRefused && !c.exchange.preparer(slot).statementReady(m) {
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
		c.exchange.send(slot, m, raw, pos+m.off, false)
		if m.received < m.n {
			c.input.body.left, c.input.body.to = m.n-m.received, slot
			if m.refused != notRefused {
				c.input.body.to = None
			}
		}
		c.input.batch.leavesState = c.input.batch.leavesState || m.mayLeaveState()
		ends = ends || m.endsBatch() && s.input != inputSkipped // else only Sync does
	}
	if slot == Primary && s.writing && len(s.writes) > 0 {
		c.env.SetWritesInFlight(s.writes)
	}
	if ends && s.pending() > 0 {
		c.exchange.noteBatchEffect(s, c.listensShared())
	}
	if ends || !c.input.batch.open {
		c.input.batch = batch{flushed: flushed}
	}
	return 0, true
}
