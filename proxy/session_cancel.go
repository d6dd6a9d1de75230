package proxy

import (
	"context"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/pool"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// beginCancel begins to cancel what the server does that works for the session.
func (s *clientSession) beginCancel() (serverConn *pool.LeasedConn, mayCommit bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.flushDeferred() // a server that has not got the statement has nothing to cancel
	slot := s.mu.core.Busy()
	if sv := s.mu.servers[slot]; sv != nil && sv.serverConn.BeginCancel() {
		return sv.serverConn, slot == session.Primary && s.mu.core.MayCommit()
	}
	return nil, false
}

// cancelWaiting cancels a statement that waits for a connection to a server, or for a
// primary; false: none does. One that is on its way to a server is waited for, so that
// the server can be told. A standby's connection is given up only to see whether the
// primary's, which is taken instead, has to be waited for.
func (s *clientSession) cancelWaiting(ctx context.Context) (canceled bool) {
	defer context.AfterFunc(ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.wakeAll()
	})()
	s.locked(func() {
		for ctx.Err() == nil && !s.over() && !s.mu.core.Closed() && s.mu.core.AwaitsServer() {
			switch {
			case s.mu.core.Queued():
				s.mu.core.FailQueued(errCanceled.Encode(pgwire.SeverityError))
				s.noteProgress()
				s.flush()
				canceled = true
				return
			case s.mu.attaching != session.None:
				s.mu.cancelAttach(errCanceled)
				if s.mu.attaching == session.Primary {
					canceled = true
					return
				}
			}
			s.wait()
		}
	})
	return canceled
}
