package core

import (
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/lb"
)

// router decides which server runs the queued messages, and which connection to request.
type router struct {
	env      Env
	settings *settings
	input    *input
	exchange *exchange

	readPosition readPosition
	monotonic    monotonicRead
	cause        primaryCause
	// These two fields are the Route of the last batch that accessed data. A Route would need padding.
	lastWhy  string
	lastSlot Slot

	attaching          Slot // slot for which a connection is requested, or None
	wantsLastWriteConn bool // request the connection that ran the session's last write
	wantsUncompiled    bool // request a connection without compiled functions; see search_path.go
	// movesPath is true if the core once had to close this session's connection in the middle of a
	// transaction or batch, because search_path had changed (see search_path.go). Later transactions then
	// start on connections without compiled PL/pgSQL functions.
	movesPath bool
	// draining is true while no new work may start on the primary, because it is paused or about to become a
	// standby.
	draining bool
	drain    drainKind
	// txSets is true if the work that cause explains has run a setter.
	txSets bool

	wantedStandby string // standby chosen for the requested connection
}

// addToBatch updates the routing state of the current batch with a newly queued message.
func (pl *router) addToBatch(m *message) {
	b := &pl.input.batch
	if b.slot != None {
		return
	}
	if len(pl.input.queued) == 1 {
		b.fitsStandbyTx, b.writesRound, pl.readPosition.metOutage = true, InFlight, false
	}
	kind := pl.exchange.kindOf(m)
	if (kind == batchWrites || b.beginsBalanced) && pl.beginsBalancedTx(m) {
		kind, m.beginsBalanced = batchReads, m.typ == pgwire.Query || m.typ == pgwire.Execute
		if m.beginsBalanced {
			kind = batchBegins
		}
	}
	if m.namesPortal && m.typ == pgwire.Close && !pl.exchange.inStandbyTx() { // only the primary has WITH HOLD cursors
		kind = batchWrites
	}
	if kind == batchBegins && pl.snapshotNeedsPrimary(m.verdict) {
		kind = batchWrites
	}
	if kind == batchWrites && b.kind != batchWrites {
		b.notRead = m.statementVerdict()
	}
	b.kind = max(b.kind, kind)
	b.needsData = b.needsData || accessesData(m)
	b.hasSetter = b.hasSetter || m.setter != nil
	b.fitsStandbyTx = b.fitsStandbyTx && (kind != batchWrites || m.setter != nil || pl.settings.allowedInStandbyTx(m))
	if m.verdict != nil && m.verdict.SetsIndirectly && pl.exchange.namesTenant() {
		// A hint or read_functions has made the statement a read, so a move would return to the tenant of the last setter.
		b.fitsStandbyTx, b.setterRefused = false, routing.SetConfig
	}
	switch m.typ {
	case pgwire.Query, pgwire.Bind, pgwire.Execute, pgwire.FunctionCall:
		b.execute = true
	}
	if v := m.verdict; v != nil && v.Hint != lb.ToAny && b.hint != lb.ToPrimary {
		b.hint = v.Hint
	}
	if m.typ == pgwire.Flush && b.execute {
		// A Flush after a Bind or Execute leaves portals open. Use the primary, because the client may
		// continue the batch with a write and then fetch more rows from those portals.
		b.kind = batchWrites
	}
	if m.typ == pgwire.Flush && b.kind == batchWrites {
		// Assume that the batch accesses data, because the rest of it is sent without being routed again.
		b.needsData = true
	}
	if m.received < m.n || pl.input.queuedLen >= maxQueued && !m.endsBatch() {
		b.kind, b.needsData, b.large = batchWrites, true, true
	}
	opensTx := b.setterFits() && pl.exchange.hasUnopenedTx()
	// The core can answer commands such as RESET only if it has their whole batch.
	forPrimary := b.kind == batchWrites && b.needsData && !pl.exchange.inStandbyTx() && !opensTx && !m.mayBeCommand() && !b.imports
	if forPrimary || b.large || m.endsBatch() || m.typ == pgwire.Flush {
		b.state = max(b.state, batchRoutable)
	}
}

// kindOf returns the kind of server that the message needs.
func (x *exchange) kindOf(m *message) batchKind { return x.statements.kindOf(m, x.inStandbyTx()) }

// requestConn requests a connection for slot. requestedSlot returns the slot of the pending request, or None.
// clearRequest is called when the request has succeeded or failed.
func (pl *router) requestConn(slot Slot) { pl.attaching = slot }
func (pl *router) requestedSlot() Slot   { return pl.attaching }
func (pl *router) clearRequest() {
	pl.attaching, pl.wantedStandby, pl.wantsLastWriteConn = None, "", false
}

// RedirectRead withdraws the request for a standby connection if choose finds another server for the waiting batch, and
// reports whether it did. choose gets the batch's hint, and returns a name as Env.Choose does. The batch is routed
// again, so a new standby must have caught up like the first.
func (c *Core) RedirectRead(choose func(hint lb.Target) (name string, ok bool)) bool {
	b := &c.input.batch
	if c.router.requestedSlot() != Standby || b.slot != Standby || b.begun() || b.imports {
		return false
	}
	name, ok := choose(b.hint)
	if ok {
		c.router.clearRequest()
		b.slot, b.state, b.candidate, b.readsOnPrimary = None, max(b.state, batchRoutable), name, name == ""
	}
	return ok
}

