package scenario

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

// missingFor is the time after the blackout at which the last hosts boot, even if nothing has happened. It covers the
// members' wait for a missing member, their wait for the primary, and the slowest start.
const missingFor = latestBoot + 2*shortStartWait + slowestLaunch + slowestRecovery

func hasPowerCut(p site.Plan) bool {
	return slices.ContainsFunc(p.Faults, func(name string) bool {
		_, err := site.ParsePowerCut(name)
		return err == nil
	})
}

// checkpointAll writes the roles' passwords to each server's files. A standby that recovers slowly would otherwise
// reject them, which the members report until their next check.
func checkpointAll(ctx context.Context, cluster *rig.Cluster) error {
	primary := cluster.Hosts[0]
	position, err := primary.Query(ctx, "CHECKPOINT; SELECT pg_current_wal_flush_lsn()")
	if err != nil {
		return err
	}
	return each(except(cluster.Servers(), primary), func(h *rig.Host) error {
		err := await.Poll(ctx, h.Name+" has replayed the checkpoint", func(ctx context.Context) error {
			replayed, err := h.Query(ctx, "SELECT pg_last_wal_replay_lsn() >= '"+position+"'")
			return errors.Join(err, await.Equal(replayed, "t"))
		}, await.Limit(waitTimeout))
		return errors.Join(err, h.Exec(ctx, "CHECKPOINT"))
	})
}

// blackout carries out a powerPlan. All hosts return in the end, so the round needs no operator to resume writes.
type blackout struct {
	*Run
	plan powerPlan

	moments [afterWrites + 1]time.Time // when each arrival was seen; zero if that was not before the last boot
	booted  map[*rig.Host]time.Time
}

// drawPowerCut returns the injection for a round with power cuts. t.other must be a standby's host.
func (c *Chaos) drawPowerCut(t target, p site.PowerCut) injection {
	b := &blackout{Run: t.Run, plan: t.drawPowerPlan(p), booted: map[*rig.Host]time.Time{}}
	s := injection{
		name: "power-cut", what: "the hosts lose power", part: "power", host: t.Primary, damages: t.Hosts,
		afterwards: func(ctx context.Context) error { return c.checkColdStart(ctx, b) },
	}
	var command injection
	var commandAfter time.Duration
	if p.Command != "" {
		command = t.interruptedCommand(p.Command, b.plan.lastStandby(t.Primary).host)
		// The durations of the commands differ widely, so the lead of the command is between 10 ms and 3 s.
		commandAfter = b.plan[t.random.IntN(len(b.plan))].off - c.drawDuration()/10
		s.operate = command.operate
	}
	s.begin = func(ctx context.Context) error {
		began := time.Now().Add(max(0, -commandAfter))
		for _, o := range b.plan {
			t.Log("    %s", o)
		}
		if command.begin != nil {
			t.Log("    %s after %v", command.what, commandAfter.Round(time.Millisecond))
			t.wait.Go(func() {
				sleep.For(ctx, time.Until(began.Add(commandAfter)))
				_ = command.begin(ctx) // it only starts the command
			})
		}
		// Any server may be replaced, and no wait for an operator is allowed once all hosts are on.
		t.operator.switchedOff, t.operator.waits = slices.Clone(t.Servers()), ""
		if err := b.cut(ctx, began); err != nil {
			return err
		}
		if err := b.boot(ctx); err != nil {
			return err
		}
		t.operator.dueFrom = time.Now()
		t.operator.limit += slowestLaunch + slowestRecovery
		return errors.Join(t.operator.awaitWrites(ctx, nil), each(t.Servers(), func(h *rig.Host) error { return h.SlowStart(0, 0) }))
	}
	return s
}

// interruptedCommand returns an injection that runs a command on the host of a standby.
func (t target) interruptedCommand(name string, standby *rig.Host) injection {
	args := map[string][]string{
		"promote": {"promote", standby.Name, "--yes"}, "recover": {"recover", standby.Name, "--yes"}, "restart": {"restart", "--yes"},
		"config-set": {"config", "set", fmt.Sprintf("postgresql.work_mem=%dMB", 5+t.random.IntN(20))},
	}[name]
	t.other = standby
	return t.operatorCommand("an operator runs pgproxy "+strings.Join(args, " "), args...)
}

// cut switches each host off when the plan says so.
func (b *blackout) cut(ctx context.Context, began time.Time) error {
	for rest := b.plan; len(rest) > 0; {
		var hosts []*rig.Host
		off := rest[0].off
		for ; len(rest) > 0 && rest[0].off == off; rest = rest[1:] {
			hosts = append(hosts, rest[0].host)
		}
		if err := b.superviseUntil(ctx, began.Add(off), nil); err != nil {
			return err
		}
		if err := rig.SwitchOffTogether(hosts); err != nil {
			return err
		}
		b.Log("  %s off at %s", names(hosts), time.Now().Format(stamp))
	}
	b.moments[afterBlackout] = time.Now()
	return nil
}

