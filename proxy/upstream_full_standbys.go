package proxy

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

const (
	// fullStandbyWait is how long a read waits in the queue of a standby before it may move to a server with room, and
	// the interval of the checks. Shorter waits are normal in a busy pool, and must not override the weights.
	fullStandbyWait = 100 * time.Millisecond
	// A moved read reaches its new server only after a turn of its event loop. After movesAtOnce moves, a check therefore
	// pauses for movePause and looks for room again. Otherwise one idle connection would attract the whole queue.
	movesAtOnce = 8
	movePause   = time.Millisecond
)

// relieveStandbys moves reads from the queues of full standbys to servers with room, until ctx is canceled. One
// goroutine checks for all sessions, because a timer for each waiting read doubles the CPU time of a crowd.
func (u *Upstream) relieveStandbys(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-u.cluster.Pools.StandbyQueued():
		}
		for queued := true; queued; queued = u.cluster.Pools.Queued() > 0 {
			select {
			case <-ctx.Done():
				return
			case <-time.After(fullStandbyWait):
			}
			u.moveWaitingReads()
		}
	}
}

// moveWaitingReads offers the servers with room to each session that has waited for fullStandbyWait. It looks at no
// session while all servers are full.
func (u *Upstream) moveWaitingReads() {
	vacancies := u.cluster.Pools.Vacancies()
	if len(vacancies) == 0 {
		return
	}
	moved, cutoff := 0, monotonic.Now()-int64(fullStandbyWait)
	for _, s := range u.waitingSince(cutoff) {
		s.locked(func() {
			if s.waitsSince(cutoff) && s.leaveFullStandby(vacancies) {
				moved++
			}
		})
		if moved == movesAtOnce {
			time.Sleep(movePause)
			if moved, vacancies = 0, u.cluster.Pools.Vacancies(); len(vacancies) == 0 {
				return
			}
		}
	}
}

// waitingSince returns the sessions for which waitsSince is true, in no particular order.
func (u *Upstream) waitingSince(cutoff int64) (waiting []*clientSession) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, s := range u.mu.byID {
		if s.waitsSince(cutoff) {
			waiting = append(waiting, s)
		}
	}
	return waiting
}
