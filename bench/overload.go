package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// An attempt sends one request, and returns nil if it was served.
type attempt func(context.Context) error

// loginStorm measures how many clients per second are served when all connect at once.
func loginStorm(ctx context.Context, b *testbed, s *system) (m measurement, err error) {
	if err := (pgbench{args: "-c 64 -S"}).warmUp(ctx, b, s); err != nil {
		return m, err
	}
	read := request{"SELECT bbalance FROM pgbench_branches WHERE bid = 1", 3 * time.Second, true}
	// The clients disconnect at the end. The pause keeps the proxy's work for that out of the next system's run.
	defer time.Sleep(300 * time.Millisecond)
	ctx, disconnect := context.WithTimeout(ctx, 20*time.Second)
	defer disconnect()
	before, start := s.usage(), time.Now()
	served := serveAll(ctx, b.storm, func(ctx context.Context) error { return read.send(ctx, s) })
	if served == 0 {
		return m, errors.New("no client was served")
	}
	m.Throughput = served / time.Since(start).Seconds()
	m.spent(before, s.usage(), served)
	return m, nil
}

// serveAll starts all clients at once. Each retries after a random pause until it is served or ctx ends. serveAll returns
// the number of clients that were served.
func serveAll(ctx context.Context, clients int, try attempt) float64 {
	var served atomic.Int64
	var running sync.WaitGroup
	for range clients {
		running.Go(func() {
			for ctx.Err() == nil {
				if try(ctx) == nil {
					served.Add(1)
					return
				}
				select {
				case <-ctx.Done():
				case <-time.After(250*time.Millisecond + rand.N(500*time.Millisecond)):
				}
			}
		})
	}
	running.Wait()
	return float64(served.Load())
}

// These values keep half of the pool of afterLock busy. With three attempts each, the requests overload it.
const (
	lockPoolSize    = 4
	requestInterval = 50 * time.Millisecond
	requestAttempts = 3
	requestTimeout  = time.Second
	slowRead        = "SELECT pg_sleep(0.1) FROM pgbench_branches WHERE bid = 1"
)

// afterLock locks a table under a steady load, and measures how many requests per second are served some time after
// the lock has ended.
func afterLock(ctx context.Context, b *testbed, s *system) (m measurement, err error) {
	ctx, disconnect := context.WithCancel(ctx)
	defer disconnect()
	read := request{slowRead, requestTimeout, false}
	// A rate of zero is a valid result only if the request succeeds without the lock.
	if err := read.send(ctx, s); err != nil {
		return m, fmt.Errorf("send a request before the lock: %w", err)
	}
	var lock errgroup.Group
	lock.Go(func() error {
		sql := fmt.Sprintf("BEGIN; LOCK pgbench_branches; SELECT pg_sleep(%f); COMMIT", b.lockTime.Seconds())
		return b.Primary().Exec(ctx, pgtest.AppDatabase, sql)
	})
	m.Throughput = serveSteadily(ctx, b.lockTime+b.recoveryTime, b.duration, func(ctx context.Context) error { return read.send(ctx, s) })
	return m, lock.Wait()
}

// serveSteadily starts requests at a fixed rate, whether or not the earlier ones have ended. It returns the rate of
// served requests among those that start in the period counted, which follows the period ignored.
func serveSteadily(ctx context.Context, ignored, counted time.Duration, try attempt) float64 {
	var served atomic.Int64
	var running sync.WaitGroup
	start := time.Now()
	// The load outlasts the counted requests. Otherwise the last of them would retry on an idle proxy.
	end := ignored + counted + requestAttempts*requestTimeout
	for at := time.Duration(0); at < end && ctx.Err() == nil; at += requestInterval {
		time.Sleep(time.Until(start.Add(at)))
		running.Go(func() {
			ctx, disconnect := context.WithCancel(ctx)
			defer disconnect()
			for range requestAttempts {
				if try(ctx) == nil {
					if at >= ignored && at < ignored+counted {
						served.Add(1)
					}
					return
				}
			}
		})
	}
	running.Wait()
	return float64(served.Load()) / counted.Seconds()
}
