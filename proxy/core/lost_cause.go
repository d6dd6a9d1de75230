package core

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// A statement can be the cause of its own loss, for example by using so much memory that the kernel kills its process.
// Repeating it would take down one server after the other, so two rules limit rule 2 of lost_statements.go:
//
//  1. A statement whose process has crashed does not run again. It fails with SQLSTATE 57P02 in place of 40001, which
//     would make the application repeat it.
//  2. A batch fails when it loses its second connection.

// Loss is the caller's knowledge about the loss of a server connection.
type Loss uint8

// These are the values of Loss.
const (
	LossPlain    Loss = iota // the cause is unknown or unrelated to the session
	LossExpected             // the loss is no new failure, so it does not count as a second one
	LossCrash                // the connection's own process has crashed
	LossOwn                  // pgproxy has closed a working connection, so the loss does not count at all
)

// Warning is a server's announcement that it closes a connection.
type Warning uint8

// These are the values of Warning.
const (
	NotWarned     Warning = iota // also after a PANIC, which is a crash of the process that reports it
	Warned                       // a FATAL error or a notice of a shutdown
	WarnedOfCrash                // another process has crashed
)

// Warning returns the warning that the connection in slot has received.
func (c *Core) Warning(slot Slot) Warning { return c.exchange.conn(slot).warning }

// ResultBegun reports whether the client has received a row or an error of the oldest unanswered batch.
func (c *Core) ResultBegun() bool { return c.exchange.resultSent() }

// noteWarning records the error or notice with which the server ends the connection.
func (s *server) noteWarning(body []byte) {
	switch {
	case string(pgwire.ErrorField(body, 'C')) == pgerrcode.CrashShutdown:
		s.warning = WarnedOfCrash
	case string(pgwire.ErrorField(body, 'V')) != pgwire.SeverityPanic:
		s.warning = max(s.warning, Warned)
	}
}

// limitRepeats applies the two rules to the batches that were in flight on a lost connection, and adapts their error.
func (x *exchange) limitRepeats(gone *server, loss Loss, l *lossError) {
	switch replay := &x.replay; {
	case gone.clientPending == 0, loss == LossOwn:
	case loss == LossCrash:
		replay.incomplete, l.crashed = true, true
	case loss == LossPlain && replay.lostOnce:
		replay.incomplete, l.detail = true, "The statement has lost two connections, so pgproxy does not repeat it again."
	default:
		replay.lostOnce = true
	}
}

// crashError returns the ErrorResponse for the statement whose process has crashed. code is 08007 or 40001.
func crashError(code string) []byte {
	text := "pgproxy: the server process crashed or was killed while it ran this statement"
	if code == pgerrcode.TransactionResolutionUnknown {
		text += ", the outcome of the statement is unknown"
	} else {
		code = pgerrcode.CrashShutdown
	}
	return pgwire.AppendError(nil, pgwire.SeverityError, code, text, "",
		"Repeating the statement may crash the server again. The server log has the cause; signal 9 usually means a lack of memory.")
}
