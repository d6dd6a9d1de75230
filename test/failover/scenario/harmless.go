package scenario

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/partial"
)

const (
	// aloneFor is how long a harmless condition lasts by itself. It exceeds the time in which a blocked host loses its roles.
	aloneFor = partial.BlockedWithin + 5*time.Second
	// harmlessMaxLoss is failover.max_loss in these rounds.
	harmlessMaxLoss = 10 * time.Second
	// slowCommit exceeds the time that a commit needs on slow disks.
	slowCommit = 5 * time.Second
)

// harmlessOptions returns the cluster options for a case with a harmless condition.
func harmlessOptions(c partial.Case) rig.Options {
	part := c.Faults[0].Part
	keys := strings.TrimSuffix(fmt.Sprintf("max_loss: %v, %s", harmlessMaxLoss, modeKeys[c.Mode]), ", ")
	o := rig.Options{Servers: 3, Gateway: true, Names: part == partial.DNS, Sections: "failover: {" + keys + "}\n"}
	switch part {
	case partial.Descriptors: // An idle client then needs no server connection.
		o.Sections += "pool: {mode: transaction}\n"
	case partial.Maintenance:
		o.Settings = map[string]string{"autovacuum_naptime": "1s"}
	case partial.Disk:
		o.Disk = 1 << 30
	}
	return o
}

// harmlessRound is one execution of a partial.Case that begins with a harmless condition.
type harmlessRound struct {
	partialRound
	condition  partial.Fault
	stopWriter func()
	// writeWAL adds WAL that has no commit of an application. It is set by the conditions that do that.
	writeWAL func(context.Context) error
	// disks is locked while a slow disk stalls, because a stalled disk cannot lose power.
	disks sync.Mutex
}

// runHarmless checks that a condition does no harm by itself (check 5), and that writes resume after the case's crash
// on top of it (check 6).
func runHarmless(ctx context.Context, cluster *rig.Cluster, c partial.Case, log func(format string, args ...any)) (res PartialResult) {
	r := &harmlessRound{partialRound: partialRound{Run: &Run{Cluster: cluster, Log: log}, c: c}, condition: c.Faults[0]}
	if err := r.arrange(ctx); err != nil {
		return PartialResult{Err: fmt.Errorf("setup: %w", err)}
	}
	old := r.Primary
	r.write(ctx)
	end, err := r.alone(ctx, &res)
	if err == nil && len(c.Faults) > 1 {
		res.Outage, err = r.crash(ctx, c.Faults[1])
	}
	errs := []error{err, r.repairAll(ctx, []repair{r.switchOn, end})}
	repaired := time.Now()
	err = r.awaitHealthy(ctx)
	res.Recovery, res.Replaced, res.Healthy = time.Since(repaired), r.Primary != old, err == nil
	r.stopWriter()
	r.logWriter(r.gaps(time.Now()))
	errs = append(errs, oneServerEach(allRows(r.writers)), r.Panicked())
	if res.Replaced && c.KeepsPrimary() {
		errs = append(errs, fmt.Errorf("check 6: %s is no longer the primary, although it has not failed", old.Name))
	}
	if res.Healthy {
		rows := Chaos{Log: log, Asynchronous: c.MayLoseRows(), maxLoss: harmlessMaxLoss, lost: map[rowKey]bool{}}
		errs = append(errs, rows.keepsRows(ctx, r.Run, r.writers))
	} else {
		errs = append(errs, fmt.Errorf("recovery: %w", err))
	}
	res.Err = errors.Join(errs...)
	return res
}

// arrange assigns the roles that the case requires, and creates the writer's table.
func (r *harmlessRound) arrange(ctx context.Context) error {
	if r.condition.Part == partial.Memory { // This needs a restart, which could move the roles.
		if err := r.limitMemory(ctx); err != nil {
			return err
		}
	}
	if err := r.place(ctx); err != nil {
		return err
	}
	r.Log("primary %s, standby %s; virtual IP on %s, leader %s", r.Primary.Name, r.hosts[partial.Standby].Name, r.Holder.Name, r.Leader.Name)
	return await.Poll(ctx, "the table exists", r.prepareTable, await.Limit(waitTimeout))
}

