package proxy

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// sessionStage is how far the end of a session has come. It only rises.
type sessionStage uint8

const (
	stageOpen       sessionStage = iota
	stageClientGone              // the client has closed its side: nothing more comes from it
	stageOver                    // everything is to end now
	stageReleased                // what it had is given back, and nobody finds it any more
	stageDone                    // all that worked for it has ended, too
)

// over reports that nothing new may begin for the session. The lock is held.
func (s *clientSession) over() bool { return s.mu.stage >= stageOver }

// end tells the client why and closes its connection. It asks for the reason with the lock held; nil:
// there is none any more, and the session goes on.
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
		s.releaseAll() // before the client is told, who may send it again at once
		s.noteProgress()
		s.flush()
		notified = s.mu.client.state == writeReady
	})
	if notified || !ended {
		late.Stop()
	}
	return ended
}

// killTimeout bounds how long the end of a session waits for a client that does not
// read, and for a server that is asked to stop working.
const killTimeout = time.Second

// abort ends the session at once.
func (s *clientSession) abort() {
	s.locked(s.markOver)
}

// whyEnded returns what a client is told whose address leaves, or for whom a stop does not wait any longer. The lock is
// held.
func (s *clientSession) shutdownError() *pgError {
	if s.mu.core.Busy() == session.Primary {
		return errShutdownUnknown
	}
	return errShutdown
}

// markOver ends what is done for the session. The lock is held.
func (s *clientSession) markOver() {
	s.mu.stage = max(s.mu.stage, stageOver)
	s.stopPauseTimer()
	if s.mu.attaching != session.None {
		s.mu.cancelAttach(context.Canceled)
	}
	if s.mu.cancel != nil {
		s.mu.cancel()
	}
	s.wakeAll()
}

// unregister undoes open: nobody finds the session any more.
func (s *clientSession) unregister() {
	s.env.commit.end()
	s.shared.cancels.unregister(s.cancelKey)
	s.shared.listenHub.set(s, s.listenedDatabase(), nil, "", false)
	s.shared.remove(s)
}

// advance ends the session when that is over, the client has what there is for it, and it does not wait for the end of its
// loop's turn. It returns true once: when all that worked for the session has ended, too. The lock is held.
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

// giveAllBack gives back what is in the slots.
func (s *clientSession) releaseAll() {
	for slot, sv := range s.mu.servers {
		if sv != nil {
			left := s.mu.core.Leave(session.Slot(slot))
			s.mu.servers[slot] = nil
			s.release(sv, left)
		}
	}
}

// closeClient closes the client's connection, at once if nothing has come that was not read: it
// would be answered by a reset, for which the client may lose what it was told last.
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
