package proxy

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgerrcode"
)

const (
	// Between two looks at all sessions is at least a sweepShare of the shortest bound,
	// but no less than minSweep and no more than maxSweep. A limit strikes late by that.
	minSweep   = 100 * time.Millisecond
	maxSweep   = time.Second
	sweepShare = 10
	// cancelGrace is how long a statement may go on after it was cancelled.
	cancelGrace = 5 * time.Second
	never       = int64(math.MaxInt64)
)

// clock publishes since when a session does what it does, in monotonic's time. It is
// written under the session's lock and read by the sweep without.
type activityClock struct {
	since       atomic.Int64  // its state began; while it is active: the statement that is being answered
	transaction atomic.Int64  // it has been in a transaction block; 0: it is in none
	writes      atomic.Uint64 // begun and ended writes to the client: odd while one is under way

	answered        bool // a batch was answered since note was called,
	committed       bool // a transaction was committed,
	answeredLocally bool // the client was answered without a server
}

// note is called when the state of the session may have changed.
func (c *activityClock) note(now int64, was, is sessionState, inTransaction bool) {
	if is != was || c.answered || c.answeredLocally && is != stateActive {
		c.since.Store(now)
	}
	switch began := c.transaction.Load(); {
	case !inTransaction && began != 0:
		c.transaction.Store(0)
	case inTransaction && (began == 0 || c.committed): // also for AND CHAIN
		c.transaction.Store(now)
	}
	c.answered, c.committed, c.answeredLocally = false, false, false
}

// sessionTimeouts is what the sweep knows of a session. Only the sweep uses it, but for ending.
type sessionTimeouts struct {
	limits *limits      // that entry is from
	entry  *LimitConfig // nil: nothing bounds the session
	ending atomic.Bool  // the session is being ended

	cancelled   int64 // activity.since of the statement that was cancelled; 0 none
	cancelledAt int64

	writes       uint64 // clock.writes when the client was last looked at
	acked        uint64 // what it had taken
	lastProgress int64  // when it was last seen to take something; 0: nothing waits for it
}

// activity is what a session does, and since when.
type activity struct {
	state              sessionState
	since, transaction int64 // of clock
}

func (s *clientSession) activity() activity {
	return activity{s.state.Load(), s.clock.since.Load(), s.clock.transaction.Load()}
}

// violation is what a session does beyond a limit.
type violation struct {
	limit    limitKey      // "": nothing
	timeout  time.Duration // its value
	cancel   bool          // cancel the statement; else end the session
	activity activity
}

// check compares what a session does with its limits. next is when there may be a
// violation if it goes on doing so.
func (t *sessionTimeouts) check(a activity, now int64) (v violation, next int64) {
	e := t.entry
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
	case stateQueued: // hold.timeout and pool.wait are for that
	}
	switch {
	case next > now:
		return violation{}, next
	case a.state != stateActive:
		return v, now
	// A transaction that may be about to commit is not cut off either: then nobody
	// would know whether it has.
	case t.cancelled != a.since:
		v.cancel = true
		return v, now
	case now-t.cancelledAt < int64(cancelGrace):
		return violation{}, now // look again soon
	}
	return v, now
}

// stalled tells whether the client has taken nothing of what waits for it for too
// long, and when to look again. taken counts the bytes that it has taken.
func (t *sessionTimeouts) stalled(writes, acked uint64, now int64) (late bool, next int64) {
	bound := int64(t.entry.Stalled)
	if t.lastProgress == 0 || writes != t.writes || acked != t.acked {
		t.writes, t.acked, t.lastProgress = writes, acked, now
	}
	return now-t.lastProgress >= bound, min(t.lastProgress+bound, now+bound/stallChecks)
}

// enforce keeps the sessions to their limits until ctx ends.
func (sh *sessions) enforceLimits(ctx context.Context) {
	var acts sync.WaitGroup
	defer acts.Wait()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-sh.limitsChanged:
		case <-timer.C:
		}
		l := sh.limits.Load()
		if l.shortest == 0 {
			timer.Stop()
			continue
		}
		timer.Reset(sh.sweep(l, func(s *clientSession, v violation) {
			acts.Go(func() { sh.handleViolation(ctx, s, v) })
		}))
	}
}

// sweep looks at all sessions, has act called for those that are beyond a limit, and
// returns when to do it again: who begins something meanwhile is not late before the
// shortest bound is over.
func (sh *sessions) sweep(l *limits, act func(*clientSession, violation)) time.Duration {
	now := monotonic()
	next := now + int64(l.shortest)
	type overdue struct {
		session   *clientSession
		violation violation
	}
	var late []overdue
	var writing []*clientSession
	sh.mu.Lock()
	for _, s := range sh.mu.byID {
		t := &s.timeouts
		if t.limits != l {
			t.limits, t.entry = l, l.of(s.client.User, s.client.Database)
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
	sh.mu.Unlock()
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
			continue // for another limit
		case o.violation.cancel:
			t.cancelled, t.cancelledAt = o.violation.activity.since, now
		default:
			t.ending.Store(true)
		}
		act(o.session, o.violation)
	}
	return max(time.Duration(next-now), min(max(minSweep, l.shortest/sweepShare), maxSweep))
}

// act cancels the statement of a session or ends it.
func (sh *sessions) handleViolation(ctx context.Context, s *clientSession, v violation) {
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
			if s.activity() != v.activity {
				return nil
			}
			return why
		})
	}
	if !did {
		s.timeouts.ending.Store(false) // it has gone on in the nick of time
		return
	}
	sh.metrics.limited(v.limit)
	sh.log.Info("a session is beyond its limit", "limit", string(v.limit), "bound", v.timeout, "cancel", v.cancel,
		"session", s.id, "client", s.client.Addr(), "user", s.client.User, "database", s.client.Database, "error", err)
}

// cancelOverdue cancels the statement that a session was seen to run, unless it is
// over. Nothing else begins in the session until the server has been told, so that it
// cannot strike another statement, except one that was sent already.
func (s *clientSession) cancelOverdue(ctx context.Context, seen activity) (did bool, err error) {
	s.mu.Lock()
	if s.activity() != seen || s.over() {
		s.mu.Unlock()
		return false, nil
	}
	s.mu.cancelling = true
	s.mu.Unlock()
	err = s.shared.cancels.cancelSession(ctx, s)
	s.mu.Lock()
	s.mu.cancelling = false
	s.noteProgress()
	s.mu.Unlock()
	return true, err
}

// clientError is what the client is told whose session ends. The SQLSTATEs are those of
// PostgreSQL's own timeouts.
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
		what += ", and the server does not cancel it: its outcome is unknown"
	}
	return &pgError{Code: code, Message: "pgproxy: terminating connection: " + what}
}
