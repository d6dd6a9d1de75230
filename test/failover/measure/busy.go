package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
	"github.com/pgproxy/pgproxy/test/failover/scenario"
)

// busyPrefix begins the name of each scenario that runs on the busy cluster.
const busyPrefix = "busy-"

// busyScenarios returns those scenarios. Their Bar is the target for the time until the rate is back.
func busyScenarios() (all []scenario.Scenario) {
	targets := map[string]time.Duration{"promote": 5 * time.Second, "kill-primary": 5 * time.Second, "cut-host": 12 * time.Second}
	for _, s := range scenario.All() {
		if s.Bar = targets[s.Name]; s.Bar != 0 {
			s.Name = busyPrefix + s.Name
			all = append(all, s)
		}
	}
	return all
}

// busyBench measures scenarios on one cluster under load.
type busyBench struct {
	scale, rate int
	warmUp      time.Duration

	sustained int // transactions per second without a limit; 0 if the rate was given
	rows      []*busyRow
}

func (b *busyBench) register() {
	flag.IntVar(&b.scale, "scale", 100, "pgbench's scale factor on the busy cluster")
	flag.IntVar(&b.rate, "rate", 0, "transactions per second on the busy cluster (default half of what it sustains)")
	flag.DurationVar(&b.warmUp, "warm-up", 30*time.Second, "how long the busy cluster is under load before each failure")
}

// run loads the database once, and fills b.rows. A failed run ends the measurement.
func (b *busyBench) run(ctx context.Context, p installation.Programs, o options, chosen []scenario.Scenario) (err error) {
	o.rig.TLS, o.rig.KeyBits, o.rig.Watched = true, 2048, true
	o.rig.Settings = map[string]string{"max_connections": fmt.Sprint(2*loadClients + 100), "shared_buffers": "512MB"}
	starting, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	in, err := installation.Start(starting, p, o.rig)
	if err != nil {
		return err
	}
	defer func() {
		if (err != nil || o.report) && ctx.Err() == nil {
			fmt.Fprintln(os.Stderr, in.Report(ctx, reportLines))
		}
		err = errors.Join(err, in.Close())
	}()
	if err := b.prepare(ctx, in.Cluster); err != nil {
		return err
	}
	for _, s := range chosen {
		row := &busyRow{scenario: s, errors: map[string]int{}}
		b.rows = append(b.rows, row)
		s.Break = func(ctx context.Context, r *scenario.Run) error { return b.breakUnderLoad(ctx, r, row) }
		s.Seamless = false // the row reports the errors
		for i := range o.runs {
			if err := awaitReplay(ctx, in.Cluster); err != nil {
				return err
			}
			if _, err := s.Execute(ctx, in.Cluster, i, o.log); err != nil {
				return fmt.Errorf("%s, run %d: %w", s.Name, i+1, err)
			}
		}
	}
	return nil
}

// prepare loads the database, and determines the rate unless it was given.
func (b *busyBench) prepare(ctx context.Context, c *rig.Cluster) error {
	fmt.Printf("loading pgbench's tables at scale %d\n", b.scale)
	if err := c.Hosts[0].LoadPgbench(ctx, b.scale); err != nil {
		return err
	}
	if err := errors.Join(c.Hosts[0].Exec(ctx, "CHECKPOINT"), awaitReplay(ctx, c)); err != nil || b.rate != 0 {
		return err
	}
	l := startLoad(ctx, c, b.scale, 0)
	defer l.stop()
	sleep.For(ctx, loadRamp+2*b.warmUp)
	b.sustained = int(float64(l.commits().count(time.Now().Add(-b.warmUp), b.warmUp)) / b.warmUp.Seconds())
	if b.rate = b.sustained / 2; b.rate == 0 {
		return fmt.Errorf("the cluster sustains no load; errors: %v", l.takeErrors())
	}
	fmt.Printf("the cluster sustains %d transactions per second\n", b.sustained)
	return nil
}

// awaitReplay waits until no standby has a backlog from the initial load or from an earlier run.
func awaitReplay(ctx context.Context, c *rig.Cluster) error {
	return await.Poll(ctx, "the standbys have replayed their WAL", func(ctx context.Context) error {
		primaries := c.Primaries(ctx)
		if len(primaries) != 1 {
			return fmt.Errorf("%d servers are primaries", len(primaries))
		}
		current, err := primaries[0].Query(ctx, "SELECT count(*) FROM pg_stat_replication WHERE pg_current_wal_lsn() - replay_lsn < 1e6")
		return errors.Join(err, await.Equal(current, fmt.Sprint(len(c.Servers())-1)))
	})
}

// breakUnderLoad injects the failure of a row into a steady load, and adds the result to the row.
func (b *busyBench) breakUnderLoad(ctx context.Context, r *scenario.Run, row *busyRow) error {
	l := startLoad(ctx, r.Cluster, b.scale, b.rate)
	defer l.stop()
	awaitRate := func(what string, reached func(commits) bool) error {
		return await.Poll(ctx, what, func(context.Context) error {
			if c := l.commits(); !reached(c) {
				return fmt.Errorf("the last second had %d commits, want nine tenths of %d", c.count(time.Now().Add(-time.Second), time.Second), b.rate)
			}
			return nil
		}, await.Every(time.Second))
	}
	sleep.For(ctx, b.warmUp)
	err := awaitRate("the rate is steady", func(c commits) bool { return c.steady(time.Now().Add(-steadySeconds*time.Second), b.rate) })
	if early := l.takeErrors(); len(early) > 0 {
		fmt.Printf("errors during the warm-up: %s\n", formatErrors(early))
	}
	if err != nil {
		return err
	}
	if slices.ContainsFunc(l.commits(), func(c commit) bool { return c.server != r.Primary.IP }) {
		return errors.New("the primary has changed during the warm-up")
	}
	r.Broken()
	if err := row.scenario.Break(ctx, r); err != nil {
		return err
	}
	var from, back time.Time
	if err := awaitRate("the rate is back", func(c commits) (ok bool) {
		from, back, ok = c.recovery(r.Primary.IP, b.rate)
		return ok
	}); err != nil {
		return err
	}
	if !row.scenario.Seamless { // only a switchover serves clients for a while after it has begun
		from = r.At
	}
	var perSecond []int
	for t := r.At; time.Since(t) >= time.Second; t = t.Add(time.Second) {
		perSecond = append(perSecond, l.commits().count(t, time.Second))
	}
	failed := l.takeErrors()
	fmt.Printf("%s: back after %.2f s; errors: %s; commits in each second: %v\n", row.scenario.Name, back.Sub(from).Seconds(), formatErrors(failed), perSecond)
	row.add(back.Sub(from), failed)
	return nil
}
