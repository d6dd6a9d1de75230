package session

import (
	"bytes"
	"slices"
	"strconv"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// The wait of a commit for its synchronous standby can be cancelled. PostgreSQL then sends a WARNING
// and calls the statement successful (syncrep.c, SyncRepWaitForLSN). The transaction is committed on
// the primary, but lost if the primary is lost before a standby has it. So the client gets 08007: the
// outcome is unknown.
//
// With client_min_messages at error there would be no WARNING. So under failover.synchronous the primary is asked to lower that
// to warning, whenever it may have changed, and the client does not get the warnings that it did not want.

const minMessages = "client_min_messages"

// lowerMessages returns the query that does so, which has a row if it has. local: for the open transaction only.
func lowerMessages(local bool) string {
	return "SELECT pg_catalog.set_config('" + minMessages + "', 'warning', " + strconv.FormatBool(local) + ")" +
		" WHERE pg_catalog.current_setting('" + minMessages + "') OPERATOR(pg_catalog.=) 'error'"
}

// keepWarnings is called in front of a batch for the primary, while nothing of the client is in flight. Inside of a transaction
// it waits for the batch that ends it: a query takes a snapshot.
func (x *exchange) keepWarnings(batch []message) {
	s := x.server[Primary]
	if s.warns || !s.writable || s.live > 0 || s.unsynced || !x.env.Synchronous() {
		return
	}
	ends := func(m message) bool { return m.verdict != nil && m.verdict.Effects&lb.EffectEnd != 0 }
	switch {
	case s.tx == pgwire.TxIdle || s.rollingBack:
		s.injectQuery(lowerMessages(false), purposeWarnings)
		s.warns = true
	case s.tx != pgwire.TxFailed && slices.ContainsFunc(batch, ends):
		s.injectQuery(lowerMessages(true), purposeCommitWarnings)
	}
}

// setsMessages is called when a text is sent that changes settings. all: it resets them.
func (s *server) setsMessages(sql []byte, all bool) {
	if (s.warns || s.muted) && (all || bytes.Contains(bytes.ToLower(sql), []byte(minMessages))) {
		s.warns, s.muted = false, false
	}
}

// clientMessages is called with the value that the server has told. It returns the one that the client has set.
func (s *server) clientMessages(value string) string {
	if s.muted && value == "warning" {
		return "error"
	}
	s.warns, s.muted = false, false
	return value
}

// mutes reports a notice that the server has sent only because of keepWarnings.
func (s *server) mutes(body []byte) bool {
	return s.muted && string(pgwire.ErrorField(body, 'V')) == "WARNING"
}

// cancelledWait reports the notice of a cancelled wait.
func cancelledWait(body []byte) bool {
	return string(pgwire.ErrorField(body, 'R')) == "SyncRepWaitForLSN"
}

func unconfirmedError() []byte {
	return ownError(pgerrcode.TransactionResolutionUnknown, "the transaction was committed on the primary but perhaps not on a standby: its wait for one was cancelled")
}

// answerUnconfirmed answers a simple query of one statement with that error, and returns true.
// Otherwise the statements behind the commit have answers of their own. Then the error comes with
// ReadyForQuery (handleReady), as that of a deferred constraint does.
func (x *exchange) answerUnconfirmed(slot Slot, e *expect) bool {
	s := x.server[slot]
	if !s.commitUnconfirmed || e.kind != pgwire.Query || e.inject || e.verdict == nil || e.verdict.Statements != 1 {
		return false
	}
	s.commitUnconfirmed = false
	x.toClient(slot, unconfirmedError())
	x.env.Failed(slot, false)
	return true
}
