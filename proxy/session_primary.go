package proxy

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// drainingSwitchover returns the switchover for which nothing new may begin on the primary; nil:
// there is none.
func drainingSwitchover(state *cluster.State) *cluster.Operation {
	if o := state.Operation; o != nil && o.Phase == cluster.PhaseDrain {
		return o
	}
	return nil
}

// checkShutdown finds out why the primary has ended a connection by 57P01: the server stops, or
// it goes on and an administrator meant this one (pg_terminate_backend).
func (s *clientSession) checkShutdown(ctx context.Context, from session.ServerRun) {
	stillRunning := s.shared.stillRunning(ctx, from.Backend, from.Run)
	s.update(func() {
		s.mu.checkingShutdown = false
		s.mu.core.ShutdownChecked(stillRunning)
	})
}

// keepToLease is called with the session's lock held before the core takes something
// from the client, so that no statement is given to a server which is not the primary
// any more: it is queued instead. That the write itself looks again is for a process
// that is paused in between; then the outcome is called unknown.
func (s *clientSession) enforceLease() {
	if sv := s.mu.servers[session.Primary]; sv != nil && !sv.sock.leaseValid() {
		s.serverLost(session.Primary, sv)
	}
	s.applyPrimaryBlock()
}

// yield has the core let go of a primary on which nothing new is to begin. The lock is
// held.
func (s *clientSession) applyPrimaryBlock() {
	if s.client.readOnly {
		s.recheckReadOnlyServer()
		return
	}
	state := s.shared.cluster.State()
	blocked := state.PrimaryBlocked()
	if !blocked && !s.mu.draining {
		return
	}
	s.mu.draining = blocked
	s.mu.core.SetDraining(blocked)
	if s.mu.attaching == session.Primary && s.mu.core.Requests().Conn.Slot != session.Primary {
		s.mu.cancelAttach(errRerouted)
	}
	s.limitQueuedWait()
	if o := drainingSwitchover(state); o != nil {
		s.shared.switchoverDrain.note(o.ID, s, s.mu.core.OnPrimary())
	}
}

// limitQueuedWait keeps to hold.timeout for a batch that waits beside a connection to the
// primary which the session cannot give back. The lock is held.
func (s *clientSession) limitQueuedWait() {
	switch waits := s.mu.draining && s.mu.core.Queued() && !s.over(); {
	case !waits:
		s.stopPauseTimer()
	case s.mu.pauseTimer == nil:
		var timer *time.Timer
		timer = time.AfterFunc(s.shared.cfg.Load().Hold.Timeout, func() {
			s.locked(func() {
				if s.mu.pauseTimer != timer {
					return
				}
				s.mu.pauseTimer = nil
				s.mu.core.FailQueued(s.shared.pools.Refuse(s.shared.cfg.Load().Hold.Timeout).Encode(pgwire.SeverityError))
				s.noteProgress()
				s.flush()
			})
		})
		s.mu.pauseTimer = timer
	}
}

// stopPauseTimer ends the bound. The lock is held.
func (s *clientSession) stopPauseTimer() {
	if s.mu.pauseTimer != nil {
		s.mu.pauseTimer.Stop()
		s.mu.pauseTimer = nil
	}
}

// limitLinger has a goroutine end the time for which the core keeps its connection, when that has
// begun. The lock is held.
func (s *clientSession) limitLinger(lingers bool) {
	switch {
	case !lingers:
		s.mu.lingerUntil = time.Time{}
		return
	case s.mu.lingerUntil.IsZero():
		s.mu.lingerUntil = time.Now().Add(session.LingerTime)
	}
	if !s.mu.lingerTimerRunning && !s.over() {
		s.mu.lingerTimerRunning = true
		ctx := s.context()
		s.spawn(func() { s.endLinger(ctx) })
	}
}

// endLinger lets the connection go when its time is over.
func (s *clientSession) endLinger(ctx context.Context) {
	timer := time.NewTimer(session.LingerTime)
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
