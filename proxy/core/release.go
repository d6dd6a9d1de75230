package core

import "github.com/pgproxy/pgproxy/internal/postgres/pgwire"

// Leave returns how the caller must dispose of the connection in slot when the session ends. It reports a
// write that is still in flight as completed.
func (c *Core) Leave(slot Slot) Detachment {
	if slot == Primary {
		c.exchange.conn(slot).reportLostWrites(c.env)
	}
	return Detachment{Slot: slot, ReleaseState: c.exchange.releaseState(slot, c.clientLeft)}
}

// ReleaseStandby releases the session's standby connection, unless the session is using it.
func (c *Core) ReleaseStandby() {
	if c.phase == sessionOpen && c.releasable(Standby) {
		c.releaseConn(Standby)
	}
}

// releaseState returns whether the connection in slot can return to the pool, and in what state.
func (x *exchange) releaseState(slot Slot, clientLeft bool) ReleaseState {
	s := x.server[slot]
	return ReleaseState{
		// Do not reuse a connection on which custom settings were defined or PL/pgSQL functions were compiled
		// (s.path), because DISCARD ALL removes neither. It only sets custom settings to the empty string.
		Disposal: disposal(x.reusable(slot) && len(s.custom) == 0 && s.path == "", clientLeft),
		Clean:    s.cleanliness == connClean && s.tx == pgwire.TxIdle && !x.pooled(),
		Tx:       s.tx,
	}
}

// disposal returns the Disposal for a connection that the session is releasing. clientLeft is true if the
// client ended the session.
func disposal(reusable, clientLeft bool) Disposal {
	switch {
	case reusable:
		return Reuse
	case clientLeft:
		return Finish
	}
	return Abandon
}

// reusable reports whether the connection has nothing in flight and a reset would remove the session's state
// from it. It does not consider custom settings or compiled functions.
func (x *exchange) reusable(slot Slot) bool {
	s := x.server[slot]
	inBatch := x.input.batch.open && slot == x.input.batch.slot && (slot == Standby || x.input.batch.state == batchOnPrimary)
	// A statement that called unknown functions may have left any state.
	unclassified := slot == Primary && x.settings.pinned(pinUnclassified)
	return s.idle() && s.cleanliness != connUnusable && !inBatch && x.input.body.to != slot && !unclassified
}

// releaseConn removes the connection from slot and adds it to the list that the caller receives in
// Requests.Released.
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

// clearSlot marks the connection in slot as gone and empties the slot.
func (x *exchange) clearSlot(slot Slot) {
	x.server[slot].status = serverGone
	x.server[slot] = noServer
	x.txCheckPending = x.txCheckPending && slot != Primary
}

// releaseIdle releases the connections that a session in transaction mode does not need until its next batch.
// In session mode it only checks whether the session still has the state that pins it, such as advisory
// locks, and closes statements that the session has dropped.
func (c *Core) releaseIdle() {
	if c.phase == sessionClosed {
		return
	}
	if c.settings.pinned(pinUnclassified) {
		c.settings.recheckUnclassified(c.exchange.conn(Primary))
	}
	if !c.exchange.pooled() {
		// Ask the server which pins still apply. Otherwise a lost connection would end the session because of
		// a lock that the session has already released.
		if c.settings.canRecheckPins() && c.phase == sessionOpen && c.releasable(Primary) {
			c.settings.sendStateQuery(c.exchange.conn(Primary), c.settings.pinsQuery())
		}
		c.sweepIdle(Primary)
		c.sweepIdle(Standby)
		return
	}
	c.flushListens()
	for slot := Primary; slot <= Standby; slot++ {
		if c.releasable(slot) && !c.cleanUp(slot) {
			c.releaseConn(slot)
		}
	}
}

// releasable reports whether the session can currently do without the connection in slot.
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
		// Keep the standby connection during a transaction, unless the transaction is waiting to
		// move to the primary. Other sessions may need the connection in the meantime.
		return !c.exchange.standbyHasTx() || c.exchange.replayPending()
	}
	return c.statements.allRetained(false) && c.settings.mayRelease()
}

// cleanUp prepares the connection in slot for its release. If the session is pinned, it asks the server
// whether the pins still apply. Otherwise it removes state that the next session must not see, but leaves a
// full reset to a session that is already waiting for the connection. It returns true if the connection
// cannot be released yet.
func (c *Core) cleanUp(slot Slot) bool {
	s := c.exchange.conn(slot)
	if c.phase == sessionOpen && c.sequences.checkAfterError(s) {
		return true
	}
	if slot == Primary && c.settings.pinned(pinBound) {
		if !c.settings.pinned(pinUnknown | pinUnclassified) {
			c.settings.sendStateQuery(c.exchange.conn(Primary), c.rare.listens.excludeShared(c.settings.pinsQuery()))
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
