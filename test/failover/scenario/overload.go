package scenario

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

const (
	// grace is the period after a promotion during which pgproxy waits longer before it replaces the new
	// primary (docs/dev/safety.md, S4).
	grace = time.Minute
	// overloadDuration is how long the overload scenario keeps the primary busy.
	overloadDuration = 45 * time.Second
	// busyPerCPU is the number of busy sessions per CPU on an overloaded server.
	busyPerCPU = 4
)

// graceOver waits until the primary has held its role for longer than the grace period.
func graceOver(ctx context.Context, r *Run) error {
	holders, err := r.Holders()
	if err != nil || len(holders) != 1 {
		return fmt.Errorf("%d holders (%w)", len(holders), err)
	}
	return await.Poll(ctx, "the primary is no new one", func(ctx context.Context) error {
		text, err := holders[0].PCP(ctx, "-o", "json", "nodes")
		if err != nil {
			return err
		}
		var nodes []struct {
			Role  string
			Since time.Time
		}
		if err := json.Unmarshal([]byte(text), &nodes); err != nil {
			return fmt.Errorf("read nodes: %w", err)
		}
		for _, n := range nodes {
			if age := time.Since(n.Since); n.Role == "primary" && age < grace {
				return fmt.Errorf("it has been one for %v", age)
			}
		}
		return nil
	}, await.Limit(waitTimeout))
}

// overload runs several times more busy sessions on the primary than its host has CPUs, while clients keep
// writing. It returns an error if this causes a failover.
func overload(ctx context.Context, r *Run) error {
	var busy sync.WaitGroup
	defer busy.Wait()
	ctx, cancel := context.WithTimeout(ctx, overloadDuration+waitTimeout)
	defer cancel()
	ended := make(chan error, busyPerCPU*runtime.NumCPU())
	for range cap(ended) {
		busy.Go(func() {
			_, err := r.Primary.Query(ctx, fmt.Sprintf("SET statement_timeout = '%ds'; DO 'BEGIN LOOP END LOOP; END'", int(overloadDuration.Seconds())))
			ended <- err
		})
	}
	for range cap(ended) {
		// 57014 is the expected statement timeout
		if err := <-ended; err == nil || !strings.Contains(err.Error(), "57014") {
			return fmt.Errorf("a busy session of %s has ended early: %w", r.Primary.Name, err)
		}
	}
	r.mark("the load has ended")
	return r.expectFailovers(ctx, 0)
}

// oneFailover waits until the cluster is healthy and checks that exactly one failover happened: the frozen
// primary was replaced, and its successor was not.
func oneFailover(ctx context.Context, r *Run) error {
	if err := r.settle(ctx); err != nil {
		return err
	}
	return r.expectFailovers(ctx, 1)
}

// expectFailovers returns an error unless exactly the given number of failovers began after r.At.
func (r *Run) expectFailovers(ctx context.Context, times int) error {
	return await.Poll(ctx, "the events are there", func(ctx context.Context) error {
		var last error
		for _, h := range r.Hosts {
			n, err := failovers(ctx, h, r.At)
			if err == nil && n != times {
				err = late.Wrong(fmt.Errorf("%d failovers, want %d", n, times))
			}
			if err == nil {
				return nil
			}
			last = errors.Join(last, err)
		}
		return last
	}, await.Limit(waitTimeout))
}

// failovers returns the number of failovers that began after since, according to the events of the member on
// h.
func failovers(ctx context.Context, h *rig.Host, since time.Time) (int, error) {
	text, err := h.PCP(ctx, "-o", "json", "events")
	if err != nil {
		return 0, err
	}
	var events []struct {
		At   time.Time
		Text string
	}
	if err := json.Unmarshal([]byte(text), &events); err != nil {
		return 0, fmt.Errorf("read events: %w", err)
	}
	n := 0
	for _, e := range events {
		if e.At.After(since) && strings.HasPrefix(e.Text, "failover begins") {
			n++
		}
	}
	return n, nil
}
