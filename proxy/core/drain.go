package core

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// drainKind refines router.draining.
type drainKind uint8

const (
	drainPlain     drainKind = iota
	drainFinishing           // the session may continue on the primary to release its locks and cursors
	drainSuspended           // the member has no lease
)

// SetDraining sets whether the primary is draining, which means that it is paused or about to become a
// standby. Work in progress on the primary continues, but no new work starts. The session releases its idle
// primary connection unless it has state there. New batches wait for another connection. A read that is
// already waiting for a primary connection may be rerouted to a standby, which withdraws the connection
// request.
func (c *Core) SetDraining(on bool) {
	resumes := c.router.isDraining() && !on
	c.router.setDraining(on)
	if on && c.releaseIdlePrimary() || resumes { // a client that waits for a replayed batch sends no input that would trigger the replay
		c.resumeReplay()
	}
}

// releaseIdlePrimary releases the connection in the slot Primary unless it has work or state, and reports whether it did.
func (c *Core) releaseIdlePrimary() bool {
	idle := c.KeepsIdle() && !c.settings.pinned(pinBound) && c.statements.allRetained(false)
	if idle {
		c.releaseConn(Primary)
	}
	return idle
}

// Suspend is like SetDraining(true), but the session keeps its idle primary connection. SetDraining(false) ends it.
func (c *Core) Suspend() { c.router.suspend() }

func (pl *router) suspend() {
	pl.setDraining(true)
	pl.drain = drainSuspended
}

// setDraining sets whether the primary is draining, and isDraining reports it.
func (pl *router) setDraining(on bool) {
	if on && !pl.draining {
		pl.rerouteRead()
	}
	pl.draining, pl.drain = on, drainPlain
}

func (pl *router) isDraining() bool { return pl.draining }

// rerouteRead routes a read again if it is waiting for a primary connection and a standby is available.
func (pl *router) rerouteRead() {
	if pl.readAwaitsPrimary() {
		pl.reroute(pl.env.Choose("", pl.input.batch.hint))
	}
}

// readAwaitsPrimary reports whether a read that no server has begun is waiting for a primary connection.
func (pl *router) readAwaitsPrimary() bool {
	b := &pl.input.batch
	reads := b.kind == batchReads || b.kind == batchBegins
	begun := b.begun() || pl.exchange.replayPending() || pl.exchange.inStandbyTx()
	return pl.attaching == Primary && b.slot == Primary && reads && !begun
}

// reroute withdraws that read's request in favor of the named standby. It returns false if the name is "".
func (pl *router) reroute(standby string) bool {
	if standby == "" {
		return false
	}
	b := &pl.input.batch
	pl.attaching, pl.wantsLastWriteConn = None, false
	b.slot, b.readsOnPrimary, b.candidate = None, false, standby
	return true
}

// OnPrimary reports whether a batch, response or transaction is in progress on the primary.
func (c *Core) OnPrimary() bool {
	s := c.exchange.conn(Primary)
	return s.attached() && (s.pending() > 0 || s.bytesLeft > 0 || s.tx != pgwire.TxIdle || s.unsynced || s.input == inputCopy || s.status != serverReady ||
		c.input.batch.open && c.input.batch.slot == Primary && c.input.batch.state == batchOnPrimary || c.input.body.left > 0 && c.input.body.to == Primary || c.input.malformed)
}

// ClientOnPrimary is like OnPrimary, but ignores internal queries. If it is false, Suspend holds back the next batch.
func (c *Core) ClientOnPrimary() bool {
	return c.OnPrimary() && (c.exchange.busy() == Primary || c.exchange.openOnPrimary())
}

// KeepsIdle reports whether the session holds a primary connection with no work in progress.
func (c *Core) KeepsIdle() bool { return c.exchange.conn(Primary).attached() && !c.OnPrimary() }

// Queued reports whether a batch is held back because the primary accepts no new work (SetDraining). This
// covers a batch for the primary connection that the session already holds, and a read that waits for a
// standby to catch up. It also covers the wait for a Vacater. It does not cover a batch that is waiting to acquire a connection.
func (c *Core) Queued() bool {
	return c.router.readQueued() || (c.router.isDraining() || c.input.vacates) && len(c.input.queued) > 0 && c.input.batch.slot == Primary && c.router.requestedSlot() == None && !c.exchange.replayPending() &&
		c.exchange.conn(Primary).attached() && c.exchange.busy() == None && !c.exchange.continuesOnPrimary()
}

// FailQueued answers a batch that is held back by a draining primary with the ErrorResponse raw. It does
// nothing if Queued returns false.
func (c *Core) FailQueued(raw []byte) {
	if c.Queued() {
		c.input.vacates = false
		c.router.waitForSample(false)
		if !c.answerQueuedCommands(raw) {
			c.exchange.abandonStandbyTx(raw)
			c.exchange.failBatch(raw)
		}
	}
}

// abandonStandbyTx gives up a transaction that has not needed the primary, because its queued batch is about to fail with
// the ErrorResponse raw. No server knows of that error, so the client's later statements would otherwise run.
func (x *exchange) abandonStandbyTx(raw []byte) {
	if !x.inStandbyTx() {
		return
	}
	x.failTx(raw, true)
	if x.server[Standby].attached() && !x.replay.pending {
		x.leaveStandby()
	}
	if x.forgetTransaction(Standby); !onlyEndsTx(slices.Clone(x.input.queued)) {
		x.loseTx(nil)
	}
}

// continuesOnPrimary reports whether the queued messages belong to a batch, transaction or COPY that is
// already in progress on the primary. The transaction status is reliable only after all pending responses
// have arrived.
func (x *exchange) continuesOnPrimary() bool { return x.openOnPrimary() || x.queuedCopy() }

// openOnPrimary reports whether the client has begun a batch, transaction or COPY on the primary and not ended it.
func (x *exchange) openOnPrimary() bool {
	p := x.server[Primary]
	return x.input.batch.state == batchOnPrimary || p.tx != pgwire.TxIdle || p.unsynced || p.input == inputCopy
}
