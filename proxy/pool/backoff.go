package pool

import "time"

// RetryPrimary is the interval between login attempts on a primary that is not accepting logins. Only tests
// use another value for Settings.Retry.
const RetryPrimary = 250 * time.Millisecond

// backoff paces the logins on a primary that does not accept them because it is unreachable, starting or
// stopping. While the backoff is active, only one login is started per retry interval.
type backoff struct {
	active bool
	ended  time.Time // when the last backoff ended
	next   time.Time // earliest time for the next login attempt
}

// allowAttempt reports whether a login may be attempted now. If so, the next attempt is not allowed until the
// interval every has passed.
func (b *backoff) allowAttempt(every time.Duration) bool {
	now := time.Now()
	if now.Before(b.next) {
		return false
	}
	b.next = now.Add(every)
	return true
}

// backOff starts or extends the backoff after a failed login on the primary.
func (bp *backendPool) backOff() {
	now := time.Now()
	if !bp.backoff.active {
		bp.backoff.active = true
		bp.eachWaiter(func(w *Waiter) { w.noteNoPrimary(now) })
	}
	bp.backoff.next = now.Add(bp.parent.mu.cfg.Retry)
	bp.parent.wake.Set()
}

// endBackoff ends the backoff after a successful login.
func (bp *backendPool) endBackoff() {
	if bp.backoff.active {
		bp.backoff = backoff{ended: time.Now()}
	}
}

// retryNow allows an immediate login attempt on every backend that is in backoff. It is called when the
// cluster state or the lease changes.
func (p *Pool) retryNow() (out []*BackendConn) {
	for _, bp := range p.mu.byName {
		if bp.backoff.active {
			bp.backoff.next = time.Time{}
			out = append(out, bp.dispatch()...)
		}
	}
	return out
}

// retryDue starts the login attempts that are due, after a backoff or after a server has refused a login.
func (p *Pool) retryDue() (out []*BackendConn) {
	now := time.Now()
	for _, bp := range p.mu.byName {
		try := bp.nextTry()
		if bp.backoff.active && !now.Before(bp.backoff.next) || !try.IsZero() && !now.Before(try) {
			out = append(out, bp.dispatch()...)
		}
	}
	return out
}
