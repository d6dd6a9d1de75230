package proxy

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
)

// sessionStage is the progress of a session's teardown. It never decreases.
type sessionStage uint8

const (
	stageOpen       sessionStage = iota
	stageClientGone              // the client has closed its side and sends no more input
	stageOver                    // the session must end now
	stageReleased                // the session has released its server connections and is unregistered
	stageDone                    // all goroutines of the session have finished too
)

// over reports whether the session is ending and must not start new work. s.mu must be held.
func (s *clientSession) over() bool { return s.mu.stage >= stageOver }

// end sends the client a FATAL error and closes the session. It calls reason with s.mu held to get the error.
// If reason returns nil, the session continues and end returns false.
func (s *clientSession) end(reason func() *pgError) (ended bool) {
	late := time.AfterFunc(killTimeout, s.abort)
	notified := false
	s.locked(func() {
		why := reason()
		if why == nil {
			return
		}
		ended = true
		s.mu.core.End(why.Encode(pgwire.SeverityFatal))
		// Release the server connections before sending the error, because the client may retry its statement
		// as soon as it sees the error.
		s.releaseAll()
		s.noteProgress()
		s.flush()
		notified = s.mu.client.state == writeReady
	})
	if notified || !ended {
		late.Stop()
	}
	return ended
}

// killTimeout limits two waits when a session is ended by force: for the client to accept the final error,
// and for the cancel request to reach the server.
const killTimeout = time.Second

// abort ends the session immediately, without sending an error to the client.
func (s *clientSession) abort() {
	s.locked(s.markOver)
}

// shutdownError returns the error for a client whose session is cut off by a shutdown or by the removal of
// its virtual IP. s.mu must be held.
func (s *clientSession) shutdownError() *pgError {
	if s.mu.core.Busy() == core.Primary {
		return errShutdownUnknown
	}
	return errShutdown
}

// markOver moves the session to stageOver and cancels its background work. s.mu must be held.
func (s *clientSession) markOver() {
	s.mu.stage = max(s.mu.stage, stageOver)
	s.stopPauseTimer()
	s.timeStatement(false) // the session may end during a slow statement
	if s.mu.attaching != core.None {
		s.mu.cancelAttach(s.endCause())
	}
	if s.mu.cancel != nil {
		s.mu.cancel(s.endCause())
	}
	if t := s.mu.departure.timer; t != nil {
		t.Stop()
	}
	s.wakeAll()
}

// endCause returns the cause with which the session's background work is canceled. s.mu must be held.
func (s *clientSession) endCause() error {
	if s.mu.departure.left {
		return departure.ErrClientLeft
	}
	return context.Canceled
}

// unregister removes the session from all shared structures, such as the session list and the cancel
// registry.
func (s *clientSession) unregister() {
	s.env.commit.End()
	s.forgetExports()
	s.upstream.server.cancels.Unregister(s.cancelKey)
	s.env.database.Listen(s, s.client.Account.Database, nil, "", false)
	s.env.database.Catalog.Leave()
	s.upstream.remove(s)
}

// advanceEnd tears the session down when it is ready for that. An aborted session is ready at once. Otherwise
// its state machine must be closed, with all output written and no deferred work left.
//
// It returns true exactly once, when the session's goroutines have finished too. s.mu must be held.
func (s *clientSession) advanceEnd() (done bool) {
	if s.mu.stage < stageReleased && (s.over() || s.mu.core.Closed() && s.mu.client.state == writeReady && !s.io.deferred) {
		s.flushDeferred()
		aborted := s.over()
		s.markOver()
		s.mu.stage = stageReleased
		s.releaseAll()
		s.unregister()
		s.closeClient(aborted)
	}
	if s.mu.stage != stageReleased || s.mu.spawned > 0 {
		return false
	}
	s.mu.stage = stageDone
	return true
}

// releaseAll detaches and releases all server connections of the session.
func (s *clientSession) releaseAll() {
	for slot, sv := range s.mu.servers {
		if sv != nil {
			left := s.mu.core.Leave(core.Slot(slot))
			s.mu.servers[slot] = nil
			s.release(sv, left)
		}
	}
}

// closeClient closes the client's connection. If there is unread input and the session was not aborted, a
// goroutine first drains that input. An immediate close would send a TCP reset, and the client could lose the
// last message.
func (s *clientSession) closeClient(aborted bool) {
	k := s.client.sock
	if k.tls != nil && !aborted {
		k.closeTLS()
	}
	if aborted || !k.conn.Unread() {
		_ = k.Close()
		return
	}
	k.readReady = notify.NewSignal()
	k.owner.Store(nil)
	s.spawn(func() {
		awaitClientClose(s.client)
		_ = k.Close()
	})
}
