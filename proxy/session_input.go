package proxy

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
	"github.com/pgproxy/pgproxy/proxy/internal/stats"
	"github.com/pgproxy/pgproxy/proxy/netpoll"
)

// An event loop reads each ready connection once per iteration. It holds the session's lock the whole time,
// which is safe because nothing blocks. A server connection moves to the loop of the client that acquires it.

// This compile-time check ensures that a loop's buffer can hold all client bytes that the session core may
// leave unconsumed.
const _ uint = netpoll.BufferLen - core.MinBuffer

// ioState is the event loop state of a session. The session's lock guards it, except for the atomic field
// waitsSince.
type ioState struct {
	// serving is the event loop that is running this session now, or nil. That loop retries any unblocked
	// client input before it moves on, so the session need not be posted to it.
	serving  *eventLoop
	deferred bool       // true while the session is in eventLoop.deferred
	movingTo *eventLoop // loop to which the session moves when its deferred work is done, or nil
	posted   bool       // true while a task for the session is posted to its loop
	// yielded is true if the session has stopped processing input to let other sessions run. It continues in
	// the next iteration of the loop.
	yielded      bool
	inputBlocked bool // true if the client's input must wait until noteProgress is called
	vacuumHeld   bool // true while delayVacuum holds back the client's input
	// foundNoIdle is true while feed knows that the pool has no idle connection for the session, so that emit need not look
	// again. If there is one after all, the pool's queue grants it at once.
	foundNoIdle bool
	catalogHold catalogHold
	// startupBytesLeft is the number of unsent bytes of the startup response. They are excluded from the
	// statistics on bytes sent.
	startupBytesLeft int32
	signals          int32 // number of signals under way, which hold back the client's output
	poolWait         poolWait
	waitsSince       atomic.Int64 // when the wait for a server connection began; 0 if not waiting
}

// watchClient makes the session the owner of its client's socket. s.mu must be held, which keeps the loop
// from serving the session before it is set up.
func (s *clientSession) watchClient() {
	k := s.client.sock
	s.mu.client = outbound{sock: k}
	k.owner.Store(&s.asOwner)
	if len(k.unread) > 0 { // the client sent messages without waiting for ReadyForQuery
		s.io.inputBlocked = true
		s.noteProgress()
	}
	k.conn.Resume()
}

// wakeLoop wakes the session's waiting goroutines and posts the session to its event loop, unless a loop is
// serving it or it is posted already.
func (s *clientSession) wakeLoop() {
	s.wakeAll()
	if s.io.serving == nil && !s.io.posted {
		s.io.posted = true
		s.client.loop.Load().Post(s)
	}
}

// Turn implements netpoll.Task. It resumes the client's input after wakeLoop or Yield has posted the session.
func (s *clientSession) Turn(l *netpoll.Loop) {
	s.serve(eventLoopOf(l), func() {
		s.mu.progress = s.mu.progress || s.io.yielded
		s.io.posted, s.io.yielded = false, false
	})
}

// longIteration is the duration of a loop iteration after which a session postpones the rest of its pipeline
// to the next iteration. Otherwise a buffer full of expensive messages could delay all other sessions of the
// loop.
const longIteration = 50 * time.Millisecond

// Yield reports whether the loop's iteration has lasted longer than longIteration. If so, it schedules the
// session for the next iteration.
func (e *sessionEnv) Yield() bool {
	s := e.session
	if s.io.serving == nil || monotonic.Now()-s.io.serving.Now() < int64(longIteration) {
		return false
	}
	s.io.yielded = true
	if !s.io.posted {
		s.io.posted = true
		s.client.loop.Load().Post(s)
	}
	return true
}

// readable reads once from k, which is the client's socket or that of an attached server.
func (s *clientSession) readable(l *eventLoop, k *socket) (again bool) {
	s.serve(l, func() {
		switch sv := s.slotOf(k); {
		case s.over():
		case sv != nil:
			again = s.readServer(l, sv)
		case k == s.client.sock:
			again = s.readClient(l)
			// Closing the client's socket sends a packet, so do it together with the deferred writes at the
			// end of the iteration.
			if s.mu.core.Closed() && l.canDefer(s) {
				l.deferSession(s)
			}
		}
	})
	return again
}

