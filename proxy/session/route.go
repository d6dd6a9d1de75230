package session

import (
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// placing finds out which server may run the queued messages, and which connection to it.
type router struct {
	env      Env
	settings *settings
	input    *input
	exchange *exchange

	readPosition readPosition
	monotonic    monotonicRead
	lastRoute    Route // of the last batch with data

	wantedStandby      string // the standby that attaching waits for
	attaching          Slot   // the slot that waits for a connection; None: neither does
	wantsLastWriteConn bool   // it must be the connection of the session's last write
	wantsUncompiled    bool   // it must be one on which no functions are compiled, see paths.go
	movesPath          bool   // a transaction had to leave its connection for its search_path
	draining           bool   // nothing new may begin on the primary: it is paused, or about to become a standby
}

// addToBatch takes a message into account for where its batch goes.
func (pl *router) addToBatch(m *message) {
	b := &pl.input.batch
	if b.slot != None {
		return
	}
	if len(pl.input.queued) == 1 {
		b.fitsStandbyTx, b.writesRound = true, InFlight
	}
	kind := pl.exchange.kindOf(m)
	if kind == batchWrites && b.kind != batchWrites {
		b.primaryReason = m.primaryReason()
	}
	b.kind = max(b.kind, kind)
	b.needsData = b.needsData || accessesData(m)
	b.fitsStandbyTx = b.fitsStandbyTx && (kind != batchWrites || pl.settings.allowedInStandbyTx(m))
	switch m.typ {
	case pgwire.Query, pgwire.Bind, pgwire.Execute, pgwire.FunctionCall:
		b.execute = true
	}
	if v := m.verdict; v != nil && v.Hint != lb.ToAny && b.hint != lb.ToPrimary {
		b.hint = v.Hint
	}
	if m.typ == pgwire.Flush && b.execute {
		b.kind = batchWrites // the client may ask its portals for more rows behind a write
	}
	if m.typ == pgwire.Flush && b.kind == batchWrites {
		b.needsData = true // what follows in the batch is not checked any more
	}
	if m.received < m.n || pl.input.queuedLen >= maxQueued && !m.endsBatch() {
		b.kind, b.needsData, b.large = batchWrites, true, true
	}
	if b.kind == batchWrites && b.needsData && !pl.exchange.inStandbyTx() || b.large || m.endsBatch() || m.typ == pgwire.Flush {
		b.state = max(b.state, batchRoutable)
	}
}

// kindOf returns what the message asks of its server.
func (x *exchange) kindOf(m *message) batchKind { return x.statements.kindOf(m, x.readOnlyTx.open) }

// want has the session wait for a connection in that slot. wants returns the slot that waits for one, None if neither does. met is
// called when it has the connection, or cannot have it.
func (pl *router) requestConn(slot Slot) { pl.attaching = slot }
func (pl *router) requestedSlot() Slot   { return pl.attaching }
func (pl *router) clearRequest() {
	pl.attaching, pl.wantedStandby, pl.wantsLastWriteConn = None, "", false
}

// standby returns the standby that was chosen last. wantLastWrite tells whether the connection must be that of the session's last
// write.
func (pl *router) chosenStandby() string   { return pl.wantedStandby }
func (pl *router) wantLastWrite(must bool) { pl.wantsLastWriteConn = must }

// looksAtData reports a message whose statement reads or writes data, now or when it is executed.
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

// readKind returns what a statement asks that is a read.
func (st *statement) readKind() batchKind {
	if st.show != "" {
		return batchShows
	}
	return batchReads
}

// beginsReadOnly reports BEGIN READ ONLY, also with REPEATABLE READ: a standby has snapshots, too.
func beginsReadOnly(v *lb.Verdict) bool {
	return v.Statements == 1 && v.Effects&^lb.EffectIsolation == lb.EffectBegin|lb.EffectReadOnly
}

// standbyGoesOn reports that the standby can run the queued messages behind what it has got, and has what they must see.
func (pl *router) standbyCanContinue() bool {
	b, s := &pl.input.batch, pl.exchange.conn(Standby)
	fits := b.kind != batchWrites && !pl.settings.pinned(pinReads) && b.hint != lb.ToPrimary
	if pl.exchange.inStandbyTx() {
		fits = b.fitsStandbyTx
	}
	return fits && !pl.tooLarge() && pl.exchange.replayComplete() && !pl.clockSkewed(s.backend) && pl.hasOthersWrites(s.backend) && !pl.primaryOnlyTx() &&
		(pl.exchange.inStandbyTx() || pl.caughtUp(s.backend, s.run)) // a notification may have come since
}

// tooLarge reports that the queued messages could not run again on the primary if a standby failed.
func (pl *router) tooLarge() bool {
	return pl.input.batch.large || pl.exchange.tooLarge(pl.input.queuedLen)
}

// chooseRead sends a read to a standby that has what it must see, else to the primary. To stay with the standby that has answered last costs no wait for a sample.
// It returns None if the read waits for one.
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
	if name == "" || pl.clockSkewed(name) {
		return pl.toPrimary()
	}
	run := uint64(0)
	switch {
	case s.attached() && name == s.backend:
		run = s.run
	case !s.attached() && name == pl.readPosition.standby:
		run = pl.readPosition.standbyRun // restarted checks it when the connection is there
	}
	if written := !pl.hasOthersWrites(name); written || !pl.caughtUp(name, run) {
		pl.input.batch.candidate = name
		if pl.input.batch.visibilityFailures == 0 && pl.readPosition.mustWait(written, pl.draining || pl.env.LongPoolWait(pl.readPosition.standby)) {
			return None
		}
		return pl.toPrimary()
	}
	pl.readPosition.standbyCaughtUp()
	pl.wantedStandby = name
	return Standby
}
