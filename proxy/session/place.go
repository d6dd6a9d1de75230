package session

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// situation has the values that decide where the queued messages go.
type routeFacts struct {
	kind         batchKind
	needsPrimary bool // they may write, or need something that only the primary has
	busy         Slot // whose server owes the client answers; None: neither does

	attached bool // there is a connection to the primary
	tx       byte // transaction status there
	copying  bool // it reads a COPY
	unsynced bool // it has ignored the Sync of one, so that the transaction is still open
	moved    bool // a read-only transaction is just moving there

	standbyFits bool // the standby can run them, and has what they must see

	// What follows is about a read-only transaction on the standby.
	readOnly         bool // there is one
	answered         bool // the client has the answer to a query of it
	movable          bool // it can move to the primary although it has answered a query
	timeReported     bool // but the client has been told its time,
	needsTime        bool // on which the answer depends, too
	standbyLags      bool // the standby only lacks what others have written
	canDelaySnapshot bool // and will have that soon, so that the snapshot that the transaction is about to take can wait
}

// placement is where the queued messages go.
type placement uint8

const (
	placeRead         placement = iota // to a standby that has what they must see, or to the primary
	placeOnPrimary                     // to the primary, when it shows what the standby has shown
	placeOnPrimaryNow                  // to the primary at once: they belong to what runs there
	placeOnStandby
	placeLater   // nowhere before an answer or a sample
	placeMoved   // to the primary, together with their transaction
	placeNowhere // no server can run them in their transaction
)

// place decides. Answers to the client come from one server at a time, so that nothing is sent to a server while the other one
// still owes some.
func place(f routeFacts) placement {
	switch {
	case f.busy == Primary && (f.copying || f.unsynced):
		return placeOnPrimaryNow
	case f.busy == Primary:
		return placeOnPrimary
	case f.busy == Standby && f.standbyFits:
		return placeOnStandby
	case f.busy == Standby:
		return placeLater

	case f.attached && f.tx == pgwire.TxInTransaction && !f.unsynced:
		return placeOnPrimary
	case f.attached && (f.tx != pgwire.TxIdle || f.unsynced || f.moved): // a failed transaction sees no data
		return placeOnPrimaryNow

	case f.readOnly && f.standbyFits:
		return placeOnStandby
	case f.readOnly && f.standbyLags && f.canDelaySnapshot:
		return placeLater
	case f.readOnly && (!f.answered || f.movable && !f.timeReported):
		return placeMoved
	case f.readOnly && f.standbyLags:
		return placeLater
	case f.readOnly && f.movable && !f.needsTime:
		return placeMoved
	case f.readOnly:
		return placeNowhere

	case f.needsPrimary:
		return placeOnPrimary
	case f.kind > batchShows:
		return placeRead

	// What needs neither data nor a certain server goes to the one that the session has: a Sync alone, pgproxy's own SHOW
	// commands. Without a connection a SHOW gets one to the primary, and anything else one that a read would get.
	case f.attached:
		return placeOnPrimaryNow
	case f.standbyFits:
		return placeOnStandby
	case f.kind == batchShows:
		return placeOnPrimaryNow
	}
	return placeRead
}

// situation finds out those values.
func (pl *router) routeFacts() routeFacts {
	b, r, p, s := &pl.input.batch, pl.exchange.standbyTx(), pl.exchange.conn(Primary), pl.exchange.conn(Standby)
	f := routeFacts{
		kind: b.kind, busy: pl.exchange.busy(),
		needsPrimary: b.kind == batchWrites || pl.settings.pinned(pinReads) || b.hint == lb.ToPrimary || b.readsOnPrimary,
		attached:     p.attached(), tx: p.tx, copying: p.input == inputCopy, unsynced: p.unsynced, moved: pl.exchange.txMoving(),
		readOnly: r.open, answered: r.answered, timeReported: r.usesTime,
	}
	switch {
	case f.busy == Primary || f.attached && f.tx != pgwire.TxIdle:
	case f.busy == Standby:
		f.standbyFits = pl.standbyCanContinue()
	case r.open:
		if f.standbyFits = pl.fitsStandbyTx(); !f.standbyFits {
			f.movable, f.needsTime = pl.exchange.movable(), dependsOnTime(pl.input.queued)
			f.standbyLags = !pl.tooLarge() && b.fitsStandbyTx && !b.readsOnPrimary && !pl.clockSkewed(s.backend)
			f.canDelaySnapshot = r.snapshot && !r.answered && b.writesRound != InFlight && !pl.primaryOnlyTx()
		}
	case f.kind <= batchShows: // else the next read would take it for a server that has caught up
		f.standbyFits = s.attached() && pl.caughtUp(s.backend, s.run)
	}
	return f
}

// route returns the slot to which the queued messages go now. It returns None if an answer or a sample must come first.
func (c *Core) route(where placement) Slot {
	switch where {
	case placeRead:
		to := c.router.chooseRead()
		if s := c.exchange.conn(Standby); to == Standby && s.attached() && s.backend != c.router.chosenStandby() {
			c.releaseConn(Standby)
		}
		return to
	case placeOnPrimary:
		return c.router.toPrimary()
	case placeOnPrimaryNow:
		return Primary
	case placeOnStandby:
		if c.exchange.inStandbyTx() {
			c.router.waitForSample(false)
		}
		return Standby
	case placeLater:
		if c.exchange.inStandbyTx() && c.exchange.busy() == None { // until the standby has what it lacks, or StopWaiting
			if c.input.batch.writesRound == InFlight {
				c.env.RequestSample() // the next look at whether that commit has ended
			}
			c.router.waitForSample(true)
		}
	case placeMoved:
		if c.replayOnPrimary(); !c.exchange.replayPending() {
			return Primary
		}
	case placeNowhere:
	}
	return None
}

// toPrimary sends the messages to the primary, unless that is known to lack what a standby has shown: then it returns None.
func (pl *router) toPrimary() Slot {
	if first, retimed := pl.exchange.hasRetimed(); retimed && dependsOnTime(pl.input.queued) {
		pl.env.NotePrimaryOnly(first)
		pl.exchange.endRetimed()
		pl.input.batch.failure = proxyError(pgerrcode.SerializationFailure, "the time of the transaction is known only to the standby on which it has begun, try again")
		pl.exchange.failTransaction(Primary)
	}
	if pl.awaitsVisibilityRetry() {
		return None
	}
	return Primary
}
