package core

// A switchover ends a session that has state on the old primary (lost_state.go). The drain before it therefore waits
// for two kinds of sessions besides those with work in progress:
//
//  1. The session may have state, and the catalog or the server has yet to tell.
//  2. The session has recently opened a WITH HOLD cursor or taken an advisory lock. It may run further statements
//     until it has released them all.

// pinHeld are the pins for state that applications usually hold for a short unit of work.
const pinHeld = pinLock | pinCursor

// HeldPeriod returns 0 if the session has no advisory lock and no WITH HOLD cursor. Otherwise it returns a number
// that changes when the session has been without them in between.
func (c *Core) HeldPeriod() uint16 { return c.settings.currentHeldPeriod() }

// PrepareSwitchover must follow each call of SetDraining during the drain of a switchover. It reports whether the
// switchover should wait for the session. recent is true if rule 2 applies to the session's locks and cursors.
func (c *Core) PrepareSwitchover(recent bool) (wait bool) {
	own, p := &c.settings, c.exchange.conn(Primary)
	if !p.attached() || c.OnPrimary() || c.phase != sessionOpen {
		return c.OnPrimary()
	}
	if own.pinned(pinUnclassified) {
		own.recheckUnclassified(p)
	}
	own.stopPresuming()
	switch {
	case own.pinned(pinUnknown): // waiting cannot save the session
		return false
	case own.pinned(pinUnclassified):
		return true
	case own.canRecheckPins():
		// releaseIdle does not ask while a batch is queued for the connection.
		own.sendStateQuery(p, c.rare.listens.excludeShared(own.pinsQuery()))
		return true
	}
	wait = recent && own.pinned(pinHeld) && !own.pinned(pinTemporary)
	c.router.setFinishing(wait)
	return wait
}

func (pl *router) setFinishing(on bool) {
	if pl.drain = drainPlain; on {
		pl.drain = drainFinishing
	}
}

// mayFinish reports whether the next batch may start on the draining primary under rule 2. It may not while an earlier
// batch may have released the last lock or cursor.
func (pl *router) mayFinish() bool {
	return pl.drain == drainFinishing && !pl.settings.mayRelease() && pl.exchange.busy() == None
}
