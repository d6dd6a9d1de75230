package core

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// routeFacts holds the inputs from which place decides where the queued messages go.
type routeFacts struct {
	kind         batchKind
	needsPrimary bool // the messages may write, or must use the primary for another reason
	busy         Slot // slot from which the client awaits responses, or None

	attached bool // the session has a primary connection
	tx       byte // transaction status of the primary connection
	copying  bool // the primary is in COPY FROM STDIN
	unsynced bool // the primary ignored a Sync during COPY and still waits for the end of the batch
	moved    bool // a transaction is moving to the primary

	standbyFits bool // the standby can run the messages and has replayed enough WAL
	imports     bool // the messages import a snapshot of the standby (snapshots.go)

	// The remaining fields describe a transaction on the standby.
	standbyTx    bool // a transaction is open on the standby
	deferred     bool // no server has the transaction's BEGIN yet, so any standby can run it
	answered     bool // the client has received a query result in the transaction
	movable      bool // the transaction can move to the primary even after a result
	timeReported bool // an earlier query used the transaction's start time
	needsTime    bool // the queued messages depend on the current time
	standbyLags  bool // the standby could run the messages, but has not replayed other sessions' writes
	// canDelaySnapshot is true if the transaction should wait briefly for the standby to catch up before it
	// takes a snapshot. That applies to the first snapshot of a REPEATABLE READ transaction, and to every
	// snapshot if Env.ReadsAllWrites is true. None of the writes that the standby lacks may still be running
	// on the primary.
	canDelaySnapshot bool
	noPrimary        bool // a move would only wait for the absent primary (outage.go)
}

// movesFreely reports whether the transaction can move to the primary without making a statement fail.
func (f *routeFacts) movesFreely() bool { return !f.answered || (f.movable && !f.timeReported) }

// placement is the routing decision for the queued messages.
type placement uint8

const (
	placeRead placement = iota // to a standby that has caught up, or else to the primary
	// placeOnPrimary sends the messages to the primary. They are held back while the batch waits for the
	// commits that the session saw on a standby to become visible on the primary (see monotonicRead).
	placeOnPrimary
	placeOnPrimaryNow // to the primary immediately, e.g. to continue work in progress there
	placeOnStandby
	placeLater   // wait for a response or a WAL position sample
	placeMoved   // move the transaction to the primary, then send there
	placeNowhere // fail the transaction: it can neither continue on the standby nor move
)

// place decides where the queued messages go. The client receives responses from one server at a time, so
// nothing is sent to a server while responses from the other are pending.
func place(f routeFacts) placement {
	switch {
	case f.imports:
		return placeOnStandby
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
	case f.attached && (f.tx != pgwire.TxIdle || f.unsynced || f.moved):
		// Do not wait for commits seen on a standby to become visible on the primary. A failed transaction
		// reads no data, and the other cases continue work that is already in progress on the primary.
		return placeOnPrimaryNow

	case f.deferred && f.standbyFits:
		return placeRead
	case f.standbyTx && f.standbyFits:
		return placeOnStandby
	case f.standbyTx && f.standbyLags && f.canDelaySnapshot:
		return placeLater
	case f.noPrimary:
		return placeLater
	case f.standbyTx && f.movesFreely():
		return placeMoved
	case f.standbyTx && f.standbyLags:
		return placeLater
	case f.standbyTx && f.movable && !f.needsTime:
		return placeMoved
	case f.standbyTx:
		return placeNowhere

	case f.needsPrimary:
		return placeOnPrimary
	case f.kind > batchShows:
		return placeRead

	// A lone Sync and pgproxy's SHOW commands need no data and no particular server, so they use the
	// session's primary connection, or else its standby connection if the standby has caught up. Without
	// either, SHOW goes to the primary and other messages are routed like a read.
	case f.attached:
		return placeOnPrimaryNow
	case f.standbyFits:
		return placeOnStandby
	case f.kind == batchShows:
		return placeOnPrimaryNow
	}
	return placeRead
}