// boot switches each host on when the plan says so, and slows its server's starts down. It returns when all are on and a member leads.
func (b *blackout) boot(ctx context.Context) error {
	dark := b.moments[afterBlackout]
	for len(b.booted) < len(b.plan) || b.moments[afterLeader].IsZero() && time.Since(dark) < 2*missingFor {
		if err := b.superviseUntil(ctx, time.Now().Add(lookEvery/2), nil); err != nil {
			return err
		}
		if len(b.booted) > 0 && b.moments[afterLeader].IsZero() && b.Cluster.Leader(ctx) != nil {
			b.moments[afterLeader] = time.Now()
			b.Log("  a member leads at %s", time.Now().Format(stamp))
		}
		if len(b.booted) < len(b.plan) && b.moments[afterWrites].IsZero() && b.operator.lastAcked().Sent.After(dark) {
			b.moments[afterWrites] = time.Now()
		}
		for _, o := range b.plan {
			from := b.moments[o.arrival]
			due := !from.IsZero() && time.Since(from) >= o.on || time.Since(dark) >= missingFor
			if _, isOn := b.booted[o.host]; isOn || !due {
				continue
			}
			if err := errors.Join(o.host.SlowStart(o.launch, o.recovery), o.host.SwitchOn()); err != nil {
				return err
			}
			b.booted[o.host] = time.Now()
			b.Log("  %s boots at %s", o.host.Name, time.Now().Format(stamp))
		}
	}
	return nil
}

// returnedInTime reports whether the host with the given address could launch its server within failover.start_wait of
// the first leader.
func (b *blackout) returnedInTime(address string) bool {
	return slices.ContainsFunc(b.plan, func(o outage) bool {
		latest := b.moments[afterLeader].Add(shortStartWait - o.launch - bootMargin + lookEvery)
		return o.host.IP == address && b.booted[o.host].Before(latest)
	})
}

// checkColdStart checks rule 24, and rule 12 for the time in which a standby's host was missing.
func (c *Chaos) checkColdStart(ctx context.Context, b *blackout) error {
	events, err := b.events(ctx)
	if err != nil {
		return err
	}
	primaries := b.Primaries(ctx)
	if len(primaries) != 1 {
		return fmt.Errorf("rule 2: the primaries are %s", names(primaries))
	}
	replaced := lastReplacement(events, b.Primary.Name, b.moments[afterBlackout])
	for _, w := range c.writers {
		a, err := w.Account(ctx, primaries[0].QueryApp, b.At)
		if err != nil {
			return err
		}
		a.Lost = slices.DeleteFunc(a.Lost, func(row ledger.Row) bool {
			return c.lost[keyOf(row)] || row.Sent.Before(replaced) || !b.returnedInTime(row.Address())
		})
		if len(a.Lost) > 0 {
			return fmt.Errorf("rule 24: the primary's host returned in time, but %s has lost rows: %s", w.Name(), &a)
		}
	}
	standbyMissing := slices.ContainsFunc(b.plan, func(o outage) bool { return o.arrival == afterWrites && o.host != b.Primary })
	if standbyMissing && replaced.Before(b.At) && servesWithoutStandby(c.plan.Site) && b.moments[afterWrites].IsZero() {
		return fmt.Errorf("rule 12: %w", &late.Error{Bound: missingFor, Err: errors.New("no writes while a standby's host was off")})
	}
	return nil
}

// lastReplacement returns the time of the last event before the blackout that has given up a primary for good. That is
// the order to promote a standby, or a takeover without the primary. It returns the zero time if there is none.
func lastReplacement(events []event, primary string, blackout time.Time) (at time.Time) {
	for _, e := range events {
		promotes := strings.HasPrefix(e.Text, "failover: promote") || strings.HasPrefix(e.Text, "switchover: promote")
		if (promotes || strings.HasPrefix(e.Text, "takes over without "+primary)) && e.At.Before(blackout) {
			at = e.At
		}
	}
	return at
}

// servesWithoutStandby reports whether an installation accepts writes after a cold start, whichever standby's host is missing.
func servesWithoutStandby(s site.Site) bool {
	return !s.TwoMembers() && s[site.DataCenters] != "two-sites" && s[site.Synchronous] != "strict"
}

// checkSpan checks rule 25 for the lost rows of one writer. Each failover ends a timeline, and has the limit to itself.
func checkSpan(lost []ledger.Row, limit time.Duration) error {
	first := map[string]ledger.Row{}
	for _, row := range lost {
		if _, known := first[row.Timeline()]; !known {
			first[row.Timeline()] = row
		}
	}
	for _, row := range slices.Backward(lost) {
		// A commit lies between Sent and Done, so a slow client cannot lengthen the span.
		if from := first[row.Timeline()]; row.Sent.Sub(from.Done) > limit {
			return fmt.Errorf("rule 25: the lost rows %d to %d of %s span %.1f s, want at most failover.max_loss (%v)",
				from.ID, row.ID, row.Writer, row.Sent.Sub(from.Done).Seconds(), limit)
		}
	}
	return nil
}
