package proxy

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

const (
	// fullStandbyWait is how long a read waits in the queue of a standby before it may move to a server with room, and
	// the interval of the search for such reads. Shorter waits are normal in a busy pool, and must not override the weights.
	fullStandbyWait = 100 * time.Millisecond
	// While reads have waited that long, offersAtOnce of them look for room after each offerInterval. This bounds the CPU
	// time that a crowd can cause, and refills a server soon after it has answered the reads that moved before.
	offerInterval = 5 * time.Millisecond
	offersAtOnce  = 128
)

// relieveStandbys moves reads from the queues of full standbys to servers with room, until ctx is canceled. One
// goroutine does this for all sessions, because a timer for each waiting read doubles the CPU time of a crowd.
func (u *Upstream) relieveStandbys(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-u.cluster.Pools.StandbyQueued():
			u.relieveWhileQueued(ctx)
		}
	}
}

// relieveWhileQueued returns when the pool has no queue left, or ctx is canceled.
func (u *Upstream) relieveWhileQueued(ctx context.Context) {
	search := time.NewTicker(fullStandbyWait)
	defer search.Stop()
	var waiting []*clientSession
	for {
		var offer <-chan time.Time
		if len(waiting) > 0 {
			offer = time.After(offerInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-search.C:
			if u.cluster.Pools.Queued() == 0 {
				return
			}
			waiting = u.longWaiters()
		case <-offer:
			waiting = u.offerRoom(waiting)
		}
	}
}

// offerRoom lets the first of the sessions look for a server with room. It returns those that may still be waiting, in the
// order of their next turns.
func (u *Upstream) offerRoom(waiting []*clientSession) []*clientSession {
	vacancies, now := u.cluster.Pools.Vacancies(), monotonic.Now()
	for range min(offersAtOnce, len(waiting)) {
		if vacancies.Empty() {
			break
		}
		s := waiting[0]
		waiting = waiting[1:]
		s.locked(func() {
			if s.hasWaitedLong(now) && !s.leaveFullStandby(vacancies) {
				waiting = append(waiting, s)
			}
		})
	}
	return waiting
}

// longWaiters returns the sessions that have waited fullStandbyWait for a server connection, in no particular order.
func (u *Upstream) longWaiters() (waiting []*clientSession) {
	now := monotonic.Now()
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, s := range u.mu.byID {
		if s.hasWaitedLong(now) {
			waiting = append(waiting, s)
		}
	}
	return waiting
}
