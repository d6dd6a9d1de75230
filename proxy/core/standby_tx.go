package core

import (
	"encoding/binary"
	"slices"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// standbyTransaction holds the details of a transaction that has not needed the primary. The core uses it to decide
// whether the transaction can still move there.
type standbyTransaction struct {
	answered   bool        // the client has received a query result in this transaction
	snapshot   bool        // all queries use one snapshot (REPEATABLE READ)
	chained    bool        // the transaction has ended within a batch or with AND CHAIN, and the next one has no snapshot yet
	suspended  bool        // the client may fetch more rows from an open portal
	unexecuted uint16      // portals bound in the current batch but not yet executed
	sets       bool        // a statement in the transaction changes a setting
	usesTime   bool        // a query depends on the current time, such as now(), which is fixed at BEGIN
	first      *lb.Verdict // classification of the transaction's first query, which identifies it on a retry

	// clocked is true if Env.StartTxClock was called with the timer of transaction_timeout (tx_timeout.go).
	clocked bool

	failed   bool // the client knows that the transaction has failed
	parked   bool // the transaction has been parked at least once (park.go)
	hasState bool // it was parked with savepoints or settings, or opened after an error; only a move restores these

	// The remaining fields describe a transaction that may write (until_write.go).
	mayWrite bool
	// readOnStandby is true if a standby has run one of its reads while it was unopened.
	readOnStandby bool
}

// note updates the transaction's state for a message that was sent to the standby.
func (r *standbyTransaction) note(m *message) {
	v := m.verdict
	if m.beginsStandbyTx() {
		r.snapshot, r.mayWrite = v.Effects&lb.EffectIsolation != 0, m.beginsBalanced
	}
	r.usesTime = r.usesTime || m.usesClock()
	if v != nil {
		if r.first == nil && v.Read {
			r.first = v
		}
		r.sets = r.sets || v.Effects&settingEffects != 0
		r.chained = m.runs() && v.Effects&lb.EffectEnd != 0 || r.chained && !takesSnapshot(*m)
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

// endStandbyTx forgets the transaction that has not needed the primary, if there is one.
func (x *exchange) endStandbyTx() {
	x.txOnStandby = standbyTransaction{}
	x.tx.endStandbyPart()
}

// answeringStandbyTx reports whether the standby's next response belongs to the open transaction, rather
// than to a batch sent before its BEGIN.
func (x *exchange) answeringStandbyTx() bool {
	if !x.inStandbyTx() || x.server[Standby].tx != pgwire.TxIdle {
		return x.inStandbyTx()
	}
	for i := x.replay.done; i < len(x.replay.messages); i++ {
		if m := &x.replay.messages[i]; m.beginsStandbyTx() || m.endsBatch() {
			return m.beginsStandbyTx()
		}
	}
	return false
}

// A read-only transaction on a standby runs only reads. PostgreSQL would accept some other statements there,
// but they would not work as intended: a lock would not block sessions on the primary, a sequence value would
// be out of date, and a setting would be lost. These rules apply:
//
//  1. The transaction moves to the primary if a statement is not a read, or needs writes by other sessions
//     that the standby has not replayed. The statements that built the transaction's state (BEGIN, SET LOCAL,
//     setters, savepoints) are repeated there. The client does not notice the move.
//  2. After the transaction has returned a query result, it can move only if it is READ COMMITTED and has no
//     portal with rows left to fetch. Otherwise the statement fails with SQLSTATE 40001. For a limited time,
//     transactions with the same first query then start on the primary, so that a retry succeeds.
//  3. A moved transaction starts later on the primary, so now() changes. If the transaction has returned a
//     result that depends on the time, it waits for the standby to replay the missing writes. It moves only
//     if that takes too long or a statement is not a read. After the move, a statement that depends on the
//     time fails with SQLSTATE 40001.
//
// A transaction that may write follows rule 1, and moves early enough that rules 2 and 3 never apply (until_write.go).

// fitsStandbyTx reports whether the queued messages may run in the transaction on the standby.
func (pl *router) fitsStandbyTx() bool {
	b, s := &pl.input.batch, pl.exchange.conn(Standby)
	r := pl.exchange.standbyTx()
	keepsSnapshot := r.snapshot && !pl.needsSnapshot()
	switch {
	case r.mayWrite:
		return b.fitsStandbyTx && !pl.tooLarge() && (r.failed || !pl.primaryOnlyTx() && !pl.hostDiffers(s.backend) && pl.hasOthersWrites(s.backend))
	case s.tx == pgwire.TxFailed && (b.fitsStandbyTx || !pl.resumesFailedTx()):
		readsAgain := b.fitsStandbyTx && pl.runsAny(lb.EffectEnd|lb.EffectSavepoint)
		return !readsAgain || keepsSnapshot || pl.hasOthersWrites(s.backend)
	case pl.tooLarge() || !b.fitsStandbyTx && !(pl.exchange.standbyTx().answered && pl.settings.onlySetsOrShows(pl.input.queued)):
		return false
	case pl.resultDiffers(s.backend):
		return false
	case keepsSnapshot:
		return true
	case pl.exchange.standbyTx().answered:
		return pl.hasOthersWrites(s.backend) || pl.settings.pinned(pinIsolation) && !pl.env.ReadsAllWrites()
	}
	return !pl.primaryOnlyTx() && pl.hasOthersWrites(s.backend)
}

// resumesFailedTx reports whether the queued messages may leave the failed state of their transaction, so that the server
// would run their other statements. It ignores the end of a transaction that cannot move.
func (pl *router) resumesFailedTx() bool {
	leaves := lb.EffectSavepoint
	if pl.exchange.movable() && !pl.exchange.standbyTx().usesTime {
		leaves |= lb.EffectEnd
	}
	return pl.runsAny(leaves)
}

// runsAny reports whether the queued messages run a statement with one of the effects.
func (pl *router) runsAny(effects lb.Effect) bool {
	return slices.ContainsFunc(pl.input.queued, func(m message) bool { return m.runs() && m.verdict != nil && m.verdict.Effects&effects != 0 })
}

// needsSnapshot reports whether the queued messages may take a new snapshot in a REPEATABLE READ transaction on the standby,
// or in what follows its end.
func (pl *router) needsSnapshot() bool {
	r := pl.exchange.standbyTx()
	return r.snapshot && (!r.answered || r.chained || readsAfterEnd(pl.input.queued))
}

// readsAfterEnd reports whether the messages end a transaction, and may then read.
func readsAfterEnd(messages []message) bool {
	ended := false
	for i := range messages {
		m := &messages[i]
		ended = ended || m.runs() && m.verdict != nil && m.verdict.Effects&lb.EffectEnd != 0
		if _, reads := m.reads(); ended && (reads || takesSnapshot(*m)) {
			return true
		}
	}
	return false
}

// primaryOnlyTx reports whether the queued messages start a transaction that must avoid standbys.
// That is the case for a limited time after a standby could not finish a transaction with the same first
// query.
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

// movable reports whether the transaction can move to the primary even after it has returned a
// query result.
func (x *exchange) movable() bool {
	r := &x.txOnStandby
	return !r.snapshot && !r.suspended && r.unexecuted == 0 && !x.replay.incomplete && !x.settings.pinned(pinIsolation)
}

// StaysOnStandby reports whether the session has a transaction on a standby that a move to the primary could make fail.
func (c *Core) StaysOnStandby() bool {
	r := c.exchange.standbyTx()
	return c.HasTxOnStandby() && r.answered && (!c.exchange.movable() || r.usesTime)
}

// retimedTx describes a transaction that moved from a standby to the primary after a query had used now().
// The transaction started later on the primary, so now() has changed and further statements that depend on
// the time must fail (rule 3 above).
type retimedTx struct {
	open  bool
	first *lb.Verdict // classification of the transaction's first query, which identifies it on a retry
}

// startMayMove reports whether the next message belongs to a transaction whose start time can change, or has changed,
// because the transaction begins again on another server.
func (x *exchange) startMayMove() bool {
	return x.inStandbyTx() || x.input.batch.kind == batchBegins || x.cold.retimed.open || x.hasUnopenedTx()
}

// bindsRelativeTime reports whether a parameter in the body of a Bind message may be a time such as 'now'. Binary
// parameters count too, because a statement can cast text to a time.
func bindsRelativeTime(body []byte) bool {
	for n, rest := bindParameters(body); n > 0 && len(rest) >= 4; n-- {
		size := min(max(int(int32(binary.BigEndian.Uint32(rest))), 0), len(rest)-4) // NULL has the size -1
		if lb.MayBeRelativeTime(rest[4 : 4+size]) {
			return true
		}
		rest = rest[4+size:]
	}
	return false
}

// bindParameters returns the number of parameters in the body of a Bind message, and the bytes that begin with the first.
func bindParameters(body []byte) (n int, rest []byte) {
	_, body, _ = pgwire.CString(body) // portal
	_, body, _ = pgwire.CString(body) // statement
	if len(body) < 2 {
		return 0, nil
	}
	// Skip the format codes and the number of parameters.
	values := 2 + 2*int(binary.BigEndian.Uint16(body)) + 2
	if len(body) < values {
		return 0, nil
	}
	return int(binary.BigEndian.Uint16(body[values-2:])), body[values:]
}

// hasRetimed reports whether the open transaction moved from a standby to the primary after using its start
// time, as now() does. If so, it also returns the classification of the transaction's first query.
func (x *exchange) hasRetimed() (first *lb.Verdict, ok bool) {
	return x.cold.retimed.first, x.cold.retimed.open
}

func (x *exchange) endRetimed() {
	if x.cold.retimed.open {
		x.cold.retimed = retimedTx{}
	}
}

func movedError() []byte {
	return proxyError(pgerrcode.SerializationFailure, "the statement needs the primary, but its read-only transaction cannot move from the standby, try again")
}

// failStandbyTx rolls back the transaction on the standby and fails the queued messages with SQLSTATE 40001.
func (x *exchange) failStandbyTx() {
	x.env.NotePrimaryOnly(x.txOnStandby.first)
	x.leaveStandby()
	x.forgetTransaction(Standby)
	x.loseTx(nil)
	x.failBatch(movedError())
}
