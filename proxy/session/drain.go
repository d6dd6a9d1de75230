package session

import (
	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// SetDraining tells the core that the primary is paused or about to become a standby, or is not any more.
// What runs there goes on, and nothing new begins. The session releases the connection as soon as nothing
// runs, unless it has state there. Batches that come meanwhile are queued for another connection. A read that
// waits for one already may go to a standby instead: then the core does not want that connection any more.
func (c *Core) SetDraining(on bool) {
	c.router.setDraining(on)
	if on && c.exchange.conn(Primary).attached() && !c.OnPrimary() && !c.settings.pinned(pinBound) && c.statements.allRetained(false) {
		c.releaseConn(Primary)
	}
}

// drain notes that. drains reports it.
func (pl *router) setDraining(on bool) {
	if on && !pl.draining {
		pl.rerouteRead()
	}
	pl.draining = on
}

func (pl *router) isDraining() bool { return pl.draining }

// rerouteRead has a read that waits for a connection to the primary routed again, if there is a standby.
func (pl *router) rerouteRead() {
	b := &pl.input.batch
	if pl.attaching != Primary || b.slot != Primary || b.begun() || b.kind != batchReads && b.kind != batchBegins || pl.exchange.replayPending() || pl.exchange.inStandbyTx() {
		return
	}
	if b.candidate = pl.env.Choose("", b.hint); b.candidate != "" {
		pl.attaching, pl.wantsLastWriteConn, b.slot, b.readsOnPrimary = None, false, None, false
	}
}

// OnPrimary reports that a batch, an answer or a transaction is unfinished on the primary.
func (c *Core) OnPrimary() bool {
	s := c.exchange.conn(Primary)
	return s.attached() && (s.pending() > 0 || s.bytesLeft > 0 || s.tx != pgwire.TxIdle || s.unsynced || s.input == inputCopy || s.status != serverReady ||
		c.input.batch.open && c.input.batch.slot == Primary && c.input.batch.state == batchOnPrimary || c.input.body.left > 0 && c.input.body.to == Primary || c.input.malformed)
}

// KeepsIdle reports that the session keeps its connection to the primary although nothing runs there.
func (c *Core) KeepsIdle() bool { return c.exchange.conn(Primary).attached() && !c.OnPrimary() }

// Queued reports that a batch waits because nothing may begin on the primary, and that it does not wait for a
// connection: the session has one, or a standby is to catch up.
func (c *Core) Queued() bool {
	return c.router.readQueued() || c.router.isDraining() && len(c.input.queued) > 0 && c.input.batch.slot == Primary && c.router.requestedSlot() == None && !c.exchange.replayPending() &&
		c.exchange.conn(Primary).attached() && c.exchange.busy() == None && !c.exchange.continuesOnPrimary()
}

// FailQueued answers such a batch with an ErrorResponse. It does nothing if there is none.
func (c *Core) FailQueued(raw []byte) {
	if c.Queued() {
		c.router.waitForSample(false)
		c.exchange.failBatch(raw)
	}
}

// continues reports that the queued messages belong to what runs on the primary already: a batch, a
// transaction or a COPY. Whether a transaction is open is certain only once everything in flight was
// answered.
func (x *exchange) continuesOnPrimary() bool {
	p := x.server[Primary]
	return x.input.batch.state == batchOnPrimary || p.tx != pgwire.TxIdle || p.unsynced || p.input == inputCopy || x.queuedCopy()
}