// routeFacts collects the inputs for place.
func (pl *router) routeFacts() routeFacts {
	b, r, p, s := &pl.input.batch, pl.exchange.standbyTx(), pl.exchange.conn(Primary), pl.exchange.conn(Standby)
	f := routeFacts{
		kind: b.kind, busy: pl.exchange.busy(), imports: b.imports && !pl.exchange.refusesWrites(),
		needsPrimary: b.kind == batchWrites || pl.settings.pinned(pinReads) || b.hint == lb.ToPrimary || b.readsOnPrimary,
		attached:     p.attached(), tx: p.tx, copying: p.input == inputCopy, unsynced: p.unsynced, moved: pl.exchange.txMoving(),
		standbyTx: pl.exchange.inStandbyTx(), deferred: pl.exchange.defersBegin(), answered: r.answered, timeReported: r.usesTime,
	}
	switch {
	case f.busy == Primary || f.attached && f.tx != pgwire.TxIdle:
	case f.busy == Standby:
		f.standbyFits = pl.standbyCanContinue()
	case r.hasState:
		f.movable = true
	case f.deferred:
		f.movable = true
		f.standbyFits = b.fitsStandbyTx && !b.readsOnPrimary && !pl.tooLarge() && !pl.primaryOnlyTx()
	case f.standbyTx:
		if f.standbyFits = pl.fitsStandbyTx(); !f.standbyFits {
			f.movable, f.needsTime = pl.exchange.movable(), dependsOnTime(pl.input.queued)
			f.standbyLags = !pl.tooLarge() && b.fitsStandbyTx && !b.readsOnPrimary && !pl.resultDiffers(s.backend)
			f.canDelaySnapshot = (pl.needsSnapshot() || pl.env.ReadsAllWrites()) && b.writesRound != InFlight && !pl.primaryOnlyTx()
			pl.addOutageFacts(&f)
		}
	case f.kind <= batchShows:
		// The standby must have caught up even for a batch that reads no data. The core assumes that the
		// server that responded last has everything that the session has seen. After this batch, the next
		// read would therefore use the standby without checking it.
		f.standbyFits = s.attached() && pl.caughtUp(s.backend, s.run)
	}
	return f
}

// addOutageFacts applies the rules of outage.go to the facts about a batch that its transaction's standby cannot run now.
func (pl *router) addOutageFacts(f *routeFacts) {
	if !f.standbyLags || pl.primaryOnlyTx() {
		return
	}
	f.noPrimary = pl.txLacksPrimary()
	f.canDelaySnapshot = f.canDelaySnapshot && !pl.readPosition.metOutage
	samples := pl.env.Samples()
	promoted := samples != nil && samples.Primary == pl.exchange.conn(Standby).backend
	f.standbyFits = promoted && !f.movesFreely()
}

// route carries out a routing decision (where), and returns the slot to which the queued messages must be
// sent. It returns None if they must wait.
func (c *Core) route(where placement) Slot {
	switch where {
	case placeRead:
		to := c.router.chooseRead()
		if to == Primary && c.exchange.inStandbyTx() {
			return c.route(placeMoved)
		}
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
		// The open transaction waits until its standby catches up or StopWaiting is called.
		if c.exchange.inStandbyTx() && c.exchange.busy() == None {
			if c.input.batch.writesRound == InFlight {
				// Another session's write that the read must see has not completed yet. Request a WAL
				// position sample, because its arrival makes the core check that write again.
				c.env.RequestSample(c.exchange.conn(Standby).backend, InFlight)
			}
			c.router.waitForSample(true)
			c.router.noteOutage()
		}
	case placeMoved:
		if c.router.queuedInTx() || !c.router.awaitsVisibilityRetry() {
			c.router.waitForSample(false)
		}
		c.router.noteCause()
		if c.replayOnPrimary(); !c.exchange.replayPending() {
			return Primary
		}
		c.router.wantLastWrite(c.router.requestedSlot() == Primary && c.exchange.pooled() && c.sequences.wantsConn(c.input.queued))
	case placeNowhere:
	}
	return None
}

// toPrimary returns Primary, or None while the batch waits for the commits that the session saw on a standby
// to become visible on the primary (see monotonicRead).
//
// It also fails a batch that depends on the current time, if the transaction used now() on a standby and then
// moved to the primary. now() would return a different value there.
func (pl *router) toPrimary() Slot {
	if first, retimed := pl.exchange.hasRetimed(); retimed && dependsOnTime(pl.input.queued) {
		pl.env.NotePrimaryOnly(first)
		pl.exchange.endRetimed()
		pl.input.batch.failure = proxyError(pgerrcode.SerializationFailure, "the transaction moved from a standby to the primary, so now() would change, try again")
		pl.exchange.failTransaction(Primary)
	}
	if pl.awaitsVisibilityRetry() {
		return None
	}
	return Primary
}
