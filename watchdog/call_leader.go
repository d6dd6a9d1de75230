package watchdog

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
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
	call := w.sendCommand
	if slices.Contains(repeatableCalls, verb) {
		call = w.caller.call
	}
	err := call(ctx, to, verb, q, &answer)
	return answer, err
}

// sendCommand is like caller.call, for a request to the leader that must not arrive twice. It returns an
// *unsentError if it got no connection. It stops connecting when the leader changes, because a lost host would
// not even refuse the connection.
func (w *Watchdog) sendCommand(ctx context.Context, leader raft.ServerAddress, verb string, in, out any) error {
	// net/http asks for a second connection only if it has written nothing to the first.
	var connecting atomic.Bool
	ctx, cancel := context.WithCancel(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { connecting.Store(true) },
		GotConn: func(httptrace.GotConnInfo) { connecting.Store(false) },
	}))
	defer cancel()
	defer w.onNewLeader(ctx, leader, func() {
		if connecting.Load() {
			cancel()
		}
	})()
	err := w.caller.call(ctx, leader, verb, in, out)
	if err != nil && connecting.Load() {
		return &unsentError{err}
	}
	return err
}

// unsentError means that the leader has received no part of a request. It counts as ErrNoLeader.
type unsentError struct{ cause error }

// Error implements error.
func (e *unsentError) Error() string {
	return fmt.Sprintf("the leader is unreachable (%v); repeat the command when pgproxy watchdog shows a new leader", e.cause)
}

// Unwrap returns ErrNoLeader. It hides the cause, because callers take a timeout for an unknown outcome.
func (e *unsentError) Unwrap() error { return ErrNoLeader }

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