// chosenStandby returns the name of the standby that chooseRead selected for the next connection request.
// wantLastWrite sets whether to request the connection that ran the session's last write.
func (pl *router) chosenStandby() string   { return pl.wantedStandby }
func (pl *router) wantLastWrite(must bool) { pl.wantsLastWriteConn = must }

// accessesData reports whether the message's statement may read or write data, either now or when it is
// executed.
func accessesData(m *message) bool {
	v := m.verdict
	if m.st != nil {
		v = m.st.verdict
	}
	switch m.typ {
	case pgwire.Query, pgwire.Parse, pgwire.Bind, pgwire.Execute:
		return v == nil || !needsNoData(v)
	}
	return m.typ == pgwire.FunctionCall
}

// readKind returns the routing class of a statement that is known not to write: batchShows for one of
// pgproxy's SHOW commands, and batchReads otherwise.
func (st *statement) readKind() batchKind {
	if st.show != "" {
		return batchShows
	}
	return batchReads
}

// beginsReadOnly reports whether v is the verdict for BEGIN READ ONLY. REPEATABLE READ is allowed, because
// standbys support it.
func beginsReadOnly(v *lb.Verdict) bool {
	return v.Statements == 1 && v.Effects&^lb.EffectIsolation == lb.EffectBegin|lb.EffectReadOnly
}

// standbyCanContinue reports whether the standby that is still answering earlier batches can also run the
// queued messages, and has replayed the WAL that they must see.
func (pl *router) standbyCanContinue() bool {
	b, s := &pl.input.batch, pl.exchange.conn(Standby)
	fits := b.kind != batchWrites && !pl.settings.pinned(pinReads) && b.hint != lb.ToPrimary
	if pl.exchange.inStandbyTx() {
		fits = b.fitsStandbyTx
	}
	return fits && !pl.tooLarge() && pl.exchange.replayComplete() && !pl.resultDiffers(s.backend) && pl.hasOthersWrites(s.backend) && !pl.primaryOnlyTx() &&
		// Check even the standby in use, because it may not have replayed a change that a notification from
		// the primary has announced since.
		(pl.exchange.inStandbyTx() || pl.caughtUp(s.backend, s.run))
}

// tooLarge reports whether the queued messages are too large to be replayed on the primary if a standby
// fails.
func (pl *router) tooLarge() bool {
	return pl.input.batch.large || pl.exchange.tooLarge(pl.input.queuedLen)
}

// chooseRead returns Standby if a usable standby has replayed the WAL that the read must see. Otherwise it
// returns Primary, or None if the read should wait for a new sample of the WAL positions. A standby that sent
// the session's last response already has everything that the session has seen, so it is checked only for the
// writes of other sessions.
func (pl *router) chooseRead() Slot {
	s := pl.exchange.conn(Standby)
	attached := ""
	switch {
	case s.attached():
		attached = s.backend
	case pl.exchange.pooled():
		attached = pl.readPosition.standby
	}
	if pl.input.batch.kind == batchBegins && pl.primaryOnlyTx() {
		return pl.toPrimary()
	}
	name := pl.input.batch.candidate
	if name == "" {
		name = pl.env.Choose(attached, pl.input.batch.hint)
	}
	pl.input.batch.primaryChosen = name == ""
	if name == "" || pl.resultDiffers(name) {
		return pl.toPrimary()
	}
	if pl.readPosition.firstTx && (pl.exchange.defersBegin() && pl.exchange.standbyTx().mayWrite || pl.exchange.hasUnopenedTx()) {
		pl.readPosition.firstTx, pl.readPosition.firstRead = false, true
	}
	if written := !pl.hasOthersWrites(name); written || !pl.caughtUp(name, pl.runOf(name)) {
		if other := pl.substitute(); other != "" && !pl.resultDiffers(other) {
			return pl.toStandby(other)
		}
		pl.input.batch.candidate = name
		pl.readPosition.metOutage = pl.txLacksPrimary()
		noPrimary := pl.draining || pl.readPosition.metOutage
		inFlight := pl.input.batch.writesRound == InFlight
		always := noPrimary || pl.env.ReadsAllWrites() && !inFlight || pl.env.LongPoolWait(pl.readPosition.standby)
		// Waiting cannot help a connection to a server that is not sampled.
		if pl.input.batch.visibilityFailures == 0 && !pl.sampledElsewhere(name) && pl.readPosition.mustWait(written, inFlight, always) {
			return None
		}
		return pl.toPrimary()
	}
	return pl.toStandby(name)
}

func (pl *router) toStandby(name string) Slot {
	pl.readPosition.standbyCaughtUp()
	pl.wantedStandby = name
	return Standby
}

// runOf returns the run ID of the named standby as the session last saw it, or 0 if it is unknown.
func (pl *router) runOf(name string) uint64 {
	switch s := pl.exchange.conn(Standby); {
	case s.attached() && name == s.backend:
		return s.run
	case !s.attached() && name == pl.readPosition.standby:
		// Assume that the standby has not restarted. standbyMayHaveRestarted verifies this once the
		// connection is attached.
		return pl.readPosition.standbyRun
	}
	return 0
}
