package session

import (
	"bytes"
	"regexp"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// The wait of a commit for its synchronous standby can be cancelled. PostgreSQL then sends a WARNING
// and calls the statement successful (syncrep.c, SyncRepWaitForLSN). The transaction is committed on
// the primary, but lost if the primary is lost before a standby has it. So the client gets 08007: the
// outcome is unknown.
//
// With client_min_messages at error there would be no WARNING. So under failover.synchronous the primary is asked to lower that
// to warning, whenever it may have changed, and the client does not get the warnings that it did not want.

const minMessages = "client_min_messages"

// lowerMessages does so between transactions, and has a row if it has.
const lowerMinMessages = "SELECT pg_catalog.set_config('" + minMessages + "', 'warning', false)" +
	" WHERE pg_catalog.current_setting('" + minMessages + "') OPERATOR(pg_catalog.=) 'error'"

// lowerLocal does so inside of one, where a query would take the snapshot too early. It cannot ask, so raisesMessages has to
// find the value in the client's text.
const lowerMinMessagesLocal = "SET LOCAL " + minMessages + " = warning"

var raisesMinMessages = regexp.MustCompile(minMessages + `\W+(to\W+)?(error|fatal|panic)\b`)

// keepWarnings is called in front of a batch for the primary.
func (x *exchange) keepWarnings() {
	s := x.server[Primary]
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

// setsMessages is called when a text is sent that changes settings. nil: any may change.
func (s *server) noteMinMessages(sql []byte) {
	if sql == nil || mentionsMinMessages(sql) {
		s.sendsWarnings, s.hidesWarnings, s.raisedToError = false, false, raisesMinMessages.Match(bytes.ToLower(sql))
	}
}

// namesMessages reports a text that has the setting's name, in any case. It allocates nothing.
func mentionsMinMessages(sql []byte) bool {
	for ; len(sql) >= len(minMessages); sql = sql[1:] {
		if sql[0]|0x20 == minMessages[0] && bytes.EqualFold(sql[:len(minMessages)], []byte(minMessages)) {
			return true
		}
	}
	return false
}

// clientMessages is called with the value that the server has told. It returns the one that the client has set.
func (s *server) clientMinMessages(value string) string {
	if s.hidesWarnings && value == "warning" {
		return "error"
	}
	s.sendsWarnings, s.hidesWarnings = false, false
	return value
}

// mutes reports a notice that the server has sent only because of keepWarnings.
func (s *server) hidesNotice(body []byte) bool {
	return s.hidesWarnings && string(pgwire.ErrorField(body, 'V')) == "WARNING"
}

// cancelledWait reports the notice of a cancelled wait.
func cancelledWait(body []byte) bool {
	return string(pgwire.ErrorField(body, 'R')) == "SyncRepWaitForLSN"
}

func unconfirmedError() []byte {
	return proxyError(pgerrcode.TransactionResolutionUnknown, "the transaction was committed on the primary but perhaps not on a standby: its wait for one was cancelled")
}

// answerUnconfirmed answers a simple query of one statement with that error, and returns true.
// Otherwise the statements behind the commit have answers of their own. Then the error comes with
// ReadyForQuery (handleReady), as that of a deferred constraint does.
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
