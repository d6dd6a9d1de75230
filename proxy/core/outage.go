package core

import "github.com/pgproxy/pgproxy/lb"

// substitute returns a standby that can serve the queued read in place of the absent primary, or "".
func (pl *router) substitute() string {
	if !pl.env.PrimaryAbsent() {
		return ""
	}
	b := &pl.input.batch
	b.writesRound = InFlight // Env.LastWrite may have demanded more while there was a primary
	for _, name := range pl.env.Readers() {
		if b.sampledRun = 0; pl.hasOthersWrites(name) && pl.caughtUp(name, pl.runOf(name)) {
			return name
		}
	}
	b.sampledRun = 0
	return ""
}

// RerouteToStandby withdraws the request for a connection to the absent primary if a standby can serve the waiting read
// now, and reports whether it did.
func (c *Core) RerouteToStandby() bool { return c.router.rerouteToStandby() }

func (pl *router) rerouteToStandby() bool {
	b := &pl.input.batch
	// A read that returned to the queue would begin its hold.timeout anew.
	wouldReturn := pl.settings.pinned(pinReads) || b.hint == lb.ToPrimary || b.connectFailures > 0 || b.kind == batchBegins && pl.primaryOnlyTx()
	if !pl.readAwaitsPrimary() || wouldReturn || pl.env.Choose("", b.hint) == "" {
		return false
	}
	return pl.reroute(pl.substitute())
}

// A transaction that has begun to move cannot return to a standby. If a read in it lacks only WAL, these rules apply:
//
//  1. While the primary is absent, the transaction stays, and the read is queued.
//  2. When there is a primary again, the transaction moves if that cannot cause an error. Otherwise the read stays queued
//     until its standby has caught up or has been promoted.

// txLacksPrimary reports whether rule 1 applies.
func (pl *router) txLacksPrimary() bool {
	return pl.exchange.inStandbyTx() && pl.env.PrimaryAbsent()
}

// queuedInTx reports whether the two rules have queued the batch.
func (pl *router) queuedInTx() bool {
	return pl.readPosition.metOutage && pl.exchange.inStandbyTx() && !pl.exchange.replayPending()
}

// noteOutage records that rule 1 has queued the batch, if it applies.
func (pl *router) noteOutage() {
	pl.readPosition.metOutage = pl.readPosition.metOutage || pl.txLacksPrimary()
}
