package session

import (
	"strings"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// Some state of a session exists only in its connection to the primary: locks, temporary tables, what
// pins.go lists. The session ends if that connection is lost, as it would with PostgreSQL. It ends at
// once, also while it idles: a client's pool tests its connections by a query that any server can
// answer. Which state counts:
//
//  1. What the open transaction has made does not, unless that may have committed: it was undone. Only locks
//     outlive a ROLLBACK.
//  2. What the session listens to does not if the operator has it listen again (Env.KeepsListening), and if it
//     is known.
//  3. A prepared statement does if it was too large to be kept. The unnamed one does not, because it is parsed
//     for each use.
//
// What the client gets:
//
//  4. 08007 if the outcome of something in flight is unknown. Most drivers do not pass on the error that ends a
//     connection.
//  5. 57P01 of severity FATAL in the end. If it comes alone, nothing was done.

// pinNames are the names of lost state in the client's error.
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

// lostError returns the error for a session that ends because it has lost these.
func (p pin) lostError() []byte { return stateLostError(p, false) }

// stateLostError returns that error. statement: a prepared statement was lost, too.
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

// stateLost returns the error with which the session ends, because the lost connection to the primary had state that cannot be
// made again. It returns nil if the session goes on.
func (x *exchange) stateLost(gone *server, open bool, l lossError) []byte {
	if x.settings.pinned(pinUnclassified) { // by now the catalog may tell what there was
		x.settings.recheckUnclassified(x.server[Primary])
	}
	all := lostBatches(gone, open)
	from := firstUncertain(all, txStateOf(gone.tx))
	lost := x.settings.dropLostPins(from == len(all) && gone.txState != txOutside)   // rule 1
	if lost&pinListen != 0 && x.env.KeepsListening() && x.settings.knowsChannels() { // rule 2
		lost &^= pinListen
		x.settings.requireOwnListen()
		x.settings.pin(pinListen)
	}
	statement := !x.statements.allRetained(true) // rule 3
	if lost == 0 && !statement {
		return nil
	}
	raw := stateLostError(lost, statement)
	for i := range all {
		b := &all[i]
		if from == len(all) || !b.fromClient {
			continue
		}
		if !b.failed { // rule 4
			x.toClient(None, l.error(pgerrcode.TransactionResolutionUnknown))
		}
		status := byte(pgwire.TxIdle)
		if b.failed && b.errorState != txOutside { // its error has left a failed transaction
			status = pgwire.TxFailed
		}
		if !b.open {
			x.toClient(None, pgwire.AppendReadyForQuery(nil, status))
		}
		if !b.failed {
			break
		}
	}
	return raw
}
