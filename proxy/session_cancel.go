package proxy

import (
	"context"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// BeginCancel implements cancel.Target.
func (s *clientSession) BeginCancel() (serverConn *pool.LeasedConn, mayCommit bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.flushDeferred() // the statement must reach the server before it can be canceled
	slot := s.mu.core.Busy()
	if sv := s.mu.servers[slot]; sv != nil && sv.serverConn.BeginCancel() {
		return sv.serverConn, slot == core.Primary && s.mu.core.MayCommit()
	}
	return nil, false
}

// CancelWaiting cancels a statement that is waiting for a server connection or for a primary, and reports
// whether it did. If the statement is about to be sent, CancelWaiting waits for that and returns false, so
// that the caller can cancel it on the server.
//
// Canceling the wait for a standby connection is not enough, because the statement then falls back to the
// primary. In that case CancelWaiting keeps checking.
func (s *clientSession) CancelWaiting(ctx context.Context) (canceled bool) {
	defer context.AfterFunc(ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.wakeAll()
	})()
	s.locked(func() {
		for ctx.Err() == nil && !s.over() && !s.mu.core.Closed() && (s.mu.core.AwaitsServer() || s.holdsUnseenInput() && s.mu.core.Busy() == core.None || s.suspendsOutput()) {
			switch {
			case s.mu.core.Queued():
				s.env.abandonVacancy()
				s.mu.core.FailQueued(errCanceled.Encode(pgwire.SeverityError))
				s.noteProgress()
				s.flush()
				canceled = true
				return
			case s.mu.attaching != core.None:
				if s.stopAttach(errCanceled) && s.mu.attaching == core.Primary {
					canceled = true
					return
				}
			}
			s.wait()
		}
	})
	return canceled
}
