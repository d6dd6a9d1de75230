package scenario

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

const (
	// throughputReturns is the time limit of rule 18.
	throughputReturns = 10 * time.Second
	// inTransit is the time allowed for a close to reach pgproxy, and for a statement that was sent just before to reach
	// its server.
	inTransit = time.Second
)

// crowdFaults lists the overloads that a crowd meets.
var crowdFaults = []fault{
	{site.CrowdLocked, func(t target) injection {
		return t.withCrowd("their table is locked", true, func(ctx context.Context, _ *crowd, lasts time.Duration) error {
			_, err := t.Primary.QueryApp(ctx, fmt.Sprintf("BEGIN; LOCK crowd IN SHARE MODE; SELECT pg_sleep(%g); COMMIT", lasts.Seconds()))
			return err
		})
	}},
	{site.CrowdPaused, func(t target) injection {
		return t.withCrowd("an operator pauses the cluster", true, func(ctx context.Context, _ *crowd, lasts time.Duration) error {
			err := t.operator.run(ctx, t.host, "pause")
			sleep.For(ctx, lasts)
			return errors.Join(err, t.operator.run(ctx, t.host, "resume"))
		})
	}},
	{site.CrowdStorm, func(t target) injection {
		size := 1000 + t.random.IntN(1001)
		return t.withCrowd(fmt.Sprintf("%d more keep logging in", size), false, func(ctx context.Context, c *crowd, lasts time.Duration) error {
			ctx, cancel := context.WithTimeout(ctx, lasts)
			defer cancel()
			c.storm(ctx, size)
			return nil
		})
	}},
}

func hasCrowd(p site.Plan) bool {
	return slices.ContainsFunc(p.Faults, func(name string) bool { return slices.Contains(site.Overloads, name) })
}

// withCrowd returns an injection that runs a crowd before, during and after an overload, and checks rules 18 and 19.
// It checks rule 17 if the overload makes statements wait in a queue. Without CPU time, inTransit would not hold.
func (t target) withCrowd(what string, queues bool, overload func(context.Context, *crowd, time.Duration) error) injection {
	c, lasts := newCrowd(t.Run, t.between(1500*time.Millisecond, 2500*time.Millisecond)), t.between(8*time.Second, 10*time.Second)
	return injection{
		what: fmt.Sprintf("%d TLS clients give up after %v, and %s for %v", c.size(), c.timeout, what, lasts), part: "load",
		begin: func(ctx context.Context) error {
			unmoved, err := t.watchRoles()
			if err := errors.Join(err, connectWith(t.throughVIP).Exec(ctx, crowdTable)); err != nil {
				return err
			}
			ctx, stop := context.WithCancel(ctx)
			defer stop()
			t.wait.Go(func() { c.run(ctx) })
			sleep.For(ctx, c.timeout+crowdStatement)
			var before int
			if err := await.Poll(ctx, "the crowd is served", func(ctx context.Context) error {
				// A count above the crowd's demand includes a backlog.
				before = min(c.throughput(ctx), 2*c.size())
				return nineTenths(before, 2*c.size())
			}, await.Limit(settleTime)); err != nil {
				return err
			}
			if err := overload(ctx, c, lasts); err != nil {
				return err
			}
			sleep.For(ctx, throughputReturns)
			after := c.throughput(ctx)
			t.Log("  in %v, %d inserts were served before and %d afterwards", 2*c.timeout, before, after)
			if queues {
				err = c.checkDeparted(ctx, t.Run)
			}
			return errors.Join(err, timedRule(18, throughputReturns, nineTenths(after, before)), timedRule(19, lasts, unmoved(ctx)))
		},
	}
}

// between draws a duration, in whole milliseconds.
func (t target) between(least, most time.Duration) time.Duration {
	return (least + time.Duration(t.random.Float64()*float64(most-least))).Round(time.Millisecond)
}

func nineTenths(served, of int) error {
	if 10*served < 9*of {
		return fmt.Errorf("%d inserts were served, want nine tenths of %d", served, of)
	}
	return nil
}

// timedRule marks a violation that a stall of the whole machine can cause too, so that the round gets a second try.
func timedRule(number int, bound time.Duration, violation error) error {
	if violation == nil {
		return nil
	}
	return fmt.Errorf("rule %d: %w", number, &late.Error{Bound: bound, Err: violation})
}

// checkDeparted checks rule 17. Each row records when the server received its statement, and all hosts share one clock.
func (c *crowd) checkDeparted(ctx context.Context, r *Run) error {
	text, err := r.Primary.QueryApp(ctx, "SELECT json_object_agg(id, received) FROM crowd")
	if err != nil {
		return err
	}
	var received map[int64]time.Time
	if err := json.Unmarshal([]byte(text), &received); err != nil {
		return fmt.Errorf("read the crowd's rows: %w", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.mu.left) == 0 {
		return errors.New("rule 17: no client gave up, so the round proves nothing")
	}
	var delays []time.Duration
	for id, left := range c.mu.left {
		if at, ran := received[id]; ran && at.Sub(left) > inTransit {
			delays = append(delays, at.Sub(left))
		}
	}
	if len(delays) > 0 {
		return fmt.Errorf("rule 17: %d of %d abandoned inserts reached the server up to %.1f s after their clients had left, want none",
			len(delays), len(c.mu.left), slices.Max(delays).Seconds())
	}
	r.Log("  %d inserts were abandoned, and none was sent afterwards", len(c.mu.left))
	return nil
}
