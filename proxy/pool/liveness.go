package pool

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
)

// When a server is killed, crashes or stops, its processes exit one after another, within milliseconds on an
// idle machine. A session that has just lost one connection must not be given another that is about to fail.
//
// Therefore, when the server closes a connection, all idle connections become suspect. They are handed out
// only after a liveness check of the server, and are closed if the check fails. Testing the connections
// themselves would prove nothing: measurements show that a server process can respond once more before it
// notices that the postmaster has died. An isolated termination, as by pg_terminate_backend, also causes a
// check, but at most one per minLivenessInterval.
const (
	// minLivenessInterval is the minimum time between two liveness checks of a backend.
	minLivenessInterval = time.Second
	// suspectGracePeriod extends a liveness check to connections that are released shortly after the loss of
	// a connection. Those released within this time must also wait for the check before they are reused.
	suspectGracePeriod = 10 * time.Millisecond
)

// livenessCheck is a running or finished check of whether a server is still alive.
type livenessCheck struct {
	done  chan struct{}
	alive bool // result of the check; written before done is closed
}

// healthy waits for the check to finish and reports whether the server is alive. It returns false if either
// context ends first. If c is nil, no check is needed and it returns true.
func (c *livenessCheck) healthy(ctx, genCtx context.Context) bool {
	if c == nil {
		return true
	}
	select {
	case <-c.done:
		return c.alive
	case <-ctx.Done():
	case <-genCtx.Done():
	}
	return false
}

// MarkBroken records that the server has closed the connection. Call it before reporting the failure to the
// client. It does not block.
func (lc *LeasedConn) MarkBroken() { lc.MarkBrokenAndDelay(0) }

// MarkBrokenAndDelay is like MarkBroken, but the liveness check leaves the server alone for the given time.
func (lc *LeasedConn) MarkBrokenAndDelay(delay time.Duration) {
	p := lc.pool.parent
	p.mu.Lock()
	defer p.mu.Unlock()
	lc.pool.suspectIdle(lc.BackendConn, delay)
}

// suspectIdle starts a check that the server is still alive, after the server has closed c. Idle connections
// are not reused until the check succeeds. It does nothing if a check was started recently.
func (bp *backendPool) suspectIdle(c *BackendConn, delay time.Duration) {
	now := time.Now()
	if c.gen != bp.gen || bp.parent.mu.shutdown || now.Sub(bp.suspectSince) < minLivenessInterval {
		return
	}
	check, genCtx := &livenessCheck{done: make(chan struct{})}, bp.genCtx
	bp.suspectSince, bp.check = now, check
	// Start the goroutine while holding the lock, so that shutdown is sure to wait for it.
	bp.parent.background.Go(func() {
		sleep.For(genCtx, delay)
		check.alive = bp.parent.deps.GoesOn(genCtx, c.Backend, c.Started)
		close(check.done)
		bp.parent.locked(func() []*BackendConn { return bp.finishCheck(check) })
	})
}

// finishCheck applies the result of a liveness check. If the server is alive, the idle connections that were
// waiting for the check become available again. Otherwise they are returned for closing.
func (bp *backendPool) finishCheck(check *livenessCheck) (out []*BackendConn) {
	if bp.check != check {
		return nil
	}
	if !check.alive {
		for c := range bp.conns {
			if c.status == connIdle && bp.pendingCheck(c) != nil {
				bp.evict(c, &out)
			}
		}
	}
	bp.check = nil
	return append(out, bp.dispatch()...)
}

// pendingCheck returns the liveness check that must succeed before the idle connection c is used, or nil if c
// can be used at once.
func (bp *backendPool) pendingCheck(c *BackendConn) *livenessCheck {
	if bp.check != nil && c.idleSince.Before(bp.suspectSince.Add(suspectGracePeriod)) {
		return bp.check
	}
	return nil
}
