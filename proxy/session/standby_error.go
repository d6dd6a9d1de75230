package session

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// standbyBound reports that what is in flight on the standby cannot run on the primary instead: the
// client has a part of the answer.
func (x *exchange) boundToStandby() bool {
	replay := &x.replay
	return replay.resultSent || replay.incomplete || x.readOnlyTx.open && (x.readOnlyTx.answered || x.server[Standby].tx == pgwire.TxFailed)
}

// errorFate is what becomes of an error of the standby.
type errorAction uint8

const (
	errorForwarded errorAction = iota // it is like one of the primary
	errorHidden                       // it concerns no message of the client, or the client has got another one
	errorRetried                      // what is in flight on the standby runs on the primary instead
)

// standbyError decides what becomes of an error of the standby.
func (x *exchange) standbyError(e *pendingResponse, code string, body []byte) errorAction {
	s := x.server[Standby]
	// The result of a prepared statement has changed: that is no fault of the standby.
	planChanged := string(pgwire.ErrorField(body, 'R')) == "RevalidateCachedQuery"
	bound := x.boundToStandby()
	if e.hidden {
		if e.purpose.setsUp() {
			s.markDirty(connUnusable) // no other session may have this connection
		}
		if s.clientPending == 0 && e.reason != describeFirst {
			return errorForwarded
		}
		if s.clientPending == 0 && x.input.batch.slot != Standby { // the batch that waited for it has moved to the primary
			s.dropToSync()
			return errorHidden
		}
		if e.purpose == purposeSetting { // the standby cannot have the session's settings
			x.settings.pin(pinSettings)
		}
		if bound {
			return errorForwarded
		}
		s.dropToSync()
		return errorRetried
	}
	if code == pgerrcode.QueryCanceled || s.tx == pgwire.TxFailed {
		return errorForwarded // the client has cancelled it, or its own timeout has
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
	if !recoveryError(code) || planChanged || pgwire.ErrorField(body, 'P') != nil { // a position: the parser has refused the text
		return errorForwarded // the client has a row, and the primary would raise the same error
	}
	if x.readOnlyTx.open && string(pgwire.ErrorField(body, 'R')) == "PreventCommandIfReadOnly" {
		return errorForwarded // the primary would raise it in a read-only transaction, too
	}
	if code != pgerrcode.SerializationFailure && code != pgerrcode.DeadlockDetected {
		// The error may be the query's own and come each time. So the batch runs on the primary when the client tries again. A
		// read-only transaction moves there, or begins there if it could not move.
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

// recoveryError reports an error that a standby raises because it is one, or because it stops.
func recoveryError(code string) bool {
	switch code {
	case pgerrcode.ReadOnlySQLTransaction, pgerrcode.FeatureNotSupported, pgerrcode.ObjectNotInPrerequisiteState, pgerrcode.InternalError, pgerrcode.SerializationFailure, pgerrcode.DeadlockDetected:
		return true
	}
	return len(code) == 5 && (code[:2] == "57" || code[:2] == "58" || code[:2] == "53" || code[:2] == "XX")
}

// skipAfterOwnError marks the standby's current message as failed, after the client has got an error of
// our own for it.
func (x *exchange) skipAfterProxyError() {
	s := x.server[Standby]
	e := s.next()
	x.settings.noteError(true)
	e.failed, x.replay.resultSent = true, true
	if e.kind != pgwire.Query && e.kind != pgwire.Sync {
		x.skipToSync(Standby)
	}
}
