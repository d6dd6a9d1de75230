package session

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// monotonicRead keeps a session from going back in time when it moves from a standby to the primary. A standby shows a
// commit before the primary does, with synchronous replication maybe for hours. So before the primary answers a
// statement that needs data, the driver finds out whether it shows all that the standby has shown (Requests.Shown). The
// question is asked on connections of the driver: inside of the client's transaction it would take the transaction's
// snapshot.
//
// While the primary lacks something, the batch is routed again with each sample. So a read may go back to the standby.
// Anything else gets 40001 after a second.
type monotonicRead struct {
	unconfirmed bool   // a standby has answered since the primary was last known to show all of that
	asking      bool   // the driver is to find out
	number      uint32 // of the question
}

// maxLacking is how often the driver is asked for one batch, at intervals of one wait for a sample.
const maxVisibilityFailures = 10

// awaitsShown reports that the primary must not answer the queued messages yet, and has the driver ask.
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

// lacksShown reports that the primary lacked a commit a moment ago. The driver asks again after the next wait for a
// sample.
func (pl *router) awaitsVisibilityRetry() bool {
	return pl.input.batch.visibilityFailures > 0 && pl.readPosition.waiting
}

// ShownChecked answers the question of that number.
func (c *Core) ShownChecked(number uint32, shows bool) {
	if c.router.visibilityChecked(number, shows) {
		c.resumeReplay() // the client may have sent all
	}
}

// shownChecked returns false if the question is not asked any more.
func (pl *router) visibilityChecked(number uint32, shows bool) bool {
	m, b := &pl.monotonic, &pl.input.batch
	if !m.asking || number != m.number {
		return false
	}
	m.asking = false
	switch {
	case shows:
		m.unconfirmed = false
	case pl.attaching != None || len(pl.input.queued) == 0 && !pl.exchange.replayPending(): // the batch asks again when it has a connection
	case b.visibilityFailures == maxVisibilityFailures && pl.exchange.busy() == None:
		b.failure = proxyError(pgerrcode.SerializationFailure, "a commit that a standby has shown may still wait on the primary, try again")
		if pl.exchange.conn(Primary).tx == pgwire.TxInTransaction {
			pl.exchange.failTransaction(Primary)
		}
	default:
		b.visibilityFailures = min(b.visibilityFailures+1, maxVisibilityFailures)
		pl.readPosition.waiting = true // the driver calls the core with each sample, and StopWaiting in the end
		if !pl.exchange.replayPending() {
			b.slot, b.readsOnPrimary, b.candidate = None, false, pl.readPosition.standby
		}
	}
	return true
}

// failTransaction has the server's transaction fail, as if the server had raised the error that the
// client gets.
func (x *exchange) failTransaction(slot Slot) {
	x.server[slot].injectQuery("a statement that could not be run", purposeFailTx)
	x.txCheckPending = true
}
