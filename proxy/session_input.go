package proxy

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/proxy/netpoll"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// The loop of a connection reads it, once in each turn. The session's lock is held all the while, since nothing
// blocks. A server's connection moves to the loop of the client with which it is used.

// What the core may leave of a client's bytes fits into a loop's buffer.
const _ uint = netpoll.BufferLen - session.MinBuffer

// ioState is where the event loops are with a session. Its lock guards it.
type ioState struct {
	serving          *eventLoop // sees to it: what has progressed is looked at before that ends; nil: none does
	deferred         bool       // in late of a loop
	posted           bool       // its loop is to see to it
	yielded          bool       // the core has stopped to let other sessions run, and goes on in the next turn
	inputBlocked     bool       // what the client has sent waits for progress
	vacuumHeld       bool       // see holdsVacuum
	startupBytesLeft int32      // bytes of the response to the startup packet that are still to be sent
	poolWait         poolWait
	waitsSince       atomic.Int64 // it waits for a server connection; 0: it does not
}

// watchClient makes the session the owner of its client's socket. The lock is held: the loop waits for it.
func (s *clientSession) watchClient() {
	k := s.client.sock
	s.mu.client = outbound{sock: k}
	k.owner.Store(&s.asOwner)
	if len(k.unread) > 0 { // a client that does not wait for ReadyForQuery
		s.io.inputBlocked = true
		s.noteProgress()
	}
	k.conn.Resume()
}

// wakeLoop has the loop see to what has progressed, unless it is about to.
func (s *clientSession) wakeLoop() {
	s.wakeAll()
	if s.io.serving == nil && !s.io.posted {
		s.io.posted = true
		s.client.loop.Post(s)
	}
}

// Turn sees to what has progressed.
func (s *clientSession) Turn(l *netpoll.Loop) {
	s.serve(eventLoopOf(l), func() {
		s.mu.progress = s.mu.progress || s.io.yielded
		s.io.posted, s.io.yielded = false, false
	})
}

// longTurn is the age of a turn from which on a session leaves the rest of a long pipeline for the next turn. Messages
// that each cost much would otherwise add up, as far as the buffer holds them.
const longIteration = 50 * time.Millisecond

// Yield reports that the turn has become long, and has the loop serve the session again in the next one.
func (e *sessionEnv) Yield() bool {
	s := e.session
	if s.io.serving == nil || monotonic()-s.io.serving.Now() < int64(longIteration) {
		return false
	}
	s.io.yielded = true
	if !s.io.posted {
		s.io.posted = true
		s.client.loop.Post(s)
	}
	return true
}

// readable reads one of the session's connections once.
func (s *clientSession) readable(l *eventLoop, k *socket) (again bool) {
	s.serve(l, func() {
		switch sv := s.slotOf(k); {
		case s.over():
		case sv != nil:
			again = s.readServer(l, sv)
		case k == s.client.sock:
			again = s.readClient(l)
			if s.mu.core.Closed() && l.canDefer(s) { // closing sends a packet, too
				l.deferSession(s)
			}
		}
	})
	return again
}

func (s *clientSession) readServer(l *eventLoop, sv *attachedConn) (again bool) {
	if s.mu.client.state == writeBlocked && len(s.mu.client.queue) > 0 {
		sv.stalled = true
		return false
	}
	buf, k, slot := l.Buffer(), sv.sock, sv.slot
	n := copy(buf, k.unread)
	r, err := k.tryRead(buf[n:])
	if errors.Is(err, netpoll.ErrWouldBlock) {
		return false
	}
	n += r
	k.unread = k.unread[:0] // it is in buf; giveBack looks at it
	s.env.setTime(l.Now())
	done := s.mu.core.Server(slot, buf[:n])
	sv.unread = done < n
	if err != nil {
		s.serverLost(slot, sv)
	}
	s.noteProgress()
	s.emit(&l.outputs, buf[:n])
	if s.mu.servers[slot] == sv { // else it may be another session's already
		k.keepUnread(buf[done:n])
	}
	return true
}

func (s *clientSession) readClient(l *eventLoop) (again bool) {
	if s.mu.stage >= stageClientGone || s.mu.core.Closed() || s.inputMustWait() {
		return false
	}
	buf, k := l.Buffer(), s.client.sock
	n := copy(buf, k.unread)
	r, err := k.tryRead(buf[n:])
	switch {
	case errors.Is(err, netpoll.ErrWouldBlock):
		return false
	case err != nil:
		s.mu.stage = stageClientGone
		s.env.setTime(l.Now())
		s.mu.core.ClientGone()
		s.emit(&l.outputs, nil)
		return false
	}
	s.env.database.add(statReceived, uint64(r))
	if !s.delayVacuum(buf[:n+r]) {
		s.feed(l, buf[:n+r])
	}
	return !s.io.inputBlocked
}

// waits reports that nothing is to be taken from the client now; progressed is called when
// that has changed.
func (s *clientSession) inputMustWait() bool {
	// What pgproxy answers itself comes without end, too.
	s.io.inputBlocked = s.io.inputBlocked || s.mu.cancelling || s.io.vacuumHeld || s.addrDraining() || len(s.mu.client.queue) > maxQueued
	for _, sv := range s.mu.servers {
		s.io.inputBlocked = s.io.inputBlocked || sv != nil && sv.state >= writeBlocked // a server has to take what it was sent
	}
	return s.io.inputBlocked
}

// feed gives the core what the client has sent.
func (s *clientSession) feed(l *eventLoop, b []byte) {
	s.env.setTime(l.Now())
	s.enforceLease()
	if s.awaitsLease() {
		s.io.inputBlocked = true
		s.client.sock.keepUnread(b)
		return
	}
	done := s.mu.core.Client(b)
	for done == 0 && !s.io.yielded && s.attachRequested() { // most often for a transaction in transaction mode
		done = s.mu.core.Client(b)
	}
	s.clock.answeredLocally = !s.mu.core.ToClient().Empty()
	s.io.inputBlocked = s.mu.core.Paused()
	s.emit(&l.outputs, b)
	s.client.sock.keepUnread(b[done:])
	if s.io.inputBlocked && !s.mu.core.Paused() { // what it waited for has come with that
		s.mu.progress = true
	}
}

// goOn gives the core again what it did not take, as long as there is progress.
func (s *clientSession) resumeInput(l *eventLoop) {
	for s.mu.progress && !s.io.yielded && !s.over() && !s.mu.core.Closed() {
		s.mu.progress = false
		if !s.io.inputBlocked || s.mu.stage >= stageClientGone {
			return
		}
		s.io.inputBlocked = false
		if s.inputMustWait() {
			return
		}
		s.feed(l, s.client.sock.unread)
		if !s.io.inputBlocked {
			s.client.sock.conn.Resume()
		}
	}
}

// writable goes on with what a socket did not take.
func (s *clientSession) writable(k *socket) {
	s.locked(func() {
		p := &s.mu.client
		if sv := s.slotOf(k); sv != nil {
			p = &sv.outbound
		}
		if p.sock == k && p.state == writeBlocked {
			s.send(p, [][]byte{p.queue})
		}
	})
}

// maxQueued is how much may wait for a client, in bytes, before its loop takes no more from it.
const maxQueued = 256 << 10
