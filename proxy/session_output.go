package proxy

import (
	"bytes"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
	"github.com/pgproxy/pgproxy/proxy/internal/stats"
)

// The goroutine that calls the session core also writes the core's output. An event loop that has other
// connections to serve may defer the write to the end of its iteration. Bytes that a socket does not accept
// are queued, and its event loop sends them later.

// outbound is the output state for the client or for one server of a session. The session's lock guards it.
type outbound struct {
	sock  *socket
	state writeState
	queue []byte // bytes that have not been written yet
}

// writeState determines what happens to new output for a peer.
type writeState uint8

const (
	writeReady    writeState = iota // output is written immediately
	writeDeferred                   // output is queued until the end of the loop's iteration
	writeBlocked                    // output is queued until the socket has accepted the earlier output
	writeFailed                     // output is discarded, because a write has failed or the sending side is shut down
)

// pendingWrite is the output of one call into the session core for one peer.
type pendingWrite struct {
	to     *outbound
	pieces [][]byte
	// own holds the bytes that the session's state machine generated itself, as opposed to forwarded bytes.
	// It is swapped with the state machine's buffer to avoid a copy.
	own []byte
}

// collect takes the session core's output for peer p. If p is ready, the output is stored in w for an
// immediate write. Otherwise it is appended to p's queue, or discarded if a write to p has failed.
func (w *pendingWrite) collect(p *outbound, out *core.Output, input []byte) {
	if out.Empty() {
		return
	}
	pieces := out.Take(w.pieces[:0], input)
	switch p.state {
	case writeReady:
		// Mark the peer as blocked for now, so that later output is queued until this output has been sent.
		p.state = writeBlocked
		w.to, w.pieces, w.own = p, pieces, out.Swap(w.own)
	case writeDeferred, writeBlocked:
		for _, piece := range pieces {
			p.queue = append(p.queue, piece...)
		}
	case writeFailed:
	}
}

// outputs holds one reusable pendingWrite each for the client, the primary and the standby.
type outputs [3]pendingWrite

// flush writes any deferred output and then the session core's new output. It is for callers outside an event
// loop's iteration. s.mu must be held.
func (s *clientSession) flush() {
	var o outputs
	s.flushDeferred()
	s.emit(&o, nil)
}

// emit runs after a call into the session's state machine. It applies a pending shutdown or pause, carries
// out the state machine's requests, and writes its output. input is the buffer that was passed to that call.
// s.mu must be held.
func (s *clientSession) emit(o *outputs, input []byte) {
	if raw := s.upstream.shutdown.Load(); raw != nil {
		s.mu.core.Shutdown(*raw)
	} else if s.mu.rerouted {
		s.mu.core.Shutdown(errRouteChanged.Encode(pgwire.SeverityFatal))
	}
	s.applyPrimaryBlock(s.cluster.State())
	s.releasePromotedStandby()
	if d := &s.mu.departure; d.queued || d.shut != core.None {
		s.applyDeparture(input)
	}
	// Call the state machine's Settle method before collecting the output, because it may produce a query
	// that has to be sent before a connection is released.
	s.mu.core.Settle()
	o[0].collect(&s.mu.client, s.mu.core.ToClient(), input)
	for slot := core.Primary; slot <= core.Standby; slot++ {
		out := s.mu.core.ToServer(slot)
		if sv := s.mu.servers[slot]; sv != nil {
			o[slot].collect(&sv.outbound, out, input)
		} else {
			out.Take(nil, input) // discard output for a connection that was just lost
		}
	}
	// If a connection was attached just now, also collect the messages that were waiting for it.
	if slot := s.applyRequests(); slot != core.None {
		o[slot].collect(&s.mu.servers[slot].outbound, s.mu.core.ToServer(slot), nil)
	}
	s.noteState()
	s.env.setTime(0)
	for i := len(o) - 1; i >= 0; i-- { // write to the servers first, so that they can start working
		if o[i].to != nil {
			s.write(&o[i])
		}
	}
}

// write sends the collected output in w, or defers it to the end of the loop's iteration.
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

// flushDeferred immediately writes all output of the session that was deferred to the end of the iteration.
// Like emit, it writes to the servers first.
func (s *clientSession) flushDeferred() {
	for _, sv := range s.mu.servers {
		if sv != nil {
			s.flushDeferredTo(&sv.outbound)
		}
	}
	s.flushDeferredTo(&s.mu.client)
}

// flushDeferredTo immediately writes the deferred output for p, if there is any.
func (s *clientSession) flushDeferredTo(p *outbound) {
	switch {
	case p.state != writeDeferred:
	case len(p.queue) == 0: // sendDeferred has already written everything
		s.written(p)
	default:
		if s.send(p, [][]byte{p.queue}); p.state == writeBlocked {
			p.queue = bytes.Clone(p.queue) // the queue pointed into the loop's buffer, which will be reused
		}
	}
}

// send writes as much as the socket accepts, and queues the rest until the socket is writable again.
func (s *clientSession) send(p *outbound, pieces [][]byte) {
	n, err := p.sock.tryWrite(pieces)
	if err != nil {
		// If the peer is a server, nothing more is needed here: the next read fails too, and reports the lost
		// connection to the session.
		p.state, p.queue = writeFailed, nil
		if p == &s.mu.client {
			// A failed write means that the client is completely gone. One that had closed only its sending
			// side could still be written to.
			s.mu.core.ClientGone()
			s.markOver()
		}
		return
	}
	s.countSent(p, n)
	p.queue = unsentBytes(p.queue, pieces, n)
	if len(p.queue) > 0 || p.sock.hasPendingWrite() {
		if p.state = writeBlocked; p.sock.suspended {
			s.suspend(p.sock)
		}
		return
	}
	s.written(p)
}

// countSent adds n written bytes to the database statistics if p is the client. The startup response is not
// counted.
func (s *clientSession) countSent(p *outbound, n int) {
	if p == &s.mu.client {
		login := min(n, int(s.io.startupBytesLeft))
		s.io.startupBytesLeft -= int32(login)
		s.env.stats.Add(stats.Sent, uint64(n-login))
	}
}

// written records that all output for p has been written, and resumes any reading that was waiting for that.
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

// unsentBytes copies everything after the first n bytes of pieces into queue and returns the result. queue
// may itself be one of the pieces.
func unsentBytes(queue []byte, pieces [][]byte, n int) []byte {
	kept := queue[:0]
	for _, p := range pieces {
		skip := min(n, len(p))
		n -= skip
		kept = append(kept, p[skip:]...)
	}
	return kept
}

// resumeServers resumes reading from the servers after the client has accepted all its pending output.
func (s *clientSession) resumeServers() {
	for _, sv := range s.mu.servers {
		if sv != nil && sv.stalled {
			sv.stalled, sv.quietSince = false, monotonic.Now()
			sv.sock.conn.Resume()
		}
	}
	s.wakeAll()
}
