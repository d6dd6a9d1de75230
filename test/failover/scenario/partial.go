package scenario

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/partial"
)

const (
	// lightPace is the interval between inserts of the main writer in a round with partial failures.
	lightPace = 250 * time.Millisecond
	// sessionRows is the number of rows after which a writer reconnects, so that failing logins also count as
	// an outage.
	sessionRows = 8
	// statusTimeout is the time after which a status command is considered hung.
	statusTimeout = 5 * time.Second
	// unboundedHold is how long an outage is observed if writes are not required to resume. It is long enough
	// to check that status reports the outage (check 1).
	unboundedHold = partial.ReportAfter + 8*time.Second
	// historyTimeout is how long the command "history" may take to show an outage after the cluster has
	// recovered.
	historyTimeout = 10 * time.Second
)

// paddedTable creates the writers' table with only four rows per page, so that even a slow writer needs new
// disk space every second.
const paddedTable = ledger.Table + `; ALTER TABLE rows ADD IF NOT EXISTS padding text DEFAULT repeat('x', 1800)`

// PartialOptions returns the cluster options that RunPartial requires.
func PartialOptions(c partial.Case) rig.Options {
	if c.IsHarmless() {
		return harmlessOptions(c)
	}
	o := rig.Options{Servers: 3, Disk: 1 << 30, SplitDisks: true, Gateway: true, Settings: map[string]string{
		"wal_recycle":     "off",                    // a recycled segment would hide a full disk
		"log_line_prefix": "%m [%p] %q%h %u@%d %a ", // rejectedLogins reads the client's address
	}}
	o.Sections = "failover: {" + modeKeys[c.Mode] + "}\n"
	return o
}

// modeKeys has the keys of the section failover that select each mode.
var modeKeys = map[partial.Mode]string{partial.Async: "synchronous: off", partial.Sync: "synchronous: on"}

// PartialResult is the outcome of a round with partial failures.
type PartialResult struct {
	Outage   time.Duration // the longest outage before the faults were repaired
	Replaced bool          // another server became the primary
	Recovery time.Duration // time from the repair until the cluster was healthy
	Healthy  bool          // the cluster recovered after the repair
	Err      error         // the failed checks, or the reason why the round could not run
}

// partialRound is one execution of a partial.Case.
type partialRound struct {
	*Run
	c     partial.Case
	quiet time.Duration

	hosts    map[partial.Role]*rig.Host
	outcasts []*rig.Host      // members that were given a wrong secret
	writers  []*ledger.Writer // Run.Writer, plus one writer per host after a failover

	mu struct {
		sync.Mutex
		statuses []partial.Status
	}
}

// RunPartial runs a case on a cluster that was started with PartialOptions. The faults stay in place until
// writes have succeeded without a gap for the duration quiet, or until the outage exceeds its limit. The
// function log receives the progress of the round and must be safe for concurrent use.
func RunPartial(ctx context.Context, cluster *rig.Cluster, c partial.Case, quiet time.Duration, log func(format string, args ...any)) PartialResult {
	if c.IsHarmless() {
		return runHarmless(ctx, cluster, c, log)
	}
	r := &partialRound{Run: &Run{Cluster: cluster, Log: log}, c: c, quiet: quiet}
	writing, stop := context.WithCancel(ctx)
	defer r.wait.Wait()
	defer stop()
	if err := r.prepare(ctx, writing); err != nil {
		return PartialResult{Err: fmt.Errorf("setup: %w", err)}
	}
	old := r.Primary
	repairs, err := r.injectAll(ctx)
	var res PartialResult
	if err == nil {
		res.Outage, err = r.hold(ctx, writing)
	}
	errs := []error{err, r.repairAll(ctx, repairs)}
	repaired := time.Now()
	if err = r.awaitHealthy(ctx); err == nil {
		err = r.awaitAcked(ctx, time.Now(), 2)
	}
	res.Recovery, res.Replaced, res.Healthy = time.Since(repaired), r.Primary != old, err == nil
	stop()
	gaps := r.gaps(time.Now())
	r.wait.Wait()
	r.logWriter(gaps)
	errs = append(errs, partial.Reported(gaps, r.mu.statuses), oneServerEach(allRows(r.writers)), r.Panicked())
	if res.Replaced && c.KeepsPrimary() {
		errs = append(errs, errors.New("check 2: a link that is only slow or lossy has replaced the primary"))
	}
	if res.Healthy {
		rows := Chaos{Log: log, Asynchronous: c.MayLoseRows(), lost: map[rowKey]bool{}}
		errs = append(errs, r.checkHistory(ctx, gaps), rows.keepsRows(ctx, r.Run, r.writers))
	} else {
		errs = append(errs, fmt.Errorf("recovery: %w", err))
	}
	res.Err = errors.Join(errs...)
	return res
}

