package core

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// monotonicRead prevents a session from seeing older data when it moves from a standby to the primary. A
// commit can become visible on a standby before it does on the primary. With synchronous replication the gap
// can last for hours. Before the primary runs a statement that accesses data, the proxy therefore checks that
// every commit visible on the standby is visible on the primary (Requests.Shown). This visibility check uses
// the proxy's own connections, because a query inside the client's transaction would take the snapshot.
//
// While the check fails, the batch is routed again after each WAL position sample, so a read may return to
// the standby. Any other batch fails with SQLSTATE 40001 after a second.
type monotonicRead struct {
	// unconfirmed is true if the session may have seen commits on a standby that are not known to be visible
	// on the primary.
	unconfirmed bool
	asking      bool   // a visibility check has been requested
	number      uint32 // number of the latest visibility check
}

// maxVisibilityFailures limits how often a batch checks again whether the commits seen on a standby are
// visible on the primary. Each retry follows one wait for a WAL position sample.
const maxVisibilityFailures = 10

// awaitsVisibility reports whether the queued messages must wait until the commits that the session saw on a
// standby are known to be visible on the primary. It requests that check if necessary.
func (pl *router) awaitsVisibility() bool {
	m := &pl.monotonic
	if !m.unconfirmed || !pl.input.batch.needsData && !pl.exchange.replayPending() || pl.input.batch.failure != nil || pl.exchange.conn(Primary).tx == pgwire.TxFailed {
		return false
	}
	if !m.asking && !pl.awaitsVisibilityRetry() {
		m.asking, m.number = true, m.number+1
	}
	return true
}

// awaitsVisibilityRetry reports whether the batch is waiting to check again that the commits seen on a
// standby are visible on the primary. After a failed check, the retry follows the next wait for a WAL
// position sample.
func (pl *router) awaitsVisibilityRetry() bool {
	return pl.input.batch.visibilityFailures > 0 && pl.readPosition.waiting
}

// ShownChecked gives the core the result of the Requests.Shown request with the given number. shows is true
// if every commit visible on the standby is visible on the primary.
func (c *Core) ShownChecked(number uint32, shows bool) {
	if c.router.visibilityChecked(number, shows) {
		c.resumeReplay() // the client may send no further input to trigger the replay
	}
}

// visibilityChecked records the result of the check with the given number. shows is true if every commit
// visible on the standby is visible on the primary. It returns false if that check is no longer the current
// one.
func (pl *router) visibilityChecked(number uint32, shows bool) bool {
	m, b := &pl.monotonic, &pl.input.batch
	if !m.asking || number != m.number {
		return false
	}
	if m.asking = false; pl.drain == drainSuspended && !shows { // no check can succeed without a lease
		b.visibilityFailures = 0
	}
	switch {
	case shows:
		m.unconfirmed = false
	case pl.attaching != None || len(pl.input.queued) == 0 && !pl.exchange.replayPending():
		// The check failed, but no batch is ready to be sent, so ignore the result. The check is repeated
		// when a batch is ready.
	case b.visibilityFailures == maxVisibilityFailures && pl.exchange.busy() == None:
		b.failure = proxyError(pgerrcode.SerializationFailure, "a commit that is visible on a standby may not be visible on the primary yet, try again")
		if pl.exchange.conn(Primary).tx == pgwire.TxInTransaction {
			pl.exchange.failTransaction(Primary)
		}
	default:
		b.visibilityFailures = min(b.visibilityFailures+1, maxVisibilityFailures)
		// Wait before checking again. The proxy calls Client after each WAL position sample, and StopWaiting
		// when the wait times out.
		pl.readPosition.waiting = true
		if !pl.exchange.replayPending() {
			b.slot, b.readsOnPrimary, b.candidate = None, false, pl.readPosition.standby
		}
	}
	return true
}

// failTransaction aborts the transaction in slot by sending invalid SQL. The server's state then matches the
// error that the core sends to the client.
func (x *exchange) failTransaction(slot Slot) {
	x.server[slot].injectQuery("a statement that could not be run", purposeFailTx)
	x.txCheckPending = true
}
