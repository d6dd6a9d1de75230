package agent

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	// shortCheckpoint is the duration below which another checkpoint is not worth its full-page writes.
	shortCheckpoint = 500 * time.Millisecond
	// checkpointsValid is how long the result of a series stands for a new one.
	checkpointsValid = 2 * time.Second
)

// checkpointSeries runs the checkpoints that shorten a planned shutdown. A command and the operation that it begins share
// one series.
type checkpointSeries struct {
	latest atomic.Pointer[checkpointRun]
}

// checkpointRun is one series. Its other fields are valid once done is closed.
type checkpointRun struct {
	done  chan struct{}
	last  time.Duration
	ended time.Time
	err   error
}

func (r *checkpointRun) over() bool {
	select {
	case <-r.done:
		return true
	default:
		return false
	}
}

func (c *checkpointSeries) running() bool {
	r := c.latest.Load()
	return r != nil && !r.over()
}

// repeatCheckpoint calls checkpoint for as long as that shortens it, and returns the last duration. Each checkpoint writes the
// pages that clients have changed during the one before.
func repeatCheckpoint(checkpoint func() error) (last time.Duration, err error) {
	for before := time.Duration(0); ; before = last {
		began := time.Now()
		err = checkpoint()
		if last = time.Since(began); err != nil || last < shortCheckpoint || before > 0 && last > before*4/5 {
			return last, err
		}
	}
}

// currentCheckpoints returns the series that is running or has just ended, or else starts one.
func (l *loop) currentCheckpoints(ctx context.Context) *checkpointRun {
	a := l.a
	if r := a.checkpoints.latest.Load(); r != nil && (!r.over() || time.Since(r.ended) < checkpointsValid) {
		return r
	}
	r := &checkpointRun{done: make(chan struct{})}
	a.checkpoints.latest.Store(r)
	a.background.Go(func() {
		defer close(r.done)
		r.last, r.err = repeatCheckpoint(func() error {
			if a.disk.writeError() != "" { // A checkpoint on a full disk would crash the server.
				return errors.New("no checkpoint is run, because the server's disk takes no writes")
			}
			return a.checkpoint(ctx)
		})
		r.ended = time.Now()
	})
	return r
}

// Checkpoints runs checkpoints for as long as they get shorter. If ctx ends first, the result is not Done. The series then
// continues, and the next call waits for it.
func (a *Agent) Checkpoints(ctx context.Context) (c cluster.Checkpoints) {
	reply := make(chan *checkpointRun, 1)
	select {
	case a.checkpointRequests <- reply:
	case <-ctx.Done():
		return c
	}
	r := <-reply
	select {
	case <-r.done:
		if c = (cluster.Checkpoints{Done: true, Last: r.last}); r.err != nil {
			c.Failed = r.err.Error()
		}
	case <-ctx.Done():
	}
	return c
}
