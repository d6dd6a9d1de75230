package core

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// A transaction on a standby keeps the locks of its reads. WAL replay may have to wait for those locks, and the reads
// of other clients then wait behind the replay. The core therefore parks an idle transaction that can move: it rolls
// the transaction back on the standby, and treats its BEGIN as deferred (until_write.go). The next statement begins it
// again, on the primary if it has more state than its BEGIN, and otherwise on any server.

// HasTxOnStandby reports whether a standby has an open transaction of the session.
func (c *Core) HasTxOnStandby() bool { return c.exchange.standbyHasTx() && !c.exchange.replayPending() }

// ParkTransaction parks the transaction on the standby if it is idle, has run or prepared a read, and can move.
// readCommitted is true if the session's default isolation level on that standby is known to be READ COMMITTED.
func (c *Core) ParkTransaction(readCommitted bool) {
	x := &c.exchange
	r, s := x.standbyTx(), x.conn(Standby)
	idle := c.phase == sessionOpen && c.allAnswered() && !c.input.batch.flushed && s.idle() && s.tx == pgwire.TxInTransaction
	if !idle || !c.HasTxOnStandby() || !r.answered && r.first == nil || !x.movable() || r.usesTime || !r.mayWrite && !readCommitted {
		return
	}
	x.park()
}

func (x *exchange) park() {
	r := &x.txOnStandby
	x.leaveStandby()
	r.parked, r.hasState = true, !x.replay.keepOnlyBegin()
	x.tx.deferBegin()
	// A read-only transaction with a result cannot leave its standby after an error, but it must if it cannot begin there.
	r.answered = r.mayWrite || r.hasState
}

// keepOnlyBegin replaces the answered messages of the open transaction with its BEGIN as a simple query. It does
// nothing and returns false if they have run another statement that is not a read.
func (l *replayBuffer) keepOnlyBegin() bool {
	statements := slices.DeleteFunc(slices.Clone(l.messages[l.from:]), func(m message) bool {
		return m.typ != pgwire.Query && m.typ != pgwire.Execute || m.isRead() && !m.beginsStandbyTx()
	})
	if len(statements) != 1 || !statements[0].beginsStandbyTx() || len(statements[0].sqlText(l.buf)) == 0 {
		return false
	}
	begin := &statements[0]
	raw := pgwire.AppendQuery(nil, string(begin.sqlText(l.buf)))
	l.reset(replayBuffer{slot: Standby})
	l.record(&message{typ: pgwire.Query, n: len(raw), received: len(raw), verdict: begin.verdict, beginsBalanced: begin.beginsBalanced}, raw)
	l.batchAnswered()
	return true
}

// CanRetryRead reports whether a standby is running batches that would run again on the primary, without an error
// for the client, if the connection were closed.
func (c *Core) CanRetryRead() bool {
	return c.exchange.busy() == Standby && c.exchange.conn(Standby).bytesLeft == 0 && !c.exchange.boundToStandby()
}
