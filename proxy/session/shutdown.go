package session

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// shutdownCheck is an open question to the driver: why has the primary ended the connection by 57P01?
// If an administrator has ended this one (pg_terminate_backend) the client is told, as by PostgreSQL.
// If the server stops, the connection is lost like any other.
type shutdownCheck struct {
	open   bool
	raw    []byte // the ErrorResponse with the 57P01
	from   ServerRun
	closed bool // the server has closed the connection meanwhile
}

// ShutdownChecked answers Requests.Ended. administrator: the server goes on, so that an administrator
// has ended the connection.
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
		c.ServerClosed(Primary)
	}
}

// primaryEnds handles a fatal error of the primary. It returns true if the client gets it.
func (c *Core) handlePrimaryFatal(severity, code string, body []byte) bool {
	switch {
	case severity == pgwire.SeverityPanic, code == pgerrcode.CrashShutdown, code == pgerrcode.CannotConnectNow, code == idleTimeout && c.router.activeOnStandby(): // the end of the connection follows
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

// stopping reports a notice that the server ends the connection because it stops, or because another of
// its processes has crashed.
func isShutdownNotice(body []byte) bool {
	switch string(pgwire.ErrorField(body, 'C')) {
	case pgerrcode.AdminShutdown, pgerrcode.CrashShutdown:
		return !cancelledWait(body)
	}
	return false
}

// idleTimeout is the error by which idle_session_timeout ends a connection. It is meant for an idle
// client. But a client that reads on a standby leaves its connection to the primary idle, and the other
// way round. So the client gets the error only if the same server has given the session's last answer.
// Else the connection counts as lost, and is made again when it is needed. The same holds if an
// administrator's job has ended an idle connection (pg_terminate_backend).
const idleTimeout = pgerrcode.IdleSessionTimeout

// worksElsewhere reports that the connection to the primary is idle and without state, and that the
// session's last answer came from a standby.
func (pl *router) activeOnStandby() bool {
	s := pl.exchange.conn(Primary)
	idle := s.pending() == 0 && s.bytesLeft == 0 && s.tx == pgwire.TxIdle && !s.unsynced && s.input != inputCopy && pl.input.batch.state != batchOnPrimary
	return idle && !pl.settings.pinned(pinBound) && pl.readPosition.set && pl.readPosition.answeredBy != s.run
}

// transactionTimeout is the error by which transaction_timeout ends a connection, since PostgreSQL 17. pgerrcode lacks it.
const transactionTimeout = "25P04"

// standbyEnds handles a fatal error of the standby. It returns true if the client gets it: the session has timed out, and
// not only the connection.
func (c *Core) handleStandbyFatal(code string) bool {
	s := c.exchange.conn(Standby)
	timedOut := false
	switch code {
	case idleTimeout:
		timedOut = !c.exchange.pooled() && c.Idle() && s.pending() == 0 && c.router.answeredLast(s)
	case pgerrcode.IdleInTransactionSessionTimeout:
		timedOut = c.exchange.inStandbyTx() && c.allAnswered()
	case transactionTimeout:
		timedOut = c.exchange.answeringStandbyTx() && !c.exchange.replayPending()
	}
	if !timedOut {
		return false // ServerClosed handles the end of the connection
	}
	c.env.Failed(Standby, true)
	c.phase = sessionClosed
	return true
}
