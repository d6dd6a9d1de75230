package core

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// A standby cancels a statement that has delayed WAL replay for too long. It ends the connection instead if the transaction
// is idle or has a savepoint. If it is too late to hide such a recovery conflict, the client's error has the standby's reason,
// and the client's next attempt runs on the primary, because it would take as long as the first.

// isRecoveryConflict reports whether a standby's ErrorResponse is a recovery conflict. It ignores the message, which
// depends on lc_messages.
func isRecoveryConflict(code string, body []byte) bool {
	return (code == pgerrcode.SerializationFailure || code == pgerrcode.DeadlockDetected) && string(pgwire.ErrorField(body, 'R')) != "exec_stmt_raise"
}

// noteConflict handles a recovery conflict on s that reaches the client. The replay buffer must still hold the failed batch.
func (x *exchange) noteConflict(s *server) {
	x.replay.denyOnStandby(x.env)
	if r := &x.txOnStandby; x.inStandbyTx() && !r.mayWrite { // a transaction that may write can always move at the failed statement
		x.env.NotePrimaryOnly(r.first)
	}
	x.env.CountConflict(s.backend)
}

// inspectConflict is called with each error from s. It handles the conflicts that standbyError does not see: those that
// end the connection, and those of a read-only session, which has its standby in the Primary slot.
func (x *exchange) inspectConflict(s *server, code string, body []byte) {
	switch {
	case !isRecoveryConflict(code, body):
	case s.slot == Standby && isFatal(body):
		s.conflict = new(standbyFailure(code, body))
	case x.refusesWrites() && !s.writable:
		x.env.CountConflict(s.backend)
	}
}
