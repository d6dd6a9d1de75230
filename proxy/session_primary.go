package proxy

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/core"
)

// drainingSwitchover returns the switchover that is currently draining the primary, or nil if there is none.
func drainingSwitchover(state *cluster.State) *cluster.Operation {
	if o := state.Operation; o != nil && o.Phase == cluster.PhaseDrain {
		return o
	}
	return nil
}

// checkShutdown finds out why the primary ended a connection with SQLSTATE 57P01, and informs the session
// core. Either the server is shutting down, or an administrator terminated only this connection with
// pg_terminate_backend.
func (s *clientSession) checkShutdown(ctx context.Context, from core.ServerRun) {
	stillRunning := s.cluster.StillRunning(ctx, from.Backend, from.Run)
	s.update(func() {
		s.mu.checkingShutdown = false
		s.mu.core.ShutdownChecked(stillRunning)
	})
}

// enforceLease suspends or drops the connection to the primary if the lease has expired, and applies a pause or
// switchover drain. It runs before client input is processed, so that a statement is queued instead of being
// sent to a former primary.
//
// The process could be suspended after this check, so the write checks the lease again. If that later check
// finds the term over, the statement's outcome is reported as unknown. s.mu must be held.
func (s *clientSession) enforceLease() {
	// Read the state first. The barrier ends both the drain and the lease, so a later state could release a
	// queued statement to a connection that has just passed the check.
	state := s.cluster.State()
	if sv := s.mu.servers[core.Primary]; sv != nil {
		s.checkTerm(sv)
	}
	s.applyPrimaryBlock(state)
}

// applyPrimaryBlock passes the start or end of a pause or switchover drain on to the session core. While the
// primary is blocked, the core starts no new work there and releases its connection if it can. s.mu must be
// held.
func (s *clientSession) applyPrimaryBlock(state *cluster.State) {
	if s.client.readOnly {
		s.recheckReadOnlyServer(state)
		return
	}
	blocked := state.PrimaryBlocked()
	if !blocked && !s.mu.draining && !s.mu.suspension.active {
		return
	}
	s.blockPrimary(blocked)
	if s.mu.attaching == core.Primary && s.mu.core.Requests().Conn.Slot != core.Primary {
		s.mu.cancelAttach(errRerouted)
	}
	s.limitQueuedWait()
	if o := drainingSwitchover(state); o != nil {
		s.upstream.switchoverDrain.note(o.ID, s, s.prepareSwitchover(state))
	}
}

// heldState tells since when a session has had advisory locks or WITH HOLD cursors.
type heldState struct {
	since  int64       // monotonic time
	period uint16      // core.Core.HeldPeriod at that time
	timer  *time.Timer // tells a switchover when they are no longer recent; nil until needed
}

// noteHeld updates s.mu.held. s.mu must be held.
func (s *clientSession) noteHeld() {
	if period := s.mu.core.HeldPeriod(); period != s.mu.held.period {
		s.mu.held.period, s.mu.held.since = period, s.env.time()
	}
}

// prepareSwitchover reports whether the drain of a switchover should wait for the session. Locks and cursors count
// until they have been held for hold.drain, and not at all during a pause. s.mu must be held.
func (s *clientSession) prepareSwitchover(state *cluster.State) (wait bool) {
	s.noteHeld()
	held := &s.mu.held
	left := s.upstream.cfg.Load().Hold.Drain - time.Duration(s.env.time()-held.since)
	recent := held.period != 0 && left > 0 && state.Paused == nil
	if recent && held.timer == nil {
		held.timer = time.AfterFunc(left, s.recheck)
	} else if recent {
		held.timer.Reset(left)
	}
	return s.mu.core.PrepareSwitchover(recent)
}

// releasePromotedStandby releases the standby connection of a bounded session if that server has become the
// primary. The connection counts toward the pool's size there, and would leave no room for writes. s.mu must be
// held.
func (s *clientSession) releasePromotedStandby() {
	if sv := s.mu.servers[core.Standby]; sv != nil && s.client.inBoundedSession() && sv.serverConn.Backend == s.cluster.State().Primary {
		s.mu.core.ReleaseStandby()
	}
}

// queuedForPrimary reports whether the core holds a statement back because the primary cannot take it. s.mu must be held.
func (s *clientSession) queuedForPrimary() bool {
	return (s.mu.draining || s.mu.sampleWait.since != 0) && s.mu.core.Queued()
}

// limitQueuedWait starts or stops the timer that fails statements after they have waited hold.timeout for a
// paused, draining or absent primary. It covers statements that wait inside the session, for example because the
// session is pinned to its connection. Those that wait in the pool are timed by the pool. s.mu must be held.
func (s *clientSession) limitQueuedWait() {
	switch waits := s.queuedForPrimary() && !s.over(); {
	case !waits:
		s.stopPauseTimer()
	case s.mu.core.AnswerHousekeeping():
		s.stopPauseTimer()
		s.noteProgress()
	case s.mu.pauseTimer == nil:
		var timer *time.Timer
		limit := s.upstream.cfg.Load().Hold.Timeout
		if u := s.cluster.State().Upgrading(); u != nil {
			limit += u.MaxPause
		}
		timer = time.AfterFunc(limit, func() {
			s.locked(func() {
				if s.mu.pauseTimer != timer {
					return
				}
				s.mu.pauseTimer = nil
				s.mu.core.FailQueued(s.cluster.Pools.Refuse(limit).Encode(pgwire.SeverityError))
				s.noteProgress()
				s.flush()
			})
		})
		s.mu.pauseTimer = timer
	}
}

// stopPauseTimer stops the timer that limitQueuedWait started. s.mu must be held.
func (s *clientSession) stopPauseTimer() {
	if s.mu.pauseTimer != nil {
		s.mu.pauseTimer.Stop()
		s.mu.pauseTimer = nil
	}
}

// limitLinger starts a timer when the session core begins to linger, that is, to keep its idle connection to
// the primary for core.LingerTime. s.mu must be held.
func (s *clientSession) limitLinger(lingers bool) {
	switch {
	case !lingers:
		s.mu.lingerUntil = time.Time{}
		return
	case s.mu.lingerUntil.IsZero():
		s.mu.lingerUntil = time.Now().Add(core.LingerTime)
	}
	if !s.mu.lingerTimerRunning && !s.over() {
		s.mu.lingerTimerRunning = true
		ctx := s.context()
		s.spawn(func() { s.endLinger(ctx) })
	}
}

// endLinger waits until the session has kept its idle connection to the primary long enough
// (s.mu.lingerUntil), and then makes the session release it.
func (s *clientSession) endLinger(ctx context.Context) {
	timer := time.NewTimer(core.LingerTime)
	defer timer.Stop()
	for ended := false; !ended; {
		select {
		case <-timer.C:
		case <-ctx.Done():
		}
		s.locked(func() {
			left := time.Until(s.mu.lingerUntil)
			if ended = left <= 0 || ctx.Err() != nil; !ended {
				timer.Reset(left)
				return
			}
			s.mu.core.StopLingering()
			s.mu.lingerTimerRunning = false
			s.flush()
		})
	}
}

// limitPresuming makes sure that the session core verifies its presumed pins within core.PresumeTime. s.mu must be held.
func (s *clientSession) limitPresuming() {
	if s.mu.presumeTimerRunning {
		return
	}
	s.mu.presumeTimerRunning = true
	time.AfterFunc(core.PresumeTime, func() {
		s.callCore(func(machine *core.Core) {
			s.mu.presumeTimerRunning = false
			machine.StopPresuming()
		})
	})
}
