package core

import (
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/lb"
)

// With balance.transactions: until_write, a transaction that may write reads from a standby until it needs the
// primary. It then moves like a read-only transaction (standby_tx.go). Applications do not expect to retry a
// READ COMMITTED transaction, so the move must always be possible:
//
//  1. The transaction is READ COMMITTED, so each of its statements takes a new snapshot on any server.
//  2. The core answers BEGIN, and sends it with the first batch that needs a transaction (unopened_tx.go). That batch
//     chooses the server, so a transaction that writes first never uses a standby.
//  3. The transaction moves before a batch that would tie it to the standby (restrictToMovable).
//  4. After an error on the standby, or its loss, the transaction moves and the batch runs again, unless the
//     client has received a row of that batch.
//  5. The client's messages wait until the primary has repeated the transaction's BEGIN. If that failed, a write
//     would commit on its own.

// plainBegin returns the command tag of a statement that begins a transaction with no mode other than READ
// COMMITTED, or "" for any other statement. It accepts only valid syntax, because no server checks a BEGIN before
// the core answers it.
func plainBegin(v *lb.Verdict) (tag string, namesLevel bool) {
	if v == nil || v.Effects != lb.EffectBegin || v.Statements != 1 || v.Hint == lb.ToPrimary {
		return "", false
	}
	command, namesLevel := strings.CutSuffix(bareSummary(v), " isolation level read committed")
	switch command {
	case "begin", "begin work", "begin transaction":
		return "BEGIN", namesLevel
	case "start transaction":
		return "START TRANSACTION", namesLevel
	}
	return "", false
}

// beginsBalancedTx reports whether the message prepares, binds or runs the BEGIN of a transaction that may write
// but can start on a standby. The result is the same for all such messages of a batch.
func (pl *router) beginsBalancedTx(m *message) bool {
	v := m.verdict
	if m.st != nil && m.typ != pgwire.Execute {
		if m.st.parse == nil {
			return false
		}
		v = m.st.verdict
	}
	tag, namesLevel := plainBegin(v)
	if tag == "" {
		return false
	}
	b := &pl.input.batch
	// Locks and other state on the primary may protect what the transaction reads. A session that has changed
	// search_path inside a transaction must choose its connection at BEGIN (search_path.go).
	b.beginsBalanced = b.beginsBalanced ||
		b.kind != batchWrites && !pl.settings.pinned(pinBound|pinReads) && !pl.movesPath && pl.exchange.mayBalanceTx(namesLevel)
	return b.beginsBalanced
}

// mayBalanceTx reports whether nothing is in progress and the configuration lets a transaction start on a standby.
func (x *exchange) mayBalanceTx(namesLevel bool) bool {
	return x.env.BalancesTx(namesLevel) && x.busy() == None && !x.replay.pending && !x.inStandbyTx() && x.status() == pgwire.TxIdle &&
		!x.server[Primary].unsynced
}

// restrictToMovable sends the queued messages to the primary if their transaction may write and could not leave
// the standby after them (rule 3).
func (pl *router) restrictToMovable() {
	b := &pl.input.batch
	if !b.beginsBalanced && !pl.exchange.standbyTx().mayWrite {
		return
	}
	why := unmovable(pl.input.queued)
	if why == routing.None && b.hint != lb.ToPrimary && !pl.settings.pinned(pinReads) {
		return
	}
	b.kind, b.fitsStandbyTx, b.unmovable = batchWrites, false, why
	b.needsData = b.needsData || !pl.input.queued[len(pl.input.queued)-1].endsBatch()
}

// unmovable returns why a transaction could not move after these messages had run on a standby, or routing.None.
//
// A statement other than a read must be alone in its batch. If the batch fails, the core then knows that the
// statement took no effect, and must not be repeated on the primary.
func unmovable(queued []message) routing.Reason {
	const (
		portal  = routing.Batch           // the client may fetch from a portal later
		control = routing.TransactionMode // the batch changes the transaction in a way that cannot be repeated
	)
	if dependsOnTime(queued) {
		return routing.Clock
	}
	statements, alone, bound := 0, false, false
	for i := range queued {
		m := &queued[i]
		v := m.verdict
		switch {
		case m.typ == pgwire.Bind && (bound || m.keepsPortal), m.typ == pgwire.Flush && statements > 0:
			return portal
		case m.typ == pgwire.Execute && (!bound || v == nil || m.keepsPortal && v.Effects == 0), m.typ == pgwire.Query && bound:
			return portal
		case m.typ == pgwire.Bind:
			bound = true
		case m.typ == pgwire.Execute, m.typ == pgwire.Query:
			begins := m.beginsBalanced && statements == 0
			if !begins && (v.ReadWrite || v.SetsTxTimeout || v.Effects&(lb.EffectBegin|lb.EffectChain) != 0) {
				return control
			}
			statements, alone, bound = statements+1, alone || !begins && !m.isRead(), false
		}
	}
	switch last := &queued[len(queued)-1]; {
	case bound, !last.endsBatch() && last.typ != pgwire.Flush:
		return portal
	case alone && statements > 1:
		return control
	}
	return routing.None
}

// sendDeferredBegin sends the standby the BEGIN that the core has answered or the prelude of an import, if there is one.
func (x *exchange) sendDeferredBegin() {
	if !x.defersBegin() {
		return
	}
	x.tx.beginOnStandby()
	s := x.server[Standby]
	pending := s.pending()
	for _, m := range x.replay.answered() {
		x.send(Standby, &m, m.bytes(x.replay.buf), -1, true)
	}
	s.markResuming(pending)
}

// markResuming marks the pending responses after the first skip as those of a transaction's earlier statements.
func (s *server) markResuming(skip int) {
	for i := s.head + skip; i < len(s.responses); i++ {
		s.responses[i].purpose = purposeResume
	}
}

// resumeOnPrimary completes the move of a transaction that may write, has failed or has changed a setting, after the primary has been
// sent the statements that built its state. skip is the number of responses that were pending before them. usedStandby
// is true if a standby has run any part of the transaction.
func (x *exchange) resumeOnPrimary(r *standbyTransaction, skip int, usedStandby bool) {
	p := x.server[Primary]
	p.markResuming(skip)
	x.txCheckPending = x.txCheckPending || p.pending() > skip
	if r.answered {
		x.checkIsolation(r)
	}
	if r.failed {
		x.failTransaction(Primary)
	}
	// The replay buffer does not hold these two queries, so it could not repeat the move on another connection.
	x.replay.incomplete = x.replay.incomplete || r.answered || r.failed
	if r.mayWrite && usedStandby {
		x.env.TxLeftStandby(true)
	}
}

// abandonResume closes the primary connection, because the transaction has not begun there as it should have.
func (c *Core) abandonResume() {
	c.exchange.abandonReplay()
	c.closeConn(Primary, "the transaction could not begin on the primary")
}

// endBalancedBatch is called when the standby has completed a batch of a transaction that may write. tx is the
// transaction status after the batch.
func (x *exchange) endBalancedBatch(tx byte) {
	r := &x.txOnStandby
	r.answered = r.answered || r.failed
	if tx == pgwire.TxIdle {
		x.env.TxLeftStandby(false)
	}
}

// replaysBalancedTx reports whether the replay buffer holds the BEGIN of a transaction that may write.
func (x *exchange) replaysBalancedTx() bool {
	return slices.ContainsFunc(x.replay.messages[x.replay.from:], func(m message) bool { return m.beginsBalanced })
}
