package watchdog

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// retryInterval is the time between two attempts to reach a leader.
const retryInterval = 50 * time.Millisecond

// callLeader runs a request on the leader. If this member is the leader, it calls the function that is passed
// as the last argument. Otherwise it sends the request q to the leader over the network.
func callLeader[A any](ctx context.Context, w *Watchdog, verb string, q any, here func(context.Context, *leadership) (A, error)) (A, error) {
	var answer A
	if l := w.leader.Load(); l != nil {
		return here(ctx, l)
	}
	to := w.leaderAddress()
	switch n := w.node.Load(); {
	case to == "":
		return answer, ErrNoLeader
	case strings.HasPrefix(string(to), n.id+"@"):
		// Raft names this member as the leader, but its leadership is not ready yet or has just ended.
		return answer, ErrNotLeader
	}
	err := w.caller.call(ctx, to, verb, q, &answer)
	return answer, err
}

// callLeaderWithRetry is like callLeader, but retries for up to Timers.LeaderSearch while there is no leader to
// handle the request.
func callLeaderWithRetry[A any](ctx context.Context, w *Watchdog, verb string, q any, here func(context.Context, *leadership) (A, error)) (A, error) {
	find := time.NewTimer(w.timers.LeaderSearch())
	defer find.Stop()
	for {
		changed := w.leaderChanged.Next()
		answer, err := callLeader(ctx, w, verb, q, here)
		if !errors.Is(err, ErrNoLeader) && !errors.Is(err, ErrNotLeader) {
			return answer, err
		}
		// ErrNoLeader and ErrNotLeader mean that the request was not carried out, so it is safe to retry. A
		// follower that called a former leader learns of the new one soon.
		retry := time.NewTimer(retryInterval)
		select {
		case <-ctx.Done():
		case <-find.C:
		case <-changed:
			retry.Stop()
			continue
		case <-retry.C:
			continue
		}
		retry.Stop()
		return answer, err
	}
}

// onNewLeader calls f as soon as the given server is no longer the leader, unless ctx has ended. The caller must call
// stop, which ends the watch and waits for f.
func (w *Watchdog) onNewLeader(ctx context.Context, leader raft.ServerAddress, f func()) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var watch sync.WaitGroup
	watch.Go(func() {
		for {
			changed := w.leaderChanged.Next()
			if w.leaderAddress() != leader {
				f()
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
	})
	return func() {
		cancel()
		watch.Wait()
	}
}
