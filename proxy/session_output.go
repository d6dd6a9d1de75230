package proxy

import (
	"bytes"

	"github.com/pgproxy/pgproxy/proxy/session"
)

// What the core has put out is written by whoever called it, or at the end of a turn in which others are served,
// too; what a socket does not take is left to its loop.

// outbound is what goes out to the client or to one server of a session. The session's lock guards it.
type outbound struct {
	sock  *socket
	state writeState
	queue []byte // what is still to be written
}

// writeState tells what becomes of the next bytes for a peer.
type writeState uint8

const (
	writeReady    writeState = iota // they are written at once
	writeDeferred                   // they are queued until the end of the loop's turn
	writeBlocked                    // they are queued until the socket has taken what was written before
	writeFailed                     // they are thrown away, since a write has failed
)

// writing is what a call of the core has put out for a peer.
type pendingWrite struct {
	to     *outbound
	pieces [][]byte
	own    []byte // the core's own bytes among them, and then its next buffer
}

// collect takes what the core has put out for a peer: to be written, or into the queue behind what
// the socket has not taken yet.
func (w *pendingWrite) collect(p *outbound, out *session.Output, input []byte) {
	if out.Empty() {
		return
	}
	pieces := out.Take(w.pieces[:0], input)
	switch p.state {
	case writeReady:
		p.state = writeBlocked // until write has come to it
		w.to, w.pieces, w.own = p, pieces, out.Swap(w.own)
	case writeDeferred, writeBlocked:
		for _, piece := range pieces {
			p.queue = append(p.queue, piece...)
		}
	case writeFailed:
	}
}

// outputs are what is written after one call of the core, reused.
type outputs [3]pendingWrite

// flush writes what a call of the core has put out outside of a loop's turn, after all that was
// put out before. The lock is held.
func (s *clientSession) flush() {
	var o outputs
	s.flushDeferred()
	s.emit(&o, nil)
}

// emit writes what a call of the core has put out. The lock is held.
func (s *clientSession) emit(o *outputs, input []byte) {
	if raw := s.shared.shutdown.Load(); raw != nil {
		s.mu.core.Shutdown(*raw)
	}
	s.applyPrimaryBlock()
	s.mu.core.Settle() // first: it may have something to ask before it gives a connection back
	o[0].collect(&s.mu.client, s.mu.core.ToClient(), input)
	for slot := session.Primary; slot <= session.Standby; slot++ {
		out := s.mu.core.ToServer(slot)
		if sv := s.mu.servers[slot]; sv != nil {
			o[slot].collect(&sv.outbound, out, input)
		} else {
			out.Take(nil, input) // for a connection that has just been lost
		}
	}
	if slot := s.applyRequests(); slot != session.None { // what waited for that connection
		o[slot].collect(&s.mu.servers[slot].outbound, s.mu.core.ToServer(slot), nil)
	}
	s.noteState()
	s.env.setTime(0)
	for i := len(o) - 1; i >= 0; i-- { // the servers first: they have work to do
		if o[i].to != nil {
			s.write(&o[i])
		}
	}
}

// write hands to a socket what was collected for it.
func (s *clientSession) write(w *pendingWrite) {
	p := w.to
	w.to = nil
	if p == &s.mu.client {
		s.clock.writes.Add(1)
	}
	if l := s.io.serving; l != nil {
		p.queue = l.deferWrite(s, w.pieces)
	}
	if p.queue != nil {
		p.state = writeDeferred
	} else {
		s.send(p, w.pieces)
	}
	clear(w.pieces)
}

// writeResponse writes the response to the startup packet, which is the first output of a session.
func (s *clientSession) writeResponse(w *pendingWrite, response []byte) {
	s.io.startupBytesLeft = int32(len(response))
	w.to, w.pieces = &s.mu.client, append(w.pieces[:0], response)
	s.write(w)
}

// writeLate writes what waits for the end of the turn; the servers first, as emit does.
func (s *clientSession) flushDeferred() {
	for _, sv := range s.mu.servers {
		if sv != nil {
			s.flushDeferredTo(&sv.outbound)
		}
	}
	s.flushDeferredTo(&s.mu.client)
}

// writeNow writes what waits for the end of the turn, if anything does.
func (s *clientSession) flushDeferredTo(p *outbound) {
	switch {
	case p.state != writeDeferred:
	case len(p.queue) == 0: // sendLate has written it
		s.written(p)
	default:
		if s.send(p, [][]byte{p.queue}); p.state == writeBlocked {
			p.queue = bytes.Clone(p.queue) // that was the loop's
		}
	}
}

// send writes what a socket takes, and queues the rest for when it takes more.
func (s *clientSession) send(p *outbound, pieces [][]byte) {
	n, err := p.sock.tryWrite(pieces)
	if err != nil {
		// The reader finds out and tells the core.
		p.state, p.queue = writeFailed, nil
		if p == &s.mu.client {
			s.mu.core.ClientGone() // one that has only closed its own direction can be written to
			s.markOver()
		}
		return
	}
	s.countSent(p, n)
	p.queue = unsentBytes(p.queue, pieces, n)
	if len(p.queue) > 0 || p.sock.hasPendingWrite() {
		p.state = writeBlocked
		return
	}
	s.written(p)
}

// countSent counts n bytes that a socket has taken.
func (s *clientSession) countSent(p *outbound, n int) {
	if p == &s.mu.client {
		login := min(n, int(s.io.startupBytesLeft))
		s.io.startupBytesLeft -= int32(login)
		s.env.database.add(statSent, uint64(n-login))
	}
}

// written notes that a socket has taken all that there was for it.
func (s *clientSession) written(p *outbound) {
	p.state, p.queue = writeReady, nil
	if p == &s.mu.client {
		s.clock.writes.Add(1)
		s.resumeServers()
	}
	if s.io.inputBlocked {
		s.noteProgress()
	}
}

// after returns what follows the first n bytes of the pieces, in queue, which may be one of
// them.
func unsentBytes(queue []byte, pieces [][]byte, n int) []byte {
	kept := queue[:0]
	for _, p := range pieces {
		skip := min(n, len(p))
		n -= skip
		kept = append(kept, p[skip:]...)
	}
	return kept
}

// unstall has the servers read again, since the client has taken what there was.
func (s *clientSession) resumeServers() {
	for _, sv := range s.mu.servers {
		if sv != nil && sv.stalled {
			sv.stalled = false
			sv.sock.conn.Resume()
		}
	}
	s.wakeAll()
}
