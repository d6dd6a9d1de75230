package core

import "github.com/pgproxy/pgproxy/internal/postgres/pgwire"

// clientTx says where the client's transaction is. Only the methods below change it, and the package comment draws them.
// The details of a state are in unopenedTx, standbyTransaction and lostTx.
type clientTx uint8

const (
	// txByPrimary means that the core adds nothing to what the primary says. The client has no transaction, or its BEGIN
	// has been sent to the primary, whose ReadyForQuery has the status (server.tx). The package comment says why this is
	// one state.
	txByPrimary clientTx = iota

	txUnopened       // no server has the transaction, and no batch is running (unopened_tx.go)
	txUnopenedRead   // a read of an unopened transaction is running outside any transaction
	txUnopenedFailed // such a read has failed

	txDeferred  // no server has the transaction, but the replay buffer has its BEGIN (until_write.go, park.go)
	txOnStandby // its BEGIN has been sent to a standby (standby_tx.go)
	txMoving    // its earlier statements have been sent to the primary, which has yet to complete a client batch (replay.go)

	txLost      // the transaction has failed without a server, and the client has yet to end it (lost_tx.go)
	txLostEnded // an Execute has ended such a transaction, and its batch is still open
)

// unopened, beforePrimary and lost report whether the transaction is in one of the three groups of states.
func (t clientTx) unopened() bool      { return t >= txUnopened && t <= txUnopenedFailed }
func (t clientTx) beforePrimary() bool { return t == txDeferred || t == txOnStandby }
func (t clientTx) lost() bool          { return t >= txLost }

// beginUnopened is called when the core has answered BEGIN, and endUnopened when it has answered COMMIT or ROLLBACK.
// rollBackToSavepoint is called when it has answered ROLLBACK TO.
func (t *clientTx) beginUnopened()       { *t = txUnopened }
func (t *clientTx) endUnopened()         { *t = txByPrimary }
func (t *clientTx) rollBackToSavepoint() { *t = txUnopened }

// beginRead is called when a batch of an unopened transaction may run alone.
func (t *clientTx) beginRead() { *t = txUnopenedRead }

// endRead is called at the end of any batch.
func (t *clientTx) endRead(failed bool) {
	switch {
	case *t != txUnopenedRead:
	case failed:
		*t = txUnopenedFailed
	default:
		*t = txUnopened
	}
}

// deferBegin is called when an unopened transaction needs a server, when a transaction on a standby is parked, and when
// a transaction leaves its server to import a snapshot.
func (t *clientTx) deferBegin() { *t = txDeferred }

// beginOnStandby is called when BEGIN is sent to a standby.
func (t *clientTx) beginOnStandby() { *t = txOnStandby }

// endStandbyPart is called when a transaction that the primary has not taken over ends or is given up, and before the
// replay buffer is sent. It does nothing in other states.
func (t *clientTx) endStandbyPart() {
	if t.beforePrimary() || *t == txMoving {
		*t = txByPrimary
	}
}

// beginMove is called when statements of the transaction that the client knows as completed are sent to the primary.
func (t *clientTx) beginMove() { *t = txMoving }

// endMove is called when the primary has completed a client batch. It does nothing unless the transaction is moving.
func (t *clientTx) endMove() {
	if *t == txMoving {
		*t = txByPrimary
	}
}

// lose is called when pgproxy fails a transaction that no server has anymore, or that none has begun.
func (t *clientTx) lose() { *t = txLost }

// endLostInBatch is called when an Execute has ended a lost transaction.
func (t *clientTx) endLostInBatch() { *t = txLostEnded }

// endLost is called when the client's next message no longer belongs to a lost transaction. It does nothing in other states.
func (t *clientTx) endLost() {
	if t.lost() {
		*t = txByPrimary
	}
}

// hasUnopenedTx reports whether the client is in a transaction that needs no server yet.
func (x *exchange) hasUnopenedTx() bool { return x.tx.unopened() }

// inStandbyTx reports whether the client is in an opened transaction that has not needed the primary. standbyHasTx is
// the same, but false while the core holds back the transaction's BEGIN, which defersBegin reports.
func (x *exchange) inStandbyTx() bool  { return x.tx.beforePrimary() }
func (x *exchange) standbyHasTx() bool { return x.tx == txOnStandby }
func (x *exchange) defersBegin() bool  { return x.tx == txDeferred }

// txMoving reports whether the transaction is in the middle of its move to the primary.
func (x *exchange) txMoving() bool { return x.tx == txMoving }

// inLostTx reports whether the core answers the client's messages because their transaction is lost.
func (x *exchange) inLostTx() bool { return x.tx.lost() }

// status returns the transaction status to use in a ReadyForQuery that the core generates.
func (x *exchange) status() byte {
	if x.tx == txLost {
		return pgwire.TxFailed
	}
	switch slot := x.txSlot(); {
	case slot != None:
		return x.server[slot].tx
	case x.txOnStandby.mayWrite || x.txOnStandby.parked || x.txMoving(): // no server has confirmed the BEGIN yet
		return pgwire.TxInTransaction
	case x.tx == txUnopenedFailed:
		return pgwire.TxFailed
	case x.hasUnopenedTx():
		return pgwire.TxInTransaction
	}
	return pgwire.TxIdle
}
