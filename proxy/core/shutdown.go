package core

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// shutdownCheck is a pending request to the proxy to find out why the primary terminated the connection with
// SQLSTATE 57P01 (admin_shutdown). If an administrator terminated it (pg_terminate_backend), the client
// normally receives the error, as it would from PostgreSQL (see idleTimeout for the exception). If the server
// is shutting down, the connection is treated as lost.
type shutdownCheck struct {
	open   bool
	raw    []byte // the server's ErrorResponse with SQLSTATE 57P01
	from   ServerRun
	closed bool // the server closed the connection while the check was pending
	loss   Loss // valid if closed is true
}

// ShutdownChecked tells the core why the primary terminated the connection with SQLSTATE 57P01 (see
// Requests.Ended). administrator is true if the server is still running, which means that an administrator
// terminated the connection.
func (c *Core) ShutdownChecked(administrator bool) {
	check := c.rare.shutdownCheck
	if !check.open {
		return
	}
	c.rare.shutdownCheck = shutdownCheck{}
	switch {
	case c.phase == sessionClosed:
	case administrator && !c.router.activeOnStandby():
		c.exchange.conn(Primary).reportLostWrites(c.env)
		c.env.Failed(Primary, true)
		c.End(check.raw)
	case check.closed:
		c.ServerLost(Primary, check.loss)
	}
}

// handlePrimaryFatal handles a FATAL or PANIC error from the primary. It returns true if the error is to be
// forwarded to the client.
func (c *Core) handlePrimaryFatal(severity, code string, body []byte) bool {
	switch {
	case severity == pgwire.SeverityPanic, code == pgerrcode.CrashShutdown, code == pgerrcode.CannotConnectNow,
		code == idleTimeout && (c.router.activeOnStandby() || c.exchange.activeWithoutServer()):
		// Hide the error. When the server closes the connection, the core handles it like any other lost
		// connection.
		return false
	case code == pgerrcode.AdminShutdown:
		from := ServerRun{Backend: c.exchange.conn(Primary).backend}
		if run := c.exchange.conn(Primary).run; run&unknownRun == 0 {
			from.Run = run
		}
		c.writableRare().shutdownCheck = shutdownCheck{open: true, raw: pgwire.AppendMessage(nil, pgwire.ErrorResponse, body), from: from}
		return false
	}
	c.exchange.conn(Primary).reportLostWrites(c.env)
	c.env.Failed(Primary, true)
	c.phase = sessionClosed
	return true
}

// isShutdownNotice reports whether a notice announces that the server is closing the connection, because it
// is shutting down or another server process crashed.
func isShutdownNotice(body []byte) bool {
	switch string(pgwire.ErrorField(body, 'C')) {
	case pgerrcode.AdminShutdown, pgerrcode.CrashShutdown:
		return !cancelledWait(body)
	}
	return false
}

// idleTimeout is the SQLSTATE with which idle_session_timeout terminates a connection. The timeout is meant
// for idle clients. But a client that reads from a standby leaves its primary connection idle, and vice
// versa. If the session has been working on its other server and can do without the connection, the core
// therefore hides the error. It treats the connection as lost and reopens it when needed. The same applies if
// an administrator terminates such an idle primary connection with pg_terminate_backend. The timeout is also
// hidden during and after an unopened transaction, in which the servers take the session for idle.
const idleTimeout = pgerrcode.IdleSessionTimeout

// activeOnStandby reports whether the session is working on a standby and can do without its primary
// connection. That connection must be idle and hold no state that pins the session, and the last response
// must have come from another server.
func (pl *router) activeOnStandby() bool {
	s := pl.exchange.conn(Primary)
	idle := s.pending() == 0 && s.bytesLeft == 0 && s.tx == pgwire.TxIdle && !s.unsynced && s.input != inputCopy && pl.input.batch.state != batchOnPrimary
	return idle && !pl.settings.pinned(pinBound) && pl.readPosition.set && pl.readPosition.answeredBy != s.run
}

// transactionTimeout is the SQLSTATE with which transaction_timeout (PostgreSQL 17 and later) terminates a
// connection. Package pgerrcode does not define it.
const transactionTimeout = "25P04"

// handleStandbyFatal handles a FATAL or PANIC error from the standby. It forwards the error, by returning
// true, only for a timeout that applies to the whole session rather than to this connection.
func (c *Core) handleStandbyFatal(code string) bool {
	s := c.exchange.conn(Standby)
	timedOut := false
	switch code {
	case idleTimeout:
		timedOut = !c.exchange.pooled() && c.Idle() && s.pending() == 0 && c.router.answeredLast(s) && !c.exchange.activeWithoutServer()
	case pgerrcode.IdleInTransactionSessionTimeout:
		timedOut = c.exchange.standbyHasTx() && c.allAnswered()
	case transactionTimeout:
		timedOut = c.exchange.answeringStandbyTx() && !c.exchange.replayPending()
	}
	if !timedOut {
		return false // ServerLost will handle the lost connection
	}
	c.env.Failed(Standby, true)
	c.phase = sessionClosed
	return true
}
