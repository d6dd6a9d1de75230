package core

import (
	"bytes"
	"regexp"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// A commit's wait for its synchronous standby can be canceled. PostgreSQL then sends a WARNING and reports
// success (SyncRepWaitForLSN in syncrep.c). The transaction is committed on the primary, but it is lost if
// the primary fails before a standby has received it. The client therefore receives SQLSTATE 08007,
// transaction resolution unknown.
//
// If client_min_messages is error, the server sends no WARNING. With failover.synchronous, the core therefore
// lowers the setting to warning whenever it may have changed, and hides the additional warnings from the
// client.

const minMessages = "client_min_messages"

// lowerMinMessages lowers client_min_messages from error to warning between transactions. It returns a row if
// it changed the setting.
const lowerMinMessages = "SELECT pg_catalog.set_config('" + minMessages + "', 'warning', false)" +
	" WHERE pg_catalog.current_setting('" + minMessages + "') OPERATOR(pg_catalog.=) 'error'"

// lowerMinMessagesLocal lowers client_min_messages inside a transaction. It uses SET, because a SELECT would
// take the transaction's snapshot too early. SET cannot test the current value, so the core sends it only if
// the client's SQL appears to raise the setting (raisesMinMessages).
const lowerMinMessagesLocal = "SET LOCAL " + minMessages + " = warning"

var raisesMinMessages = regexp.MustCompile(minMessages + `\W+(to\W+)?(error|fatal|panic)\b`)

// keepWarnings lowers client_min_messages on the primary if necessary, so that the core sees the warning
// about a canceled wait for a synchronous standby. It is called before each batch for the primary, and does
// nothing unless failover.synchronous is on and the client's earlier batches are complete.
func (x *exchange) keepWarnings() {
	s := x.server[Primary]
	if quiet := x.env.PrimaryHidesWarnings(); quiet != s.quietDefault { // the server has reloaded its configuration
		s.quietDefault, s.sendsWarnings = quiet, false
	}
	if s.sendsWarnings || !s.writable || s.clientPending > 0 || s.unsynced || !x.env.Synchronous() {
		return
	}
	switch {
	case s.tx == pgwire.TxIdle || s.rollingBack:
		s.injectQuery(lowerMinMessages, purposeWarnings)
		s.sendsWarnings = true
	case s.tx != pgwire.TxFailed && s.raisedToError:
		s.injectQuery(lowerMinMessagesLocal, purposeLocalWarnings)
	}
	s.raisedToError = false
}

// noteMinMessages forgets what the core knows about the connection's client_min_messages if sql may change
// that setting. A nil sql means that any setting may change.
func (s *server) noteMinMessages(sql []byte) {
	if sql == nil || lb.Mentions(sql, minMessages) {
		s.sendsWarnings, s.hidesWarnings, s.raisedToError = false, false, raisesMinMessages.Match(bytes.ToLower(lb.WithoutComments(sql)))
	}
}

// clientMinMessages converts the server's value of client_min_messages to the value that the client set. The
// two differ if keepWarnings lowered the setting.
func (s *server) clientMinMessages(value string) string {
	if s.hidesWarnings && value == "warning" {
		return "error"
	}
	s.sendsWarnings, s.hidesWarnings = false, false
	return value
}

// hidesNotice reports whether a notice is a warning that the server sent only because keepWarnings lowered
// client_min_messages.
func (s *server) hidesNotice(body []byte) bool {
	return s.hidesWarnings && string(pgwire.ErrorField(body, 'V')) == "WARNING"
}

// cancelledWait reports whether a notice says that a wait for synchronous replication was canceled.
func cancelledWait(body []byte) bool {
	return string(pgwire.ErrorField(body, 'R')) == "SyncRepWaitForLSN"
}

func unconfirmedError() []byte {
	return proxyError(pgerrcode.TransactionResolutionUnknown, "the transaction was committed on the primary but might not have been replicated: the wait for a synchronous standby was canceled")
}

// reportUnconfirmed tells the client that a commit's wait for a synchronous standby was canceled, and reports
// whether it did so. It handles only a simple query with one statement, whose CommandComplete it replaces
// with the error. In other batches, more responses may follow the commit. For those, handleReady sends the
// error just before ReadyForQuery, as PostgreSQL does for a deferred constraint.
func (x *exchange) reportUnconfirmed(slot Slot, e *pendingResponse) bool {
	s := x.server[slot]
	if !s.commitUnconfirmed || e.kind != pgwire.Query || e.hidden || e.verdict == nil || e.verdict.Statements != 1 {
		return false
	}
	s.commitUnconfirmed = false
	x.toClient(slot, unconfirmedError())
	x.env.Failed(slot, false)
	return true
}
