package proxy

import (
	"bytes"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/signalsql"
	"github.com/pgproxy/pgproxy/proxy/core"
)

// errTerminated has PostgreSQL's wording, because the server's own error may reach the client first.
var errTerminated = &pgError{Code: pgerrcode.AdminShutdown, Message: "terminating connection due to administrator command"}

// FindSignalTarget looks for the session that a call of pg_cancel_backend or pg_terminate_backend names. See
// proxy/core/signal.go.
func (e *sessionEnv) FindSignalTarget(call signalsql.Call, found func(target *signalsql.Target, deliver func())) {
	s := e.session
	switch named := s.sessionsWithID(call.ID); len(named) {
	case 0:
		found(nil, nil)
	case 1:
		conn := s.mu.servers[core.Primary].serverConn
		from := core.ServerRun{Backend: conn.Backend, Run: conn.Started}
		s.spawn(func() { // two sessions may signal each other, so neither may hold both locks
			target := named[0].asSignalTarget(call, from, named[0] == s)
			var deliver func()
			if named[0] != s {
				deliver = func() { s.holdOutputDuring(func() { named[0].receiveSignal(call) }) }
			}
			s.update(func() { found(target, deliver) })
		})
	default:
		found(&signalsql.Target{Ambiguous: true}, nil)
	}
}

// sessionsWithID returns the sessions of the same cluster that s may mean by a process ID. Read-only sessions reach
// only each other, because a standby cannot signal the primary's processes.
func (s *clientSession) sessionsWithID(id uint32) (named []*clientSession) {
	for _, target := range s.upstream.server.cancels.Targets(id, s.cluster.Cancels) {
		if other, ok := target.(*clientSession); ok && (other.client.readOnly || !s.client.readOnly) {
			named = append(named, other)
		}
	}
	return named
}

// asSignalTarget describes s for a call that runs on the server from. It returns nil if the unchanged call has the right
// effect. self is true if s is the caller.
func (s *clientSession) asSignalTarget(call signalsql.Call, from core.ServerRun, self bool) *signalsql.Target {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.client.sock == nil { // the session is registered, but its client has not received the ID yet
		return nil
	}
	sv := s.mu.servers[core.Primary]
	local := sv != nil && from == core.ServerRun{Backend: sv.serverConn.Backend, Run: sv.serverConn.Started}
	ownsID := local && sv.serverConn.PID == call.ID
	target := &signalsql.Target{Role: s.client.Account.Role, Foreign: !ownsID && call.ID != s.syntheticPID()}
	switch {
	case local && (self || call.Function == signalsql.Terminate):
		target.Process = sv.serverConn.PID
	case ownsID && s.mu.core.Busy() != core.Standby && !s.mu.core.AwaitsServer():
		target = nil
	default:
		return target
	}
	// The server may signal the process at any later time, so no other client may get this connection.
	if sv.serverConn.BeginCancel() {
		sv.serverConn.EndCancel(true)
	}
	return target
}

// receiveSignal cancels the statement of s or ends s. It blocks until the server has the cancel request.
func (s *clientSession) receiveSignal(call signalsql.Call) {
	if call.Function == signalsql.Terminate {
		s.kill(errTerminated)
	} else if err := s.cluster.Cancels.CancelStatement(s.parentCtx, s); err != nil {
		s.upstream.log.Warn("cannot cancel a statement for pg_cancel_backend", "session", s.id, "error", err)
	}
}

// holdOutputDuring runs deliver in the background, and queues the client's output until it returns. A client that saw its
// result earlier could start the target's next statement, which the signal would then hit. s.mu must be held.
func (s *clientSession) holdOutputDuring(deliver func()) {
	p := &s.mu.client
	if p.state < writeBlocked {
		p.state, p.queue = writeBlocked, bytes.Clone(p.queue) // deferred output points into the loop's buffer
	}
	s.io.signals++
	s.spawn(func() {
		deliver()
		s.locked(func() {
			if s.io.signals--; s.io.signals == 0 && p.state == writeBlocked && !s.over() {
				s.send(p, [][]byte{p.queue})
			}
		})
	})
}