// prepare assigns the roles that the case requires, and starts the writer and the goroutines that run status.
func (r *partialRound) prepare(ctx, writing context.Context) error {
	if err := r.place(ctx); err != nil {
		return err
	}
	r.Log("primary %s, standby %s, other %s; virtual IP on %s, leader %s",
		r.Primary.Name, r.hosts[partial.Standby].Name, r.hosts[partial.Other].Name, r.Holder.Name, r.Leader.Name)
	err := await.Poll(ctx, "the table exists", func(ctx context.Context) error {
		return connectWith(r.throughVIP).Exec(ctx, paddedTable)
	}, await.Limit(waitTimeout))
	if err != nil {
		return err
	}
	r.Writer = r.startWriter(writing, "vip", lightPace, func() *pgx.ConnConfig {
		return r.ClientConfig(r.VIP, rig.ProxyPort, partial.WriterTimeout)
	})
	// While these rows are written, the other members make their first connection to the virtual IP on its
	// new holder.
	if err := r.awaitAcked(ctx, time.Now(), sessionRows); err != nil {
		return err
	}
	for _, h := range r.Hosts {
		r.wait.Go(func() { r.watchStatus(writing, h) })
	}
	return nil
}

func (r *partialRound) startWriter(ctx context.Context, name string, every time.Duration, config func() *pgx.ConnConfig) *ledger.Writer {
	connect := connectWith(config)
	if r.c.BreaksNetwork() {
		connect = demanding(connect)
	}
	w := ledger.NewWriter(ledger.Options{
		Name: fmt.Sprintf("partial-%d-%s", time.Now().UnixNano(), name), Connect: connect,
		Every: every, Timeout: partial.WriterTimeout, SessionRows: sessionRows,
	})
	r.writers = append(r.writers, w)
	r.wait.Go(func() { w.Run(ctx) })
	return w
}

// injectAll injects the faults of the case. It returns the functions that repair them, even if it also
// returns an error.
func (r *partialRound) injectAll(ctx context.Context) ([]repair, error) {
	r.At = time.Now()
	var repairs []repair
	for _, f := range r.c.Faults {
		r.Log("inject %s", f)
		undo, err := r.inject(ctx, f)
		if undo != nil {
			repairs = append(repairs, undo)
		}
		if err != nil {
			return repairs, fmt.Errorf("setup: inject %s: %w", f, err)
		}
	}
	r.Log("the faults are in effect")
	return repairs, nil
}

// repairAll undoes the faults in reverse order, even if ctx has ended.
func (r *partialRound) repairAll(ctx context.Context, repairs []repair) error {
	r.Log("repair")
	var errs []error
	for _, undo := range slices.Backward(repairs) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		if err := undo(ctx); err != nil {
			errs = append(errs, fmt.Errorf("repair: %w", err))
		}
		cancel()
	}
	return errors.Join(errs...)
}

// hold leaves the faults in place until it is clear whether writes resume in time (check 2). It returns the
// longest outage and the result of that check.
func (r *partialRound) hold(ctx, writing context.Context) (time.Duration, error) {
	demand, began := r.c.Demand(), time.Now()
	longest := max(demand.Within, unboundedHold)
	for {
		if sleep.For(ctx, restartAfter); ctx.Err() != nil {
			return 0, ctx.Err()
		}
		if err := restartMembers(ctx, r.Run); err != nil {
			return 0, err
		}
		r.writeOnAllHostsAfterFailover(writing)
		now := time.Now()
		gaps, since := r.gaps(now), began
		if n := len(gaps); n > 0 && gaps[n-1].To.After(began) {
			since = gaps[n-1].To
		}
		commits := r.commits()
		steady := commits[len(commits)-1].Sub(since) >= r.quiet
		outage := partial.Longest(gaps).Length()
		if steady || outage > longest || now.Sub(began) > 2*(longest+r.quiet) {
			return outage, errors.Join(partial.Resumed(demand, gaps, steady), r.stayedOut(ctx))
		}
	}
}

