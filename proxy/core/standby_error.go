package core

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// boundToStandby reports whether it is too late to run the standby's batches again on the primary. That is
// the case if the client has received part of a result, some messages could not be kept, or a read-only
// transaction has returned a result or failed.
func (x *exchange) boundToStandby() bool {
	replay := &x.replay
	return replay.resultSent || replay.incomplete || x.inStandbyTx() && !x.txOnStandby.mayWrite && (x.txOnStandby.answered || x.server[Standby].tx == pgwire.TxFailed)
}

// errorAction specifies how an error from the standby is handled.
type errorAction uint8

const (
	errorForwarded errorAction = iota // handle the error like one from the primary
	errorHidden                       // the error is irrelevant to the client, or the core has sent another one
	errorRetried                      // replay the standby's batches on the primary
	errorFatal                        // the core has ended the session
)

// cannotResumeOnStandby reports whether an error from the standby for e has kept a transaction that cannot move from
// beginning there as it should have. The client's next statements would run outside that transaction.
func (x *exchange) cannotResumeOnStandby(e *pendingResponse) bool {
	return e.purpose == purposeResume && x.standbyHasTx() && !x.replay.pending && x.boundToStandby()
}

// standbyError decides how to handle an error from the standby.
func (x *exchange) standbyError(e *pendingResponse, code string, body []byte) errorAction {
	s := x.server[Standby]
	// planChanged is true for the error that a prepared statement's result columns have changed. Any server
	// could raise it, so it does not show that the statement is unsuitable for standbys.
	planChanged := string(pgwire.ErrorField(body, 'R')) == "RevalidateCachedQuery"
	bound := x.boundToStandby()
	conflict := isRecoveryConflict(code, body)
	if e.purpose == purposeResume && x.standbyHasTx() && !x.replay.pending && !bound {
		return errorRetried // the client's next statement would run outside its transaction
	}
	if e.hidden {
		if e.purpose.setsUp() {
			s.markDirty(connUnusable) // no other session may use this connection
		}
		if s.clientPending == 0 && e.reason != describeFirst {
			return errorForwarded
		}
		// The core's own Describe failed, but the batch that needed it has already moved to the primary, so
		// the error no longer matters.
		if s.clientPending == 0 && x.input.batch.slot != Standby {
			s.dropToSync()
			return errorHidden
		}
		if e.purpose == purposeSetting { // the standby rejected the session's settings
			x.settings.pin(pinSettings)
		}
		if bound {
			if conflict {
				x.noteConflict(s)
			}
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
	// An error with a position field ('P') comes from the parser, so it is not specific to a standby, unless a
	// conflict has ended the parser's wait for a lock.
	if !recoveryError(code) || planChanged || pgwire.ErrorField(body, 'P') != nil && !conflict {
		return errorForwarded // too late to run the batch on the primary, which would raise the same error anyway
	}
	if x.inStandbyTx() && !x.txOnStandby.mayWrite && string(pgwire.ErrorField(body, 'R')) == "PreventCommandIfReadOnly" {
		return errorForwarded // the primary also raises this error in a read-only transaction
	}
	if conflict {
		x.noteConflict(s)
	} else {
		// This error may recur on a standby every time, so make sure that the
		// client's retry runs on the primary. A retried read-only transaction normally moves there when it
		// reaches the statement. If it would be unable to move, make it start on the primary.
		x.replay.denyOnStandby(x.env)
		if x.inStandbyTx() && (x.txOnStandby.usesTime || !x.movable()) {
			x.env.NotePrimaryOnly(x.txOnStandby.first)
		}
	}
	raw := standbyFailure(code, body).error(pgerrcode.SerializationFailure)
	if x.failOnServer(Standby, raw) {
		return errorFatal
	}
	x.toClient(Standby, raw)
	x.env.Failed(Standby, false)
	x.skipAfterProxyError()
	return errorHidden
}

// standbyFailure returns the text and detail for the client's error, given the standby's own ErrorResponse.
func standbyFailure(code string, body []byte) lossError {
	return lossError{
		text:   "a standby could not finish the statement (" + code + ": " + string(pgwire.ErrorField(body, 'M')) + ")",
		detail: string(pgwire.ErrorField(body, 'D')),
	}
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
