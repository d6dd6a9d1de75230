package proxy

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

const (
	// A sweep checks all sessions for timeouts. The minimum time between two sweeps is the shortest
	// configured timeout divided by sweepShare, but at least minSweep and at most maxSweep. A timeout can
	// fire late by that much.
	minSweep   = 100 * time.Millisecond
	maxSweep   = time.Second
	sweepShare = 10
	// cancelGrace is how long a statement may keep running after it was canceled for a timeout. The session
	// is then ended.
	cancelGrace = 5 * time.Second
	// cancelAgain is the time between cancel requests within cancelGrace. PostgreSQL ignores a request that arrives while
	// the process is still reading the statement, or is between two messages of a pipeline.
	cancelAgain = time.Second
	never       = int64(math.MaxInt64)
)

// activityClock records, in monotonic time, when a session's current activity began. It is written while the
// session's lock is held. The timeout sweep reads its atomic fields without the lock.
type activityClock struct {
	since       atomic.Int64  // start of the current state; if active, start of the current statement
	transaction atomic.Int64  // start of the open transaction block; 0 if there is none
	writes      atomic.Uint64 // incremented when a write to the client starts or ends; odd during a write

	answered        bool // true if a server has completed a query or pipeline since the last call of note
	committed       bool // a transaction has committed since the last call of note
	answeredLocally bool // pgproxy itself has responded to the client since the last call of note
}

// note updates the timestamps after the session's state may have changed.
func (c *activityClock) note(now int64, was, is sessionState, inTransaction bool) {
	if is != was || c.answered || c.answeredLocally && is != stateActive {
		c.since.Store(now)
	}
	switch began := c.transaction.Load(); {
	case !inTransaction && began != 0:
		c.transaction.Store(0)
	case inTransaction && (began == 0 || c.committed): // COMMIT AND CHAIN also starts a new transaction
		c.transaction.Store(now)
	}
	c.answered, c.committed, c.answeredLocally = false, false, false
}

// sessionTimeouts is the state that the periodic timeout check (Upstream.sweep) keeps for a session. Only
// that check uses it, except for the flag sessionTimeouts.ending.
type sessionTimeouts struct {
	limits *limits      // the configuration from which entry was taken, to detect a reload
	entry  *LimitConfig // nil if no limits apply to the session
	ending atomic.Bool  // true while the session is being ended for a timeout

	repeats     uint8 // number of cancel requests after the first
	cancelled   int64 // start time of the statement that was last canceled; 0 if none
	cancelledAt int64 // time of its first cancel request

	writes       uint64 // the session's counter of writes to the client, at the last check
	acked        uint64 // bytes that the client had acknowledged at the last check
	lastProgress int64  // when the client was last seen reading; 0 if no output is pending
}

// activity is a snapshot of a session's state and of when that state began.
type activity struct {
	state              sessionState
	since, transaction int64 // monotonic start times of the state and of the open transaction, if any
}

func (s *clientSession) activity() activity {
	return activity{s.state.Load(), s.clock.since.Load(), s.clock.transaction.Load()}
}

// violation describes a timeout that a session has exceeded.
type violation struct {
	limit    limitKey      // empty if no timeout is exceeded
	timeout  time.Duration // configured value of the limit
	cancel   bool          // true to cancel the statement, false to end the session
	again    bool          // true if the statement was canceled before
	activity activity
}

// firstLimit returns the timeout of e that a will exceed first, and when. next is never if none applies.
func (a activity) firstLimit(e *LimitConfig) (v violation, next int64) {
	next = never
	bound := func(limit limitKey, began int64, bound time.Duration) {
		if end := began + int64(bound); began != 0 && bound > 0 && end < next {
			v, next = violation{limit: limit, timeout: bound, activity: a}, end
		}
	}
	bound(limitTransaction, a.transaction, e.Transaction)
	switch a.state {
	case stateActive:
		bound(limitQuery, a.since, e.Query)
	case stateInTransaction:
		bound(limitIdleInTransaction, a.since, e.IdleInTransaction)
	case stateIdle:
		bound(limitIdle, a.since, e.Idle)
	case stateQueued:
		// A session that waits for a server is limited by hold.timeout and pool.wait instead.
	}
	return v, next
}

// check returns the timeout that a session's activity a has exceeded, if any. next is the earliest time at
// which that activity needs to be checked again.
func (t *sessionTimeouts) check(a activity, now int64) (v violation, next int64) {
	v, next = a.firstLimit(t.entry)
	switch {
	case next > now:
		return violation{}, next
	case a.state != stateActive:
		return v, now
	// Cancel a running statement before ending its session. It may be about to commit, and ending the session
	// would leave the outcome unknown.
	case t.cancelled != a.since:
		v.cancel = true
		return v, now
	case now-t.cancelledAt >= int64(cancelGrace):
		return v, now
	case now-t.cancelledAt >= int64(t.repeats+1)*int64(cancelAgain):
		v.cancel, v.again = true, true
		return v, now
	}
	return violation{}, now // the cancel is still within its grace period; check again soon
}

// stalled reports whether the client has read none of its pending output for the `stalled` timeout, and
// returns the time of the next check. acked is the number of bytes that the client has acknowledged.
func (t *sessionTimeouts) stalled(writes, acked uint64, now int64) (late bool, next int64) {
	bound := int64(t.entry.Stalled)
	if t.lastProgress == 0 || writes != t.writes || acked != t.acked {
		t.writes, t.acked, t.lastProgress = writes, acked, now
	}
	return now-t.lastProgress >= bound, min(t.lastProgress+bound, now+bound/stallChecks)
}

