package proxy

import (
	"github.com/pgproxy/pgproxy/proxy/netpoll"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// This file defers short writes, and the closing of sessions, to the end of an event loop's iteration.

// maxDeferredWrite is the size limit of one deferred write, and maxDeferredBytes that of all deferred writes
// of a loop, in bytes.
const (
	maxDeferredWrite = 4 << 10
	maxDeferredBytes = 64 << 10
)

// deferWrite copies short output into the loop's buffer, to be sent at the end of the iteration, and returns
// the copy. It returns nil if the output must be written now. Sending the output of several connections
// together keeps the kernel's code and data in the CPU caches. It also keeps a server that has just received
// a statement from preempting the loop while other sessions are waiting.
func (l *eventLoop) deferWrite(s *clientSession, pieces [][]byte) []byte {
	size := 0
	for _, p := range pieces {
		size += len(p)
	}
	from := len(l.deferredBytes)
	if !l.canDefer(s) || size > maxDeferredWrite || from+size > maxDeferredBytes {
		return nil
	}
	l.deferSession(s)
	for _, p := range pieces {
		l.deferredBytes = append(l.deferredBytes, p...)
	}
	return l.deferredBytes[from:len(l.deferredBytes):len(l.deferredBytes)]
}

// canDefer reports whether s may defer work to the end of this loop's iteration. Deferring pays off only if
// the loop has other work too. l must also be the client's own loop, because another loop has a different
// buffer and ends its iterations at different times.
func (l *eventLoop) canDefer(s *clientSession) bool { return l == s.client.loop.Load() && l.Crowded() }

// deferSession schedules s to be served again at the end of the iteration. The session does not end before
// then, unless it is aborted.
func (l *eventLoop) deferSession(s *clientSession) {
	if !s.io.deferred {
		s.io.deferred = true
		if l.deferred = append(l.deferred, s); len(l.deferred) == 1 {
			l.AtEnd(l)
		}
	}
}

// Turn runs at the end of an iteration. It sends the deferred output and serves the deferred sessions again.
func (l *eventLoop) Turn(*netpoll.Loop) {
	l.sendDeferred()
	for i := 0; i < len(l.deferred); i++ { // serving a session can append to l.deferred
		s := l.deferred[i]
		l.deferred[i] = nil
		s.serve(l, func() {
			s.io.deferred = false
			s.flushDeferred()
			if to := s.io.movingTo; to != nil {
				s.moveTo(to)
			}
		})
	}
	l.deferred, l.deferredBytes = l.deferred[:0], l.deferredBytes[:0]
}

// deferredBatch is the reusable scratch space of sendDeferred.
type deferredBatch struct {
	locked []*clientSession
	sends  []netpoll.Send
	from   []deferredWrite   // origin of each element of sends
	leased *pool.PrimaryTerm // the term whose lease has been checked for this batch, or nil
}

// deferredWrite identifies the session and the peer that a deferred send belongs to.
type deferredWrite struct {
	session *clientSession
	peer    *outbound
}

// sendDeferred sends the deferred output of all sessions in one batch, and removes the sent bytes from their
// queues. It leaves the other cases to flushDeferred: TLS, a full socket, an error, an expired lease, and a
// session that another goroutine has locked.
func (l *eventLoop) sendDeferred() {
	b := &l.batch
	for _, s := range l.deferred {
		if !s.mu.TryLock() { // must not block while holding the locks of other sessions
			continue
		}
		b.locked = append(b.locked, s)
		for _, sv := range s.mu.servers { // write to the servers before the client, in the same order as emit
			if sv != nil {
				b.add(s, &sv.outbound)
			}
		}
		b.add(s, &s.mu.client)
	}
	l.SendAll(b.sends)
	b.leased = nil
	for i, w := range b.from {
		w.session.countSent(w.peer, b.sends[i].Sent)
		w.peer.queue = w.peer.queue[b.sends[i].Sent:]
	}
	for _, s := range b.locked {
		s.mu.Unlock()
	}
	clear(b.locked)
	clear(b.sends)
	clear(b.from)
	b.locked, b.sends, b.from = b.locked[:0], b.sends[:0], b.from[:0]
}

// add adds the deferred output for p to the batch. Nothing may be sent to the primary without a valid lease
// (rule S1 in docs/dev/safety.md). The lease may have expired since the bytes were queued, so it is checked
// here, just before sending. The batch is sent at once, so one check covers all its connections to the primary.
func (b *deferredBatch) add(s *clientSession, p *outbound) {
	if p.state != writeDeferred || len(p.queue) == 0 || p.sock.tls != nil {
		return
	}
	if term := p.sock.term.Load(); term != nil && term != b.leased {
		if !term.Valid() {
			return
		}
		b.leased = term
	}
	b.sends = append(b.sends, netpoll.Send{To: &p.sock.conn, Bytes: p.queue})
	b.from = append(b.from, deferredWrite{s, p})
}
