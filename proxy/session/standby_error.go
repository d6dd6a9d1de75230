package session

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// boundToStandby reports whether the batches in flight on the standby cannot be replayed on the primary. That
// is the case if the client has received part of a result, the replay buffer is incomplete, or the
// transaction has failed.
func (x *exchange) boundToStandby() bool {
	replay := &x.replay
	return replay.resultSent || replay.incomplete || x.readOnlyTx.open && (x.readOnlyTx.answered || x.server[Standby].tx == pgwire.TxFailed)
}

// errorAction specifies how an error from the standby is handled.
type errorAction uint8

const (
	errorForwarded errorAction = iota // handle the error like one from the primary
	errorHidden                       // the error is irrelevant to the client, or the core has sent another one
	errorRetried                      // replay the standby's batches on the primary
)

// standbyError decides how to handle an error from the standby.
func (x *exchange) standbyError(e *pendingResponse, code string, body []byte) errorAction {
	s := x.server[Standby]
	// A prepared statement whose result columns have changed would fail on any server, not only on a standby.
	planChanged := string(pgwire.ErrorField(body, 'R')) == "RevalidateCachedQuery"
	bound := x.boundToStandby()
	if e.hidden {
		if e.purpose.setsUp() {
			s.markDirty(connUnusable) // no other session may use this connection
		}
		if s.clientPending == 0 && e.reason != describeFirst {
			return errorForwarded
		}
		// the batch that waited for the description moved to the primary
		if s.clientPending == 0 && x.input.batch.slot != Standby {
			s.dropToSync()
			return errorHidden
		}
		if e.purpose == purposeSetting { // the standby rejected the session's settings
			x.settings.pin(pinSettings)
		}
		if bound {
			return errorForwarded
		}
		s.dropToSync()
		return errorRetried
	}
	if code == pgerrcode.QueryCanceled || s.tx == pgwire.TxFailed {
		return errorForwarded // a cancel, a statement timeout or a failed transaction is not retried
	}
	if !bound {
		switch code {
		case pgerrcode.ReadOnlySQLTransaction, pgerrcode.FeatureNotSupported, pgerrcode.ObjectNotInPrerequisiteState, pgerrcode.InternalError:
			if !planChanged {
				x.replay.denyOnStandby(x.env)
			}
		}
		s.dropToSync()
		if planChanged {
			s.markStale(x.replay.messages[x.replay.done:])
		}
		return errorRetried
	}
	// an error position means that the parser rejected the query
	if !recoveryError(code) || planChanged || pgwire.ErrorField(body, 'P') != nil {
		return errorForwarded // too late to replay, and the primary would raise the same error
	}
	if x.readOnlyTx.open && string(pgwire.ErrorField(body, 'R')) == "PreventCommandIfReadOnly" {
		return errorForwarded // the primary also raises this error in a read-only transaction
	}
	if code != pgerrcode.SerializationFailure && code != pgerrcode.DeadlockDetected {
		// The query itself may cause the error every time, so the client's retry must run on the primary. A
		// read-only transaction will move there, or start there if it cannot move.
		x.replay.denyOnStandby(x.env)
		if x.readOnlyTx.open && (x.readOnlyTx.usesTime || !x.movable()) {
			x.env.NotePrimaryOnly(x.readOnlyTx.first)
		}
	}
	x.toClient(Standby, proxyError(pgerrcode.SerializationFailure, "a standby could not finish the statement ("+code+"), try again"))
	x.env.Failed(Standby, false)
	x.skipAfterProxyError()
	return errorHidden
}

// recoveryError reports whether a standby may raise the SQLSTATE because it is in recovery, is shutting down
// or has a local problem.
func recoveryError(code string) bool {
	switch code {
	case pgerrcode.ReadOnlySQLTransaction, pgerrcode.FeatureNotSupported, pgerrcode.ObjectNotInPrerequisiteState, pgerrcode.InternalError, pgerrcode.SerializationFailure, pgerrcode.DeadlockDetected:
		return true
	}
	return len(code) == 5 && (code[:2] == "57" || code[:2] == "58" || code[:2] == "53" || code[:2] == "XX")
}

// skipAfterProxyError marks the standby's current message as failed after the core has sent the client its
// own error for it.
func (x *exchange) skipAfterProxyError() {
	s := x.server[Standby]
	e := s.next()
	x.settings.noteError(true)
	e.failed, x.replay.resultSent = true, true
	if e.kind != pgwire.Query && e.kind != pgwire.Sync {
		x.skipToSync(Standby)
	}
}