// enforceLimits applies the timeouts in `limits` to all sessions until ctx is canceled.
func (u *Upstream) enforceLimits(ctx context.Context) {
	var acts sync.WaitGroup
	defer acts.Wait()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-u.limitsChanged:
		case <-timer.C:
		}
		l := u.limits.Load()
		if l.shortest == 0 {
			timer.Stop()
			continue
		}
		timer.Reset(u.sweep(l, func(s *clientSession, v violation) {
			acts.Go(func() { u.handleViolation(ctx, s, v) })
		}))
	}
}

// sweep checks all sessions and calls act for each one that has exceeded a timeout. It returns the delay
// until the next sweep. That delay is based on the earliest deadline, and on the shortest configured timeout
// for activity that starts in the meantime.
func (u *Upstream) sweep(l *limits, act func(*clientSession, violation)) time.Duration {
	now := monotonic.Now()
	next := now + int64(l.shortest)
	type overdue struct {
		session   *clientSession
		violation violation
	}
	var late []overdue
	var writing []*clientSession
	u.mu.Lock()
	for _, s := range u.mu.byID {
		t := &s.timeouts
		if t.limits != l {
			t.limits, t.entry = l, l.entryFor(s.client.User, s.client.Database)
		}
		if t.entry == nil || t.ending.Load() {
			continue
		}
		v, at := t.check(s.activity(), now)
		if v.limit != "" {
			late = append(late, overdue{s, v})
		}
		next = min(next, at)
		if t.entry.Stalled > 0 && s.clock.writes.Load()%2 == 1 {
			writing = append(writing, s)
		} else {
			t.lastProgress = 0
		}
	}
	u.mu.Unlock()
	for _, s := range writing {
		stalled, at := s.timeouts.stalled(s.clock.writes.Load(), bytesAcked(s.client.raw), now)
		if stalled {
			late = append(late, overdue{s, violation{limit: limitStalled, timeout: s.timeouts.entry.Stalled}})
		}
		next = min(next, at)
	}
	for _, o := range late {
		t := &o.session.timeouts
		switch {
		case t.ending.Load():
			continue // the session is already being ended for another limit
		case o.violation.again:
			t.repeats++
		case o.violation.cancel:
			t.cancelled, t.cancelledAt, t.repeats = o.violation.activity.since, now, 0
		default:
			t.ending.Store(true)
		}
		act(o.session, o.violation)
	}
	return max(time.Duration(next-now), min(max(minSweep, l.shortest/sweepShare), maxSweep))
}

// handleViolation cancels the statement of a session that has exceeded a timeout, or ends the session.
func (u *Upstream) handleViolation(ctx context.Context, s *clientSession, v violation) {
	var did bool
	var err error
	switch {
	case v.cancel:
		did, err = s.cancelOverdue(ctx, v.activity)
	case v.limit == limitStalled:
		did = true
		s.abort()
	default:
		why := v.clientError()
		did = s.end(func() *pgError {
			// A read that waits for a standby or for a connection to it has no state of its own.
			waits := s.mu.sampleWait.since != 0 || s.io.waitsSince.Load() != 0
			if s.activity() != v.activity || waits && v.limit != limitTransaction && v.limit != limitQuery {
				return nil
			}
			return why
		})
	}
	if v.again {
		return // The first request has been counted and logged.
	}
	if !did {
		// The session moved on before the timeout could be enforced, so later sweeps must check it again.
		s.timeouts.ending.Store(false)
		return
	}
	u.cluster.Metrics.LimitExceeded(string(v.limit))
	u.log.Info("session exceeded a limit", "limit", string(v.limit), "bound", v.timeout, "cancel", v.cancel,
		"session", s.id, "client", s.client.Addr(), "user", s.client.User, "database", s.client.Database, "error", err)
}

// cancelOverdue cancels the statement that the sweep saw running, unless it has finished. Client input is
// blocked until the server has received the cancel request. The request therefore cannot hit a later
// statement, unless that one was already pipelined.
func (s *clientSession) cancelOverdue(ctx context.Context, seen activity) (did bool, err error) {
	s.mu.Lock()
	if s.activity() != seen || s.over() {
		s.mu.Unlock()
		return false, nil
	}
	s.mu.cancelling = true
	s.mu.core.NoteOverdue()
	s.mu.Unlock()
	err = s.cluster.Cancels.Cancel(ctx, s)
	s.mu.Lock()
	s.mu.cancelling = false
	s.noteProgress()
	s.mu.Unlock()
	return true, err
}

// clientError returns the error for a client whose session is ended by this violation. The SQLSTATEs match
// those of PostgreSQL's own timeouts.
func (v *violation) clientError() *pgError {
	code, what := pgerrcode.IdleSessionTimeout, "idle for longer than "
	switch v.limit {
	case limitQuery:
		code, what = pgerrcode.QueryCanceled, "a statement ran for longer than "
	case limitTransaction:
		code, what = codeTransactionTimeout, "a transaction lasted longer than "
	case limitIdleInTransaction:
		code, what = pgerrcode.IdleInTransactionSessionTimeout, "idle in a transaction for longer than "
	case limitIdle, limitMaxClients, limitStalled:
	}
	what += v.timeout.String()
	if v.activity.state == stateActive {
		what += ", and the server did not cancel it: its outcome is unknown"
	}
	return &pgError{Code: code, Message: "pgproxy: terminating connection: " + what}
}
