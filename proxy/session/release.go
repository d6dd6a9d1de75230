package session

import "github.com/pgproxy/pgproxy/internal/pgwire"

// Leave returns what is to become of the connection in that slot at the end of the session.
func (c *Core) Leave(slot Slot) Detachment {
	return Detachment{Slot: slot, ReleaseState: c.exchange.releaseState(slot, c.clientLeft)}
}

// releaseState tells whether the connection in that slot can go back to the pool, and in what state.
func (x *exchange) releaseState(slot Slot, clientLeft bool) ReleaseState {
	s := x.server[slot]
	return ReleaseState{
		// DISCARD ALL does not remove custom settings, it empties them. Compiled functions stay, too.
		Disposal: disposal(x.reusable(slot) && len(s.custom) == 0 && s.path == "", clientLeft),
		Clean:    s.cleanliness == connClean && s.tx == pgwire.TxIdle && !x.pooled(),
		Tx:       s.tx,
	}
}

// disposal tells what is to become of a connection that the session leaves now. clientLeft: the client has ended it.
func disposal(reusable, clientLeft bool) Disposal {
	switch {
	case reusable:
		return Reuse
	case clientLeft:
		return Finish
	}
	return Abandon
}

// reusable reports that nothing is in flight on the connection, and that a reset removes all that was
// left there but for custom settings.
func (x *exchange) reusable(slot Slot) bool {
	s := x.server[slot]
	inBatch := x.input.batch.open && slot == x.input.batch.slot && (slot == Standby || x.input.batch.state == batchOnPrimary)
	unclassified := slot == Primary && x.settings.pinned(pinUnclassified) // it may have left anything
	return s.idle() && s.cleanliness != connUnusable && !inBatch && x.input.body.to != slot && !unclassified
}

// releaseConn takes the connection out of its slot, for the pool.
func (c *Core) releaseConn(slot Slot) {
	s := c.exchange.conn(slot)
	d := Detachment{Slot: slot, ReleaseState: c.exchange.releaseState(slot, c.clientLeft)}
	c.sequences.released(s)
	bound := slot == Primary && c.settings.pinned(pinBound)
	if c.exchange.pooled() && !bound && s.unshared == 0 && s.tx == pgwire.TxIdle && s.cleanliness != connUnusable {
		if cap(s.responses) > maxSpareMessages {
			s.responses = nil
		}
		d.State = (*ConnState)(s)
		d.Clean = true
		d.Disposal = disposal(c.exchange.reusable(slot), c.clientLeft)
	}
	c.detached = append(c.detached, d)
	c.exchange.clearSlot(slot)
}

// clearSlot leaves the slot without a connection.
func (x *exchange) clearSlot(slot Slot) {
	x.server[slot].status = serverGone
	x.server[slot] = noServer
	x.txCheckPending = x.txCheckPending && slot != Primary
}

// releaseIdle releases the connections that the session does not need until its next batch.
func (c *Core) releaseIdle() {
	if c.phase == sessionClosed {
		return
	}
	if c.settings.pinned(pinUnclassified) {
		c.settings.recheckUnclassified(c.exchange.conn(Primary))
	}
	if !c.exchange.pooled() {
		if c.settings.canRecheckPins() && c.phase == sessionOpen && c.releasable(Primary) { // else it would end for a lock that it has released
			c.settings.sendStateQuery(c.exchange.conn(Primary), queryPins)
		}
		return
	}
	c.flushListens()
	for slot := Primary; slot <= Standby; slot++ {
		if c.releasable(slot) && !c.cleanUp(slot) {
			c.releaseConn(slot)
		}
	}
}

// releasable reports that the session does not need the connection in that slot now.
func (c *Core) releasable(slot Slot) bool {
	s := c.exchange.conn(slot)
	switch {
	case !s.idle() || s.tx != pgwire.TxIdle || s.rollingBack || c.input.malformed:
		return false
	case slot == Standby && c.input.batch.flushed && !c.input.batch.open, c.input.batch.slot == slot && (c.input.batch.open || len(c.input.queued) > 0), c.input.body.left > 0 && c.input.body.to == slot:
		return false
	case slot == Primary && (c.exchange.replayPending() || c.rare.listens.defersReady()):
		return false
	case slot == Standby:
		// A session that waits for the primary keeps no standby, for which others may wait.
		return !c.exchange.inStandbyTx() || c.exchange.replayPending()
	}
	return c.statements.allRetained(false) && c.settings.mayRelease()
}

// cleanUp removes from the connection what the next session must not meet, and asks the server which
// pins are left. It returns true if an answer must come before the connection is released.
func (c *Core) cleanUp(slot Slot) bool {
	s := c.exchange.conn(slot)
	if slot == Primary && c.settings.pinned(pinBound) {
		if !c.settings.pinned(pinUnknown | pinUnclassified) {
			c.settings.sendStateQuery(c.exchange.conn(Primary), c.rare.listens.excludeShared(queryPins))
		}
		return true
	}
	if slot == Primary && c.phase == sessionOpen && c.sequences.lingersOn(s) {
		return true
	}
	if slot == Primary && c.phase == sessionOpen {
		c.sequences.fetchLastval(c.env, s)
	}
	s.checkProof(c.env.Sharing().Proof)
	if s.residue&residueAny != 0 && s.cleanliness != connUnusable && (c.phase == clientGone || !c.env.HasWaiters(slot)) {
		s.reset(c.settings.loginSettings(s.loginAppName), c.exchange.batchSharing().FoldsSettings)
	}
	if s.unshared > 0 {
		for name, st := range s.names {
			if st.unshared(name) {
				c.exchange.conn(slot).closeStatement(name)
			}
		}
		c.exchange.conn(slot).injectSync()
	}
	return s.pending() > 0
}
