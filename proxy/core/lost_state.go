package core

import (
	"strings"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// Some session state exists only in the primary connection: advisory locks, temporary tables and the other
// pins in pins.go. If that connection is lost, the session ends, as it would with a direct connection. It
// ends immediately, even when idle, because client-side pools test connections with a query that any server
// can answer. These rules decide which state counts as lost:
//
//  1. State created by the open transaction does not count, because it was rolled back, unless the
//     transaction may have committed. Advisory locks always count, because they survive a ROLLBACK.
//  2. LISTEN channels do not count if they are all known and pgproxy is configured to listen again
//     (Env.KeepsListening).
//  3. A prepared statement counts if it was too large to retain. The unnamed statement does not, because
//     clients parse it again for each use.
//
// The client receives:
//
//  4. SQLSTATE 08007 if the outcome of a statement in flight is unknown, or else 57P02 if its process has crashed. This
//     is a separate error because most client libraries do not pass on the error that terminates a connection.
//  5. A final FATAL error with SQLSTATE 57P01. If no 08007 precedes it, no statement in flight took effect.

// pinNames gives the names by which the client's error message refers to lost state.
var pinNames = []struct {
	pin    pin
	name   string
	plural bool
}{
	{pinLock, "advisory lock", false},
	{pinTemporary, "temporary table", false},
	{pinCursor, "WITH HOLD cursor", false},
	{pinListen, "notifications", true},
	{pinUnknown | pinUnclassified | pinNeedsQuery, "state", false},
}

// lostError returns the FATAL error for a session that has lost the state in p.
func (p pin) lostError() []byte { return stateLostError(p, false) }

// stateLostError returns the FATAL error for a session that has lost the state in p. If statement is true,
// the message also mentions a lost prepared statement.
func stateLostError(p pin, statement bool) []byte {
	var names []string
	verb := "was"
	for _, n := range pinNames {
		if p&n.pin != 0 {
			names = append(names, n.name)
			if n.plural {
				verb = "were"
			}
		}
	}
	if statement {
		names = append(names, "prepared statement")
	}
	text := names[len(names)-1]
	if rest := names[:len(names)-1]; len(rest) > 0 {
		text, verb = strings.Join(rest, ", ")+" and "+text, "were"
	}
	return pgwire.AppendError(nil, pgwire.SeverityFatal, pgerrcode.AdminShutdown, "pgproxy: terminating connection: its "+text+" "+verb+" lost with the server", "", "")
}

// stateLost returns the error that ends the session if the lost primary connection held state that cannot be
// restored. It returns nil if the session can continue.
func (x *exchange) stateLost(gone *server, open bool, l lossError) []byte {
	// Some statements called functions that were missing from the cached catalog. Classify them again,
	// because the catalog may have been reloaded since they ran.
	if x.settings.pinned(pinUnclassified) {
		x.settings.recheckUnclassified(x.server[Primary])
	}
	x.settings.dropPrecaution()
	all := lostBatches(gone, open)
	from := firstUncertain(all, txStateOf(gone.tx))
	// State created by the open transaction does not count as lost if that transaction cannot have committed
	// (rule 1).
	undone := from == len(all) && gone.txState != txOutside
	lost := x.settings.dropLostPins(undone)
	// LISTEN channels do not count as lost if the core can listen on all of them again (rule 2).
	if lost&pinListen != 0 && x.env.KeepsListening() && x.settings.knowsChannels() {
		lost &^= pinListen
		x.settings.requireOwnListen()
		x.settings.pin(pinListen)
	}
	// A prepared statement that was too large to keep cannot be prepared again, so it is lost (rule 3).
	statement := !x.statements.allRetained(true)
	if lost == 0 && !statement {
		return nil
	}
	raw := stateLostError(lost, statement)
	code := pgerrcode.TransactionResolutionUnknown
	if from == len(all) {
		code = pgerrcode.SerializationFailure
	}
	for i := range all {
		b := &all[i]
		if from == len(all) && !l.crashed || !b.fromClient {
			continue
		}
		if !b.failed { // rule 4
			x.toClient(None, l.error(code))
		}
		status := byte(pgwire.TxIdle)
		if b.failed && b.errorState != txOutside { // the batch's error aborted a transaction block
			status = pgwire.TxFailed
		}
		if !b.open {
			x.sendStatus(status)
		}
		if !b.failed {
			break
		}
	}
	return raw
}
