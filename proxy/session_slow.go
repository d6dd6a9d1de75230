package proxy

import (
	"errors"
	"log/slog"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
)

// statementPhase is what a session's current statement spends its time on.
type statementPhase uint8

const (
	phaseNone    statementPhase = iota
	phaseServer                 // a server runs the statement
	phasePool                   // it waits for a free or new server connection
	phasePrimary                // it waits for the end of a failover or switchover
	phasePause                  // it waits for pgproxy resume
	phaseStandby                // it waits for a standby to replay WAL
	phaseCount
)

var waitNames = [phaseCount]string{phasePool: "pool", phasePrimary: "primary", phasePause: "pause", phaseStandby: "standby"}

// statementTimer measures a session's current statement for log.slow. The session's lock guards it.
type statementTimer struct {
	phase   statementPhase
	since   int64 // monotonic time at which phase was last accounted for
	spent   [phaseCount]time.Duration
	summary string
	backend string
	pid     uint32
}

// timer returns the session's statementTimer and the value of log.slow, or nil if that is off. s.mu must be
// held.
func (s *clientSession) timer() (*statementTimer, time.Duration) {
	slow := s.upstream.server.cfg.Load().LogSlow
	if slow == 0 {
		s.mu.timer = nil
	} else if s.mu.timer == nil {
		s.mu.timer = new(statementTimer)
	}
	return s.mu.timer, slow
}

// noteRouted remembers the statement that has just been routed. A statement that is pipelined behind a running
// one gets no summary. s.mu must be held.
func (s *clientSession) noteRouted() {
	if t, _ := s.timer(); t != nil && t.phase != phaseServer && t.summary == "" {
		t.summary = s.mu.core.QueuedSummary()
	}
}

// timeStatement accounts for the time since its last call, and logs a slow statement that has ended. The
// argument answered is true if a server has just completed a statement. s.mu must be held.
func (s *clientSession) timeStatement(answered bool) {
	t, slow := s.timer()
	if t == nil {
		return
	}
	now, next := s.env.time(), s.statementPhase()
	if t.phase != phaseNone {
		t.spent[t.phase] += time.Duration(max(now-t.since, 0))
	}
	if answered || next == phaseNone {
		s.logIfSlow(t, slow)
		*t = statementTimer{}
	}
	t.phase, t.since = next, now
	if sv := s.mu.servers[s.mu.core.Busy()]; sv != nil {
		t.backend, t.pid = sv.serverConn.Backend, sv.serverConn.PID
	}
}

func (s *clientSession) statementPhase() statementPhase {
	machine := s.mu.core
	switch {
	case s.over():
		return phaseNone
	case machine.Busy() != core.None:
		return phaseServer
	}
	want := machine.Requests()
	switch {
	case want.Sample, want.Shown.Number > 0:
		return phaseStandby
	case want.Conn.Slot == core.Standby, want.Conn.Slot == core.Primary && s.client.readOnly:
		return phasePool
	case want.Conn.Slot == core.None && !machine.Queued() && machine.Unsent():
		return phaseServer
	case want.Conn.Slot == core.None && !machine.Queued():
		return phaseNone
	case s.cluster.State().PrimaryBlock() == cluster.BlockStatements:
		return phasePause
	}
	if s.cluster.Availability() != upstream.PrimaryOpen || want.Conn.Slot == core.None {
		return phasePrimary
	}
	return phasePool
}

func (s *clientSession) logIfSlow(t *statementTimer, slow time.Duration) {
	var waited time.Duration
	longest := phaseNone
	for p := phasePool; p < phaseCount; p++ {
		if waited += t.spent[p]; t.spent[p] > t.spent[longest] {
			longest = p
		}
	}
	total := waited + t.spent[phaseServer]
	if total < slow {
		return
	}
	about := append(s.describe(), slog.String("backend", t.backend), slog.Uint64("server_pid", uint64(t.pid)),
		millisAttr("duration_ms", total), millisAttr("waited_ms", waited), slog.String("waited_for", waitNames[longest]),
		slog.String("statement", t.summary))
	s.upstream.server.logins.addAt(slog.LevelWarn, time.Now(), "slow statement", about)
}

// logPoolTimeout logs err if it says that the session has waited in vain for a server connection.
func (s *clientSession) logPoolTimeout(err error, waited time.Duration) {
	own, isOwn := errors.AsType[*pgError](err)
	server, isServer := errors.AsType[*ServerError](err)
	if isOwn && own.Code == pgerrcode.TooManyConnections || isServer && server.Code == pgerrcode.TooManyConnections {
		about := append(s.describe(), millisAttr("waited_ms", waited), slog.String("error", err.Error()))
		s.upstream.server.logins.addAt(slog.LevelWarn, time.Now(), "client got no server connection", about)
	}
}

// describe returns the attributes that identify the session in the pgproxy log.
func (s *clientSession) describe() []slog.Attr {
	return append(s.client.identify(), slog.String("application", s.client.application), slog.Uint64("session", s.id))
}

func millisAttr(key string, d time.Duration) slog.Attr { return slog.Int64(key, d.Milliseconds()) }
