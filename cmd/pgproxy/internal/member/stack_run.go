package member

import (
	"context"
	"errors"

	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// This file runs the stack of an entry of clusters. The member itself runs the stack of main.

// run runs the stack. When ctx is canceled, it ends the sessions, stops the other components and returns. If a
// component fails, it does the same and returns the error.
func (s *stack) run(ctx context.Context) error {
	background, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	parts, background := errgroup.WithContext(background)
	s.start(starter(background, parts))
	clients, cancel := context.WithCancel(ctx)
	defer cancel()
	parts.Go(func() error {
		defer cancel()
		defer close(s.stopping)
		select {
		case <-s.watchdog.Ready():
			s.failure.Store(nil)
		case <-background.Done():
		}
		<-background.Done()
		if err := context.Cause(background); !errors.Is(err, context.Canceled) {
			s.fail(err) // show the error already while the sessions end
		}
		return nil
	})
	parts.Go(func() error {
		defer stop()
		if err := s.upstream.Run(clients); err != nil || clients.Err() != nil {
			return err
		}
		return errors.New("the proxy has stopped serving the cluster")
	})
	return parts.Wait()
}

// fail records the error that has stopped the stack, for status and /readyz.
func (s *stack) fail(err error) {
	text := err.Error()
	s.failure.Store(&text)
}

// awaitStart waits until routes reach the cluster and its state has the servers that the file lists. That
// depends only on the local disk, so servers that are down cause no delay. It returns early if the stack fails
// or ctx ends.
func (s *stack) awaitStart(ctx context.Context) {
	for _, step := range []<-chan struct{}{s.upstream.Reachable(), s.watchdog.Ready()} {
		if !s.await(ctx, step) {
			return
		}
	}
	s.awaitState(ctx, func(state *cluster.State) bool { return len(state.Backends) > 0 || len(s.cfg.Backends) == 0 })
}

// awaitState waits until the cluster state satisfies done, the stack fails, or ctx ends.
func (s *stack) awaitState(ctx context.Context, done func(*cluster.State) bool) {
	for {
		changed := s.watchdog.Changed()
		if done(s.watchdog.State()) || !s.await(ctx, changed) {
			return
		}
	}
}

// await waits until event is closed. It returns false if the stack fails or ctx ends first.
func (s *stack) await(ctx context.Context, event <-chan struct{}) bool {
	select {
	case <-event:
		return true
	case <-s.stopping:
	case <-ctx.Done():
	}
	return false
}

// noHost is the host of a cluster other than main, which has no agent and no virtual IPs.
type noHost struct{}

func (noHost) completeReport(*cluster.Report)  {}
func (noHost) inspect(context.Context)         {}
func (noHost) suspectsWrites(string) bool      { return false }
func (noHost) blockers(context.Context) string { return "" }