// write starts a new r.Writer. It reconnects now and then, unless the condition itself refuses or delays logins.
func (r *harmlessRound) write(ctx context.Context) {
	o := ledger.Options{
		Name: fmt.Sprint("harmless-", len(r.writers)), Connect: connectWith(r.throughVIP),
		Every: lightPace, Timeout: statementTimeout, SessionRows: sessionRows,
	}
	if r.condition.How == partial.Exhausted || r.condition.Part == partial.Disk {
		o.SessionRows = 0
	}
	r.Writer = ledger.NewWriter(o)
	r.writers, r.stopWriter = append(r.writers, r.Writer), r.Writer.Start(ctx)
}

// alone begins the condition, and performs check 5. The caller must end the condition, even after an error.
func (r *harmlessRound) alone(ctx context.Context, res *PartialResult) (end repair, err error) {
	const whichPrimary = "SELECT pg_postmaster_start_time() WHERE NOT pg_is_in_recovery()"
	end = func(context.Context) error { return nil }
	started, err := r.Primary.Query(ctx, whichPrimary)
	if err := errors.Join(err, r.awaitAcked(ctx, time.Now(), sessionRows)); err != nil {
		return end, fmt.Errorf("setup: %w", err)
	}
	if r.condition.Part == partial.Disk || r.condition.WritesWAL() { // A repeated commit would wait behind more WAL.
		r.Writer.SetTimeout(waitTimeout)
		defer r.Writer.SetTimeout(slowCommit)
	}
	r.At = time.Now()
	r.Log("begin %s", r.condition)
	required := r.measureRequired(ctx)
	if end, err = r.begin(ctx); err == nil && r.writeWAL != nil {
		err = r.writeWAL(ctx)
	}
	if err != nil {
		required()
		return end, fmt.Errorf("setup: begin %s: %w", r.condition, err)
	}
	r.Log("the condition is in effect")
	sleep.For(ctx, aloneFor)
	err = r.awaitAcked(ctx, time.Now(), 1) // ends a gap that is under way
	gaps := r.gaps(time.Now())
	res.Outage = partial.Longest(gaps).Length()
	errs := []error{err, partial.Unhindered(gaps, required())}
	if now, err := r.Primary.Query(ctx, whichPrimary); now != started {
		errs = append(errs, errors.Join(fmt.Errorf("check 5: the healthy primary %s was stopped or replaced", r.Primary.Name), err))
	}
	return end, errors.Join(errs...)
}

// measureRequired keeps committing on the primary itself, and waits for the first standby if the case has synchronous
// ones. It depends on no decision of pgproxy. The returned function stops it, and returns the period of each commit.
func (r *harmlessRound) measureRequired(ctx context.Context) (stop func() []partial.Gap) {
	commit := fmt.Sprintf(`DO $$ DECLARE flushed pg_lsn; BEGIN
		SET LOCAL synchronous_commit = local;
		PERFORM pg_logical_emit_message(true, '', '');
		COMMIT;
		flushed := pg_current_wal_flush_lsn();
		WHILE %t AND NOT EXISTS (SELECT FROM pg_stat_replication WHERE flush_lsn >= flushed) LOOP
			PERFORM pg_sleep(0.05), pg_stat_clear_snapshot();
		END LOOP;
	END $$`, r.c.Mode != partial.Async)
	var periods []partial.Gap
	end := repeat(ctx, 2*lightPace, func(ctx context.Context) error {
		// A commit that is under way may explain the last gap, so it is not canceled.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), attemptTimeout+aloneFor)
		defer cancel()
		if began := time.Now(); r.Primary.Exec(ctx, commit) == nil { // A failed commit excuses nothing.
			periods = append(periods, partial.Gap{From: began, To: time.Now()})
		}
		return nil
	})
	return func() []partial.Gap {
		_ = end(ctx) // the function above returns no error
		return periods
	}
}