func (s *clientSession) readServer(l *eventLoop, sv *attachedConn) (again bool) {
	if sv.closed {
		return false
	}
	if s.mu.client.state == writeBlocked && len(s.mu.client.queue) > 0 {
		sv.stalled = true
		return false
	}
	buf, k, slot := l.Buffer(), sv.sock, sv.slot
	n := copy(buf, k.unread)
	r, err := k.tryRead(buf[n:])
	if errors.Is(err, netpoll.ErrWouldBlock) {
		if k.suspended {
			s.suspend(k)
		}
		return false
	}
	n += r
	// The unread bytes are in buf now. Clear them, because a connection that is released with unread bytes is
	// closed instead of reused.
	k.unread = k.unread[:0]
	s.env.setTime(l.Now())
	done := s.mu.core.Server(slot, buf[:n])
	sv.unread = done < n
	switch {
	case err == nil:
		sv.quietSince = l.Now()
	case s.mu.departure.shut == slot && k.leaseValid(): // the server has reacted to the client's close
		s.endDeparted(buf[:n], s.mu.core.Paused())
	default:
		s.readFailed(sv, err)
	}
	s.noteProgress()
	s.emit(&l.outputs, buf[:n])
	// Save the unconsumed bytes only if the session still holds the connection. A released one may already
	// belong to another session.
	if s.mu.servers[slot] == sv {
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
	s.env.stats.Add(stats.Received, uint64(r))
	if !s.delayVacuum(buf[:n+r]) {
		s.feed(l, buf[:n+r])
	}
	return !s.io.inputBlocked
}

// inputMustWait reports whether reading from the client must pause. When the reason goes away, noteProgress
// is called.
func (s *clientSession) inputMustWait() bool {
	// Stop reading also when too much output is queued for the client. Responses that pgproxy generates
	// itself could otherwise grow that queue without bound.
	held := s.io.vacuumHeld || s.io.catalogHold == catalogHeld
	s.io.inputBlocked = s.io.inputBlocked || s.mu.cancelling || held || s.addrDraining() || len(s.mu.client.queue) > maxQueued
	for _, sv := range s.mu.servers {
		// Stop reading while a server has not accepted all earlier input.
		s.io.inputBlocked = s.io.inputBlocked || sv != nil && sv.state >= writeBlocked
	}
	return s.io.inputBlocked
}

// holdsUnseenInput reports whether input that the core has not got yet waits for a lease or for the catalog.
func (s *clientSession) holdsUnseenInput() bool {
	return s.mu.suspension.input || s.io.catalogHold != catalogNotHeld
}

// feed passes the client's input to the session core, writes the resulting output, and saves any unconsumed
// bytes.
func (s *clientSession) feed(l *eventLoop, b []byte) {
	s.env.setTime(l.Now())
	s.enforceLease()
	if lease := s.awaitsLease(); lease || s.awaitsCatalog(b) {
		s.io.inputBlocked, s.mu.suspension.input = true, lease && len(b) > 0
		s.client.sock.keepUnread(b)
		s.noteState()
		s.env.setTime(0)
		return
	}
	if s.mu.suspension.input {
		s.mu.suspension.input = false
		s.wakeAll()
	}
	done := s.mu.core.Client(b)
	// If the input needs a server connection and an idle one is available, attach it and retry at once. This
	// is the usual path at the start of a transaction in transaction mode.
	for done == 0 && !s.io.yielded && s.attachRequested() {
		done = s.mu.core.Client(b)
	}
	s.clock.answeredLocally = !s.mu.core.ToClient().Empty()
	s.io.inputBlocked = s.mu.core.Paused()
	s.emit(&l.outputs, b)
	s.io.foundNoIdle = false
	s.client.sock.keepUnread(b[done:])
	// The session's state machine had stopped consuming client input, but emit has already provided what it
	// was waiting for, such as a connection. Retry the blocked input.
	if s.io.inputBlocked && !s.mu.core.Paused() {
		s.mu.progress = true
	}
}

// resumeInput passes buffered client input to the session core again, for as long as the core makes progress.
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

// writable sends the output that is queued for k, after that socket has become writable again.
func (s *clientSession) writable(k *socket) {
	s.locked(func() {
		p := &s.mu.client
		if sv := s.slotOf(k); sv != nil {
			p = &sv.outbound
		}
		if p.sock == k && p.state == writeBlocked && (p != &s.mu.client || s.io.signals == 0) {
			s.send(p, [][]byte{p.queue})
		}
	})
}

// maxQueued is the amount of pending output for a client, in bytes, above which its input is no longer read.
const maxQueued = 256 << 10