// writeOnAllHostsAfterFailover starts a writer on each host after the timeline has changed, to detect an old
// primary that still commits. Before that, only the holder of the virtual IP has a client, so the other
// members must detect an outage without one.
func (r *partialRound) writeOnAllHostsAfterFailover(ctx context.Context) {
	if len(r.writers) > 1 || len(timelines(r.writers)) == 1 {
		return
	}
	for host, config := range r.everywhere() {
		if host != "" {
			r.startWriter(ctx, host, time.Second, config)
		}
	}
}

// commits returns the times at which the writer's rows were acknowledged.
func (r *partialRound) commits() []time.Time {
	var all []time.Time
	for _, row := range r.Writer.Acked() {
		all = append(all, row.Done)
	}
	return all
}

func (r *partialRound) gaps(until time.Time) []partial.Gap { return partial.Gaps(r.commits(), until) }

// watchStatus runs status on a member once a second whenever the writer has committed nothing for at least
// partial.ReportAfter.
func (r *partialRound) watchStatus(ctx context.Context, h *rig.Host) {
	for ctx.Err() == nil {
		commits := r.commits()
		if wait := partial.ReportAfter - time.Since(commits[len(commits)-1]); wait > 0 {
			sleep.For(ctx, wait)
			continue
		}
		s := runStatus(ctx, h)
		if ctx.Err() != nil {
			return
		}
		r.Log("status on %s exits with %d after %.1f s:\n%s", h.Name, s.Exit, s.Ended.Sub(s.Began).Seconds(), s.Output)
		r.mu.Lock()
		r.mu.statuses = append(r.mu.statuses, s)
		r.mu.Unlock()
		sleep.For(ctx, time.Second)
	}
}

func runStatus(ctx context.Context, h *rig.Host) partial.Status {
	asking, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	s := partial.Status{Member: h.Name, Began: time.Now()}
	var err error
	s.Output, err = h.PCP(asking, "status")
	s.Ended = time.Now()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		s.Exit = exit.ExitCode()
	} else if err != nil {
		s.Exit = -1
	}
	s.Majority = s.Exit <= 0 && hasMajority(ctx, h)
	return s
}

// checkHistory waits until the command "history" shows the writer's outages on every member.
func (r *partialRound) checkHistory(ctx context.Context, gaps []partial.Gap) error {
	waiting, cancel := context.WithTimeout(ctx, historyTimeout)
	defer cancel()
	for _, h := range r.Hosts {
		var text string
		// The command uses ctx, so that each member is asked at least once.
		if err := await.Poll(waiting, "the history on "+h.Name+" shows the outages", func(context.Context) (err error) {
			if text, err = h.PCP(ctx, "-o", "json", "history"); err != nil {
				return err
			}
			var entries []partial.Entry
			if err := json.Unmarshal([]byte(text), &entries); err != nil {
				return err
			}
			return partial.Recorded(gaps, entries)
		}, await.Every(time.Second)); err != nil {
			r.Log("history of %s:\n%s", h.Name, text)
			return err
		}
	}
	return nil
}

// logWriter adds the writer's gaps and errors to the log.
func (r *partialRound) logWriter(gaps []partial.Gap) {
	_, _, lines := r.Writer.Rows()
	for _, row := range r.Writer.Attempts() {
		if row.Err != nil {
			lines = append(lines, fmt.Sprintf("%s row %d: %v", row.Done.Format(stamp), row.ID, row.Err))
		}
	}
	slices.Sort(lines)
	r.Log("the writer's gaps: %v; its errors:\n%s", gaps, strings.Join(lines, "\n"))
}
