package proxy

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// A client has left when its FIN or RST has arrived. It may have repeated its statement elsewhere, so nothing may run
// much later than it would have on a direct connection. A FIN does not tell whether the client still reads, so responses
// are forwarded until a write fails.
//
//  1. If the input waits in a queue, the session ends, and all that it has not sent is discarded. When such a wait
//     ends, the session asks the kernel, because the event loop may not have seen the close yet.
//  2. Other input is processed as usual. It is discarded after departure.StepLimit without progress.
//  3. If a running statement sends nothing for departure.Grace, and no input is left, the session shuts down the sending
//     side of the server connection. The server then sees the close. The delay saves the connection of a short statement.
//
// A new kind of queue must appear in holdsInput, or call noteQueued or departure.NoteQueued.

// departureState is the state for these rules. The session's lock guards it.
type departureState struct {
	left   bool
	queued bool        // true from the start of a wait in a queue until the input is sent or answered
	shut   core.Slot   // connection whose sending side was shut down, or None
	timer  *time.Timer // calls checkDeparted; nil until the client has left
}

// holdsInput reports whether the session itself queues the client's input, because of a pause, a drain or a missing
// lease. s.mu must be held.
func (s *clientSession) holdsInput() bool {
	machine := s.mu.core
	if s.queuedForPrimary() {
		return true
	}
	keepsIdle := s.mu.draining && s.mu.attaching == core.None && machine.KeepsIdle()
	if keepsIdle && machine.Busy() == core.None && machine.AwaitsServer() {
		return true
	}
	return s.suspendsOutput() || s.io.inputBlocked && (s.addrDraining() || s.awaitsLease())
}

// noteQueued records that the client's input waits in a queue. s.mu must be held.
func (s *clientSession) noteQueued() { s.mu.departure.queued = true }

// noteSlowAttach treats the wait for a connection, which began at the monotonic time since, as a queue if the client
// has stayed for departure.Grace. A client that leaves after that has given up. s.mu must be held.
func (s *clientSession) noteSlowAttach(since, now int64) {
	if since != 0 && !s.mu.departure.left && now-since >= int64(departure.Grace) {
		s.noteQueued()
	}
}

// watchDeparture notices the close of a client whose socket the session does not read now. s.mu must be held.
func (s *clientSession) watchDeparture() {
	if s.over() || s.mu.core.Closed() {
		return
	}
	d, conn := &s.mu.departure, &s.client.sock.conn
	if s.holdsInput() {
		s.noteQueued()
	}
	if !d.left && (s.mu.stage == stageClientGone || conn.Ended()) {
		s.noteSlowAttach(s.io.waitsSince.Load(), monotonic.Now())
		d.left = true
		s.checkDepartedLater(0)
	}
	switch {
	case d.queued && d.left:
		s.flush()
	case d.queued:
		conn.GrowReceiveBuffer() // a FIN cannot arrive before all data that precedes it
	}
}

// applyDeparture ends the session under rule 1, or when the statement of rule 3 has ended. It must run before the core's
// output is collected. input is the buffer that was passed to the core. s.mu must be held.
func (s *clientSession) applyDeparture(input []byte) {
	d, machine := &s.mu.departure, s.mu.core
	if d.shut != core.None {
		if machine.Busy() != d.shut {
			s.endDeparted(input, machine.Paused())
		}
		return
	}
	if !d.left && (machine.Busy() != core.None || !machine.Paused()) {
		d.queued = s.holdsInput()
		_ = s.client.sock.conn.Control(func(fd uintptr) { d.left = departure.DescriptorHungUp(fd) }) // fails only after the session's end
	}
	if d.left {
		s.endDeparted(input, true)
	}
}

// endDeparted closes the core and drops its output for the servers. discards is true if the client loses input by that.
// s.mu must be held.
func (s *clientSession) endDeparted(input []byte, discards bool) {
	machine := s.mu.core
	machine.ToServer(core.Primary).Take(nil, input)
	machine.ToServer(core.Standby).Take(nil, input)
	var final []byte
	if discards && !machine.Closed() {
		final = departure.ErrClientLeft.Encode(pgwire.SeverityFatal)
	}
	machine.ClientGone()
	machine.End(final)
}

// checkDepartedLater calls checkDeparted after departure.Grace. stuck is how long the session has made no progress so
// far. s.mu must be held.
func (s *clientSession) checkDepartedLater(stuck time.Duration) {
	writes := s.clock.writes.Load()
	s.mu.departure.timer = time.AfterFunc(departure.Grace, func() {
		s.locked(func() {
			switch {
			case s.over(), s.mu.core.Closed():
			case s.clock.writes.Load() != writes, s.io.yielded, s.hasPendingOutput():
				s.checkDepartedLater(0)
			default:
				s.checkDeparted(stuck + departure.Grace)
			}
		})
	})
}

// checkDeparted applies rules 2 and 3 to a session that has made no progress for the time stuck. s.mu must be held.
func (s *clientSession) checkDeparted(stuck time.Duration) {
	paused := s.mu.core.Paused()
	overdue := paused && stuck >= departure.StepLimit
	switch sv := s.mu.servers[s.mu.core.Busy()]; {
	case sv != nil && (overdue || !paused && s.mu.stage == stageClientGone):
		s.mu.stage, s.mu.departure.shut, sv.state = stageClientGone, sv.slot, writeFailed
		_ = sv.sock.CloseWrite() // after an error, the next read fails too
	case overdue:
		s.endDeparted(nil, true)
		s.flush()
	default:
		s.checkDepartedLater(stuck)
	}
}

// hasPendingOutput reports whether the client or a server has yet to accept some output. s.mu must be held.
func (s *clientSession) hasPendingOutput() bool {
	for _, sv := range s.mu.servers {
		if sv != nil && sv.state != writeReady {
			return true
		}
	}
	return s.mu.client.state != writeReady
}
