package session

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// readOnly is the state of a transaction that BEGIN READ ONLY has opened on the standby, see the rules
// below.
type standbyTransaction struct {
	open       bool        // BEGIN READ ONLY was sent
	answered   bool        // the client has the answer to a query of it
	snapshot   bool        // all its queries see one snapshot
	suspended  bool        // the client may ask one of its portals for rows
	unexecuted uint16      // portals of the batch that were bound and not executed yet
	sets       bool        // one of its statements sets something
	usesTime   bool        // one of its queries depends on the time, which is that of its BEGIN
	first      *lb.Verdict // on its first query
}

// note follows a message of the transaction that was sent to the standby.
func (r *standbyTransaction) note(m *message) {
	const sets = lb.EffectSet | lb.EffectSetLocal | lb.EffectResetAll
	v := m.verdict
	if m.beginsReadOnlyTx() {
		r.open, r.snapshot = true, v.Effects&lb.EffectIsolation != 0
	}
	if v != nil {
		if r.first == nil && v.Read {
			r.first = v
		}
		r.usesTime = r.usesTime || v.Clock
		r.sets = r.sets || v.Effects&sets != 0
	}
	switch m.typ {
	case pgwire.Bind:
		r.unexecuted++
	case pgwire.Execute:
		r.unexecuted -= min(r.unexecuted, 1)
	case pgwire.Sync:
		if !m.replacesFlush {
			r.suspended, r.unexecuted = r.suspended || r.unexecuted > 0, 0
		}
	}
}

// inReadOnly reports that the standby answers the read-only transaction now, and not a batch before its
// BEGIN.
func (x *exchange) answeringStandbyTx() bool {
	if !x.readOnlyTx.open || x.server[Standby].tx != pgwire.TxIdle {
		return x.readOnlyTx.open
	}
	for i := x.replay.done; i < len(x.replay.messages); i++ {
		if m := &x.replay.messages[i]; m.beginsReadOnlyTx() || m.endsBatch() {
			return m.beginsReadOnlyTx()
		}
	}
	return false
}

// A read-only transaction on a standby answers reads only. PostgreSQL would run other statements there,
// too, but they would mean nothing: a lock that excludes nobody, the value of a sequence, a setting
// that the session forgets. So:
//
//  1. The transaction moves to the primary if a statement is no read, or reads what others have written
//     since and the standby has not replayed. What has made the transaction's state (BEGIN, SET LOCAL,
//     savepoints) is repeated there. The client does not notice.
//  2. If the transaction has answered a query, it can move only if each query sees what is committed
//     when it begins (READ COMMITTED), and if the client wants no more rows of an earlier one. Else the
//     statement gets 40001. For a while transactions with the same first query begin on the primary, so
//     that the next attempt succeeds.
//  3. On the primary the transaction begins later, so that now() is later. If it has answered a query that depends
//     on that, it waits until the standby has replayed what others have written. It moves only if that takes too
//     long, or for what is no read. A statement behind that which depends on the time gets 40001.

// staysReadOnly reports that the queued messages may run in the read-only transaction on the standby.
func (pl *router) fitsStandbyTx() bool {
	b, s := &pl.input.batch, pl.exchange.conn(Standby)
	switch {
	case s.tx == pgwire.TxFailed:
		return true
	case pl.tooLarge() || !b.fitsStandbyTx && !(pl.exchange.standbyTx().answered && pl.settings.onlySetsOrShows(pl.input.queued)):
		return false
	case pl.clockSkewed(s.backend):
		return false
	case pl.exchange.standbyTx().snapshot && pl.exchange.standbyTx().answered:
		return true
	case pl.exchange.standbyTx().answered:
		return pl.hasOthersWrites(s.backend) || pl.settings.pinned(pinIsolation)
	}
	return !pl.primaryOnlyTx() && pl.hasOthersWrites(s.backend)
}

// boundForPrimary reports that the queued messages have the first query of a read-only transaction, and
// that such transactions begin on the primary.
func (pl *router) primaryOnlyTx() bool {
	if pl.exchange.standbyTx().first != nil || !pl.exchange.inStandbyTx() && pl.input.batch.kind != batchBegins {
		return false
	}
	for i := range pl.input.queued {
		if v := pl.input.queued[i].verdict; v != nil && v.Read {
			return pl.env.IsPrimaryOnly(v)
		}
	}
	return false
}

// movable reports that the transaction can move to the primary although it has answered a query.
func (x *exchange) movable() bool {
	r := &x.readOnlyTx
	return !r.snapshot && !r.suspended && r.unexecuted == 0 && !x.replay.incomplete && !x.settings.pinned(pinIsolation)
}

// retimed is a transaction that has moved to the primary although it has told the time (rule 3).
type retimedTx struct {
	open  bool
	first *lb.Verdict // on its first query
}

// hasRetimed returns the first query of such a transaction, and false if there is none.
func (x *exchange) hasRetimed() (first *lb.Verdict, ok bool) {
	return x.cold.retimed.first, x.cold.retimed.open
}

func (x *exchange) endRetimed() {
	if x.cold.retimed.open {
		x.cold.retimed = retimedTx{}
	}
}

func movedError() []byte {
	return proxyError(pgerrcode.SerializationFailure, "a standby cannot run this in its read-only transaction, try again")
}

// failReadOnly ends the transaction on the standby and answers the queued messages with 40001.
func (x *exchange) failStandbyTx() {
	x.env.NotePrimaryOnly(x.readOnlyTx.first)
	x.leaveStandby()
	x.forgetTransaction(Standby)
	x.writableCold().lostTx.set(txFailed, nil)
	x.failBatch(movedError())
}
