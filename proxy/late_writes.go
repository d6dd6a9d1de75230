package proxy

import "github.com/pgproxy/pgproxy/proxy/netpoll"

// Short output, and the end of a session, that wait for the end of an event loop's turn.

// maxLate bounds one such write, and maxKept all of them, in bytes.
const (
	maxDeferredWrite = 4 << 10
	maxDeferredBytes = 64 << 10
)

// deferWrite copies short output that can wait for the end of the turn; nil: it is to be written now.
// Where several connections are served, all that the kernel does to write is then done at once,
// with its code and data in the processor's caches, and no server that has got its statement
// takes the processor from those who are still to be served.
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

// defers reports that the session may leave work to the end of this turn. Another loop than its client's has a buffer of its own,
// and ends its turn at another time.
func (l *eventLoop) canDefer(s *clientSession) bool { return l == s.client.loop && l.Crowded() }

// serveLate has the session served again at the end of the turn. Until then it does not end, unless it is aborted.
func (l *eventLoop) deferSession(s *clientSession) {
	if !s.io.deferred {
		s.io.deferred = true
		if l.deferred = append(l.deferred, s); len(l.deferred) == 1 {
			l.AtEnd(l)
		}
	}
}

// Turn is the end of a turn.
func (l *eventLoop) Turn(*netpoll.Loop) {
	l.sendDeferred()
	for i := 0; i < len(l.deferred); i++ { // one that goes on may have more
		s := l.deferred[i]
		l.deferred[i] = nil
		s.serve(l, func() {
			s.io.deferred = false
			s.flushDeferred()
		})
	}
	l.deferred, l.deferredBytes = l.deferred[:0], l.deferredBytes[:0]
}

// lateBatch is what sendLate hands over.
type deferredBatch struct {
	locked []*clientSession
	sends  []netpoll.Send
	from   []deferredWrite // of each of sends
}

// lateWrite is whose bytes they are.
type deferredWrite struct {
	session *clientSession
	peer    *outbound
}

// sendLate hands what waits to all sockets at once, and takes what they have taken out of the queues. All else is left to
// writeLate: TLS, a full socket, an error, a lease that has ended, and a session that somebody else has locked.
func (l *eventLoop) sendDeferred() {
	b := &l.batch
	for _, s := range l.deferred {
		if !s.mu.TryLock() { // the loop holds the locks of others
			continue
		}
		b.locked = append(b.locked, s)
		for _, sv := range s.mu.servers { // first, as emit has it
			if sv != nil {
				b.add(s, &sv.outbound)
			}
		}
		b.add(s, &s.mu.client)
	}
	l.SendAll(b.sends)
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

// add takes what waits for a peer. The lease is compared here, and not when the bytes were queued (S1).
func (b *deferredBatch) add(s *clientSession, p *outbound) {
	if p.state == writeDeferred && len(p.queue) > 0 && p.sock.tls == nil && p.sock.leaseValid() {
		b.sends = append(b.sends, netpoll.Send{To: &p.sock.conn, Bytes: p.queue})
		b.from = append(b.from, deferredWrite{s, p})
	}
}
