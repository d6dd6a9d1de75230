package core

import "github.com/pgproxy/pgproxy/internal/postgres/pgwire"

// prepareServer gives the chosen connection the session's state before the queued messages are sent, and
// requests a connection if the slot is empty. base is the buffer of client input that starts with the queued
// messages. If a step must wait, the next call begins with the first step again.
func (c *Core) prepareServer(base []byte) sendStep {
	// This step must come first, because it also determines which connection the next one requests.
	if next := c.replaceStaleTypes(base); next != sendNow {
		return next
	}
	if next := c.awaitConn(); next != sendNow {
		return next
	}
	if next := c.compareStandby(); next != sendNow {
		return next
	}
	c.restoreSession()
	if next := c.admitBatch(base); next != sendNow {
		return next
	}
	return c.restoreTx()
}

// replaceStaleTypes closes the batch's connection if PL/pgSQL functions were compiled on it for another
// search_path (see search_path.go). It normally waits for pending responses first. It does not wait in the
// middle of a batch, because the server would not send the responses before the batch ends. The interrupted
// batch is then handled as if its connection had been lost.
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

// awaitConn makes the batch wait until its slot has a connection that is usable, and that shows what the session has seen.
func (c *Core) awaitConn() sendStep {
	slot := c.input.batch.slot
	s, beginsOnPrimary := c.exchange.conn(slot), slot == Primary && !c.input.batch.begun()
	switch {
	case !s.attached():
		c.router.requestConn(slot)
		if beginsOnPrimary {
			// Use the wait for the connection to start checking that the commits that the session saw on a
			// standby are visible on the primary. The call requests that check as a side effect.
			c.router.awaitsVisibility()
		}
		// If the messages need currval or lastval, request the connection that ran the session's last write.
		c.router.wantLastWrite(slot == Primary && c.exchange.pooled() && c.sequences.wantsConn(c.input.queued))
		return sendLater
	case s.status != serverReady: // the server is about to close the connection
		return sendLater
	case c.router.standbyMayHaveRestarted():
		// The standby may have restarted and lost replay progress, so route the batch again. Record the
		// standby's run ID, so that this happens only once per restart.
		c.input.batch.standbyRun, c.input.batch.slot = s.run, None
		return sendRoute
	case beginsOnPrimary && c.exchange.readIsDoubtful():
		c.input.batch.slot = None // routeQueued opens the transaction
		return sendRoute
	case beginsOnPrimary && c.router.awaitsVisibility():
		return sendLater
	case c.exchange.awaitsTxCheck(): // an internal query in flight may abort the transaction
		return sendLater
	case s.lastvalCheck == lastvalCheckSent: // the batch may need the cached lastval
		return sendLater
	}
	return sendNow
}

// restoreSession sends the internal messages that give the connection the session's state, and that remove the state of
// other sessions.
func (c *Core) restoreSession() {
	slot, begins := c.input.batch.slot, !c.input.batch.begun()
	s := c.exchange.conn(slot)
	if begins {
		s.beginProof(c.exchange.batchSharing().Proof)
		c.sequences.batchSent(needsLastWriteConn(c.input.queued))
	}
	if s.clientPending == 0 {
		c.exchange.applySettings(slot)
		if begins && s.input == inputMessages && !s.unsynced {
			c.statements.sweepBeforeBatch(s, c.input.batch.queriesPrepared)
		}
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
}

// admitBatch holds the batch back or fails it, if it may not run now.
func (c *Core) admitBatch(base []byte) sendStep {
	slot := c.input.batch.slot
	switch s := c.exchange.conn(slot); {
	case s.setupPending > 0 && (!c.exchange.canReplayQueued() || c.Signals()):
		// The server has not yet answered the queries that reset the connection or apply settings. If they
		// fail, the client's messages must go to another connection. So hold the messages back, unless they
		// can be kept and sent again. A write must never run under the wrong settings or role, and a
		// replay would deliver no signal.
		return sendLater
	case slot == Primary && c.router.isDraining() && !c.exchange.continuesOnPrimary() && !c.router.mayFinish():
		return sendLater
	case c.input.batch.failure != nil:
		c.exchange.failBatch(c.input.batch.failure)
		return sendNothing
	case c.exchange.refusesWrites() && c.exchange.beginsReadWrite():
		if s.clientPending > 0 {
			return sendLater
		}
		c.exchange.failBatch(refusedReadWrite.error())
		return sendNothing
	case c.input.vacates && slot == Primary && c.input.awaitsVacancy(c.env, base):
		return sendLater
	}
	return sendNow
}

// restoreTx sends the internal messages that must directly precede the batch, because they concern its transaction.
func (c *Core) restoreTx() sendStep {
	switch b := &c.input.batch; {
	case b.slot == Standby:
		c.exchange.sendDeferredBegin()
	case !b.begun():
		c.exchange.keepWarnings()
		c.exchange.beginReadOnly()
		c.exchange.skipSnapshots()
		if b.endsLostTx && c.exchange.conn(Primary).tx == pgwire.TxIdle {
			c.exchange.reenactLostTx()
			return sendLater
		}
	}
	return sendNow
}
