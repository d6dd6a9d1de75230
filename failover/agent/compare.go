package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	// compareWait is how long an agent that has just found a leader waits for the standbys' WAL positions.
	compareWait = 2 * time.Second
	// compareRetry is the time between two attempts at a comparison.
	compareRetry = 50 * time.Millisecond
)

var errComparisonPending = errors.New("not all standbys have reported their WAL position")

// walComparer detects that the primary has lost WAL which a standby has. It compares their WAL before the agent
// starts the primary, and once for each postmaster, because another program may have started that.
type walComparer struct {
	a         *Agent
	inspected chan struct{} // wakes run after each inspection; capacity 1

	mu struct {
		sync.Mutex
		began    time.Time // when a leader first responded
		done     bool
		pid      int64  // postmaster that result applies to, or 0 for a stopped server
		timeline uint32 // the cluster's timeline at the comparison
		result   cluster.Comparison
	}
}

// applies reports whether the agent decides about starting the server on its own files.
func (c *walComparer) applies() bool { return c.a.deps.Managed && c.a.deps.Disk == nil }

// current returns the result for the present postmaster. A standby that was ahead remains so until the cluster has
// another primary or has given up that standby, because a running server may have overtaken it since.
func (c *walComparer) current() cluster.Comparison {
	if !c.applies() {
		return cluster.Comparison{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if ahead := c.mu.result.Ahead; ahead != "" {
		if s := c.a.deps.State(); s.LastPrimary() != c.a.deps.Backend || s.Timeline != c.mu.timeline || !s.Comparable(ahead) {
			c.mu.result.Ahead = ""
		}
	}
	r := c.mu.result
	r.Pending = !c.mu.done || c.mu.pid != c.a.postmasterPID.Load()
	return r
}

// run compares the WAL whenever there is no result for the present postmaster, until ctx ends.
func (c *walComparer) run(ctx context.Context) {
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.inspected:
		case <-retry:
		}
		if c.current().Pending && c.compare(ctx) != nil {
			retry = time.After(compareRetry)
		}
	}
}

// allowStart returns an error unless the server may be started as the primary.
func (c *walComparer) allowStart(ctx context.Context) error {
	if !c.applies() {
		return nil
	}
	if err := c.compare(ctx); err != nil {
		return &unconfirmedError{err}
	}
	if ahead := c.current().Ahead; ahead != "" {
		return fmt.Errorf("%s has WAL that this server has lost", ahead)
	}
	return nil
}

// compare makes one comparison and stores the result. It returns an error if it has to be repeated.
func (c *walComparer) compare(ctx context.Context) error {
	a := c.a
	pid := a.postmasterPID.Load()
	asking, cancel := context.WithTimeout(ctx, a.cfg.Timeout)
	defer cancel()
	reports, err := a.deps.Reports(asking)
	if err != nil {
		return err
	}
	s := a.deps.State()
	var result cluster.Comparison
	if s.LastPrimary() == a.deps.Backend {
		probes := a.deps.Observations()
		if own, err := a.ownWALExtent(ctx); err == nil {
			result = plan.Compare(s, own, reports, probes)
			// After a power failure, the member of a standby that is recorded as down may be about to report.
			result.Pending = result.Pending || result.Blind
		} else if ctx.Err() != nil {
			return ctx.Err()
		} else {
			a.log.Warn("could not compare the primary's WAL with that of the standbys", "err", err)
			result.Blind = true
		}
	}
	// This member's cluster state may be as old as the restored disk.
	stale := len(reports) == 0
	for _, r := range reports {
		stale = stale || r.Epoch > s.Epoch
	}
	c.mu.Lock()
	if c.mu.began.IsZero() {
		c.mu.began = time.Now()
	}
	if (result.Pending || stale) && time.Since(c.mu.began) < compareWait {
		c.mu.Unlock()
		return errComparisonPending
	}
	if c.mu.done, c.mu.pid = true, pid; c.mu.result.Ahead == "" {
		c.mu.result, c.mu.timeline = result, s.Timeline
	}
	c.mu.Unlock()
	a.deps.Nudge()
	return nil
}

// ownWALExtent returns the end of the local server's WAL.
func (a *Agent) ownWALExtent(ctx context.Context) (*cluster.WALExtent, error) {
	control, err := a.server.ReadControl(ctx)
	if err != nil {
		return nil, err
	}
	return readWALExtent(a.server.DataDir(), control.Checkpoint)
}