// crash injects a real fault, and returns the time until writes resume (check 6). If the condition writes WAL, the
// application is idle before that, so that the standbys lack WAL but no commit.
func (r *harmlessRound) crash(ctx context.Context, f partial.Fault) (outage time.Duration, err error) {
	if r.writeWAL != nil {
		r.stopWriter()
		if err := r.awaitBacklog(ctx); err != nil {
			return 0, fmt.Errorf("setup: %w", err)
		}
	}
	r.Log("inject %s", f)
	if f.Part == partial.WholeHost {
		r.disks.Lock()
		err = r.hosts[f.Host].SwitchOff()
		r.disks.Unlock()
	} else {
		err = r.hosts[f.Host].KillServer()
	}
	if err != nil {
		return 0, fmt.Errorf("setup: inject %s: %w", f, err)
	}
	crashed, within := time.Now(), r.c.Demand().Within
	if r.At = crashed; r.condition.Part == partial.Disk { // An asynchronous standby lags by its disk's delay.
		r.At = crashed.Add(-slowCommit)
	}
	if r.writeWAL != nil {
		r.write(ctx)
	}
	waiting, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	err = r.Writer.AwaitAcked(waiting, crashed, 1)
	if outage = time.Since(crashed); err != nil {
		r.Log("status:\n%s", runStatus(ctx, r.hosts[partial.Other]).Output)
		return outage, fmt.Errorf("check 6: writes did not resume within %v", within)
	}
	sleep.For(ctx, partial.ReportAfter) // A lease or a backend can outlive the crash.
	err = r.awaitAcked(ctx, time.Now(), 1)
	if outage = max(outage, ledger.LongestGap(r.Writer.Attempts(), crashed)); err != nil || outage > within {
		return outage, errors.Join(fmt.Errorf("check 6: writes resumed, and then failed for more than %v", within), err)
	}
	return outage, nil
}

// awaitBacklog writes WAL, and returns when that is older than failover.max_loss. It starts again if a standby receives
// the WAL meanwhile. For an open transaction, it does so only once: PostgreSQL flushes its WAL every 15 s, so only
// pgproxy can have caused a second flush.
func (r *harmlessRound) awaitBacklog(ctx context.Context) error {
	var end string
	var since time.Time
	attempts := 0
	return await.Poll(ctx, "the standbys have lacked WAL for long enough", func(ctx context.Context) (err error) {
		if end == "" {
			if err := r.writeWAL(ctx); err != nil {
				return await.Stop(err)
			}
			since, attempts = time.Now(), attempts+1
			if end, err = r.Primary.Query(ctx, "SELECT pg_current_wal_insert_lsn()"); err != nil {
				return await.Stop(err)
			}
		}
		received, err := r.Primary.Query(ctx, "SELECT max(flush_lsn) >= '"+end+"' FROM pg_stat_replication")
		if received == "t" && (attempts == 1 || r.condition.Part != partial.BulkLoad) {
			end = ""
		}
		if lasted := time.Since(since); err != nil || end == "" || lasted < harmlessMaxLoss+time.Second {
			return errors.Join(fmt.Errorf("they have lacked it for %v", lasted), err)
		}
		return nil
	}, await.Every(attemptPause), await.Limit(waitTimeout))
}

// switchOn repairs the loss of a host.
func (r *harmlessRound) switchOn(context.Context) error { return each(r.Hosts, (*rig.Host).SwitchOn) }

// repeat calls f with the given pause between two calls, until f fails or the returned function is called. That function
// returns the error of f.
func repeat(ctx context.Context, pause time.Duration, f func(context.Context) error) repair {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	var err error
	running.Go(func() {
		for ; err == nil && ctx.Err() == nil; sleep.For(ctx, pause) {
			err = f(ctx)
		}
	})
	return func(context.Context) error {
		cancel()
		running.Wait()
		return err
	}
}
