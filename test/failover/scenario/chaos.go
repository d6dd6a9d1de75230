package scenario

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

// Chaos injects faults in an order determined by a seed, while clients write on every host. After each round
// it checks these rules:
//  1. No acknowledged row is lost, and no row exists whose insert was reported as failed.
//  2. Only one server acknowledges commits on each timeline, and no commit is acknowledged on an older
//     timeline after a newer one has acknowledged any.
//  3. No failover happens without a reason (docs/dev/safety.md, S4). The reason must be an injected fault;
//     pgproxy's own explanation does not count.
//  4. Within a minute after the faults end, all servers are up and the standbys are streaming.
//  5. The clients' appends to a list on the primary, and their reads of it, are linearizable.
//  6. A session reads its own writes and never reads older data than before, whichever server responds.
//  7. Within hold.timeout, every statement gets a response or its connection is closed.
//  8. No pgproxy process panics or leaks memory, file descriptors or goroutines of disconnected clients.
//
// Rule 21 applies to every round too: no server goes through crash recovery or is rebuilt, unless a fault or a command
// justifies that for its host. So does rule 25: unless an operator accepts the loss, the rows that an asynchronous
// failover loses span at most failover.max_loss. So does rule 26: a read through any member, on whichever server, sees every
// commit that was acknowledged before it was sent, through any member or directly by the primary.
//
// If Day is set, three more rules apply:
//  9. An outside WAL receiver that uses a backend's name confirms no commit, and status reports everything
//     that weakens synchronous replication.
//  10. The WAL archive has no gap and no WAL that was archived after a failover had discarded it, and status
//     reports no archive problem.
//  11. A point-in-time restore of the initial base backup contains the rows that the cluster had at that time
//     and did not lose later.
type Chaos struct {
	Log func(format string, args ...any)
	// Asynchronous selects asynchronous replication. A failover may then lose rows, but only rows that the
	// old primary acknowledged after the fault or just before it (see lostWithReason). Rules 5 and 6 are
	// checked only in rounds without a failover.
	Asynchronous bool
	// Synchronous is true if pgproxy manages synchronous_standby_names (failover.synchronous). If neither
	// Synchronous nor Asynchronous is set, Prepare sets the parameter as an operator would.
	Synchronous bool
	// Day simulates a working day: each fault is combined with routine work on the servers, such as a report,
	// a migration or a backup. The servers must use DaySettings.
	Day bool
	// DropSegment removes one WAL segment from the archive at the end of a Day run, to prove that the checks
	// of rules 10 and 11 detect the gap.
	DropSegment bool
	// Upgrade is true if the members run the previous release until their first restart.
	Upgrade bool

	source  *rand.PCG
	random  *rand.Rand // draws its numbers from source
	faults  []fault
	idle    map[int]usage    // resource usage of each pgproxy process when first seen without clients, by process ID
	writers []*ledger.Writer // the writers of all rounds so far
	lost    map[rowKey]bool  // the rows lost in asynchronous failovers
	maxLoss time.Duration    // failover.max_loss

	oldMembers []int // process IDs of the members that were started with the previous release

	outsiders outsiders // hosts outside the cluster; used only if Day is set
	onlyWorks []fault   // the kinds of work that OnlyWorks has selected

	plan  *site.Plan // nil unless the installation is drawn
	key   differingKey
	slots *slotWatch // nil unless the installation has a subscriber

	tolerance time.Duration // failover.tolerance of the drawn installation
	harm      error         // the violations of rule 20 so far
}

// defaultMaxLoss is the default of failover.max_loss.
const defaultMaxLoss = time.Minute

// NewChaos returns a Chaos for the given seed. It draws from the faults named in only, or from all faults if
// only is empty.
func NewChaos(seed uint64, only []string, log func(format string, args ...any)) (*Chaos, error) {
	source := rand.NewPCG(seed, 0)
	c := &Chaos{Log: log, source: source, random: rand.New(source), idle: map[int]usage{}, lost: map[rowKey]bool{}, maxLoss: defaultMaxLoss}
	var all []string
	for _, f := range faults {
		if all = append(all, f.name); len(only) == 0 || slices.Contains(only, f.name) {
			c.faults = append(c.faults, f) // copied, because Omit modifies the slice
		}
	}
	if len(only) > len(c.faults) || len(c.faults) == 0 {
		return nil, fmt.Errorf("draw from %s: there are %s", strings.Join(only, ", "), strings.Join(all, ", "))
	}
	return c, nil
}

// Draws reports whether the named fault can be drawn.
func (c *Chaos) Draws(name string) bool {
	return slices.ContainsFunc(c.faults, func(f fault) bool { return f.name == name })
}

// Omit excludes the named fault from future draws. It returns an error if no fault remains.
func (c *Chaos) Omit(name string) error {
	c.faults = slices.DeleteFunc(c.faults, func(f fault) bool { return f.name == name })
	if len(c.faults) == 0 {
		return fmt.Errorf("draw from nothing but %s, which is left out", name)
	}
	return nil
}

// Prepare makes the cluster ready for the first round.
func (c *Chaos) Prepare(ctx context.Context, cluster *rig.Cluster) error {
	if c.Upgrade {
		for _, h := range cluster.Hosts {
			c.oldMembers = append(c.oldMembers, h.MemberProcesses()...)
		}
	}
	if c.plan != nil {
		if err := c.prepareSite(ctx, cluster); err != nil {
			return err
		}
		if hasPowerCut(*c.plan) {
			if err := checkpointAll(ctx, cluster); err != nil {
				return err
			}
		}
		return c.prepareConsumers(ctx, cluster)
	}
	if err := c.prepareReplication(ctx, cluster); err != nil || !c.Day {
		return err
	}
	return c.prepareDay(ctx, &Run{Cluster: cluster, Log: c.Log})
}

// prepareReplication enables synchronous replication, unless c.Asynchronous is set, and waits until pgproxy
// has recorded the synchronous standbys.
func (c *Chaos) prepareReplication(ctx context.Context, cluster *rig.Cluster) error {
	if c.Asynchronous {
		return nil
	}
	servers := cluster.Servers()
	if c.Synchronous {
		servers = nil
	}
	for _, h := range servers {
		for _, sql := range []string{"ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (h1, h2, h3)'", "SELECT pg_reload_conf()"} {
			if err := h.Exec(ctx, sql); err != nil {
				return err
			}
		}
	}
	return await.Poll(ctx, "the synchronous standbys are known", func(ctx context.Context) error {
		text, err := cluster.Hosts[0].PCP(ctx, "events")
		if err == nil && !strings.Contains(text, "synchronous: any 1 of ") {
			err = errors.New("no event says so")
		}
		if err != nil || c.Synchronous {
			return err
		}
		// The default first has to give way to the operator's list.
		listed, err := cluster.Hosts[0].Query(ctx, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum' AND flush_lsn IS NOT NULL")
		return errors.Join(err, await.Equal(listed, "2"))
	}, await.Limit(waitTimeout))
}

// Round injects one or two faults and returns the rule violations in err. If the round fails only by
// exceeding a time limit, Round repeats it with the same faults, unless [late.MayRepeat] forbids that. It then
// returns the first attempt's error in missed and the second attempt's in err.
func (c *Chaos) Round(ctx context.Context, cluster *rig.Cluster, number int) (missed, err error) {
	source := *c.source
	if err = c.round(ctx, cluster, number); !late.MayRepeat(err) {
		return nil, err
	}
	c.Log("  again, for it was late: %v", err)
	*c.source = source
	return err, c.round(ctx, cluster, number)
}

func (c *Chaos) round(ctx context.Context, cluster *rig.Cluster, number int) error {
	r := &Run{Cluster: cluster, Log: c.Log}
	if err := c.prepareRound(ctx, r); err != nil {
		return err
	}
	writing, stop := context.WithCancel(ctx)
	defer r.wait.Wait()
	defer stop()
	writers := r.writeEverywhere(writing, number)
	c.writers = append(c.writers, writers...)
	r.start = func(w *ledger.Writer) {
		writers, c.writers = append(writers, w), append(c.writers, w)
		r.wait.Go(func() { w.Run(writing) })
	}
	register, err := c.useRegister(ctx, writing, r, number)
	if err != nil {
		return err
	}
	if err := r.awaitAcked(ctx, time.Now(), 5); err != nil {
		return fmt.Errorf("before: %w", err)
	}
	// A client that never gets through could violate no rule.
	if err := awaitEach(ctx, writers); err != nil {
		return fmt.Errorf("before: %w", err)
	}
	if err := register.awaitStart(ctx); err != nil {
		return fmt.Errorf("before: rule 26: %w", err)
	}
	if err := c.awaitReadySlots(ctx, r); err != nil {
		return fmt.Errorf("before: %w", err)
	}
	before, err := r.events(ctx)
	if err != nil {
		return fmt.Errorf("before: %w", err)
	}
	damage, err := r.damageLines()
	if err != nil {
		return err
	}
	r.At = time.Now()
	injections, missed := c.drawAndInject(ctx, r, number)
	if missed != nil && !late.Only(missed) {
		return missed
	}
	mended := time.Now()
	if err := c.recovers(ctx, r); err != nil {
		if !late.Only(err) {
			return err
		}
		missed = errors.Join(missed, err)
		// Wait once more, so that the other rules can still be checked.
		if err := c.recovers(ctx, r); err != nil {
			stop()
			r.wait.Wait()
			checking, cancel := context.WithTimeout(ctx, lookTimeout) // the standbys may never get the rows
			defer cancel()
			return errors.Join(fmt.Errorf("rule 4: not in twice the time either: %w", late.Wrong(err)), c.keepsRows(checking, r, writers))
		}
	}
	c.Log("  all is up after %.1f s", time.Since(mended).Seconds())
	if err := afterwards(ctx, injections); err != nil {
		return err
	}
	stop()
	r.wait.Wait()
	if o := r.operator; o != nil {
		missed = errors.Join(missed, o.checkOutage(), o.checkFences(injections), o.checkConsumers(ctx, injections))
		for _, h := range o.switchedOff {
			injections = append(injections, injection{mayReplace: h.Name})
		}
	}
	errs := []error{missed, c.keepsRows(ctx, r, writers), oneServerEach(allRows(c.writers)), r.checkEvents(ctx, before, injections)}
	errs = append(errs, r.violations, r.checkDamage(damage, injections))
	return errors.Join(append(errs, c.checkRegister(ctx, r, register, len(timelines(writers)) > 1, mended), c.leaksNothing(ctx, r))...)
}

// prepareRound waits for a healthy cluster, and records its roles in r.
func (c *Chaos) prepareRound(ctx context.Context, r *Run) error {
	if c.plan != nil {
		r.operator = &operator{Run: r, chaos: c, noticed: map[string]time.Time{}}
	}
	err := c.settle(ctx, r)
	if err == nil {
		err = c.introduceKey(ctx, r)
	}
	if err != nil {
		return fmt.Errorf("before: %w", err)
	}
	return errors.Join(r.locateRoles(ctx), r.prepareTable(ctx))
}

// drawAndInject injects the faults of a round, and returns them when they have ended.
func (c *Chaos) drawAndInject(ctx context.Context, r *Run, number int) ([]injection, error) {
	if c.plan == nil {
		all := c.draw(r, number)
		return all, c.inject(ctx, r, all)
	}
	all := c.drawForSite(ctx, r, number)
	if err := r.operator.attend(ctx, all); err != nil {
		return all, errors.Join(r.operator.checkFences(all), err)
	}
	return all, nil
}

// mayLoseRows reports whether a failover in this round may lose the last acknowledged rows.
func (c *Chaos) mayLoseRows(r *Run) bool {
	return c.Asynchronous || r.operator != nil && r.operator.acceptedLoss
}

// checkTimeout limits one check of the cluster's health. On a busy machine, each query can take seconds.
const checkTimeout = 30 * time.Second

// settleTime is how long the cluster may take to become healthy after all faults have ended.
const settleTime = time.Minute

// recovers checks rule 4: the cluster becomes healthy again and writes succeed.
func (c *Chaos) recovers(ctx context.Context, r *Run) error {
	err := c.settle(ctx, r)
	if err == nil {
		err = r.awaitAcked(ctx, time.Now(), 5)
	}
	if err != nil {
		return fmt.Errorf("rule 4: %w", err)
	}
	return nil
}

// settle waits until the cluster is healthy and all members vote. It restarts any pgproxy that has exited, as
// systemd would.
func (c *Chaos) settle(ctx context.Context, r *Run) error {
	look := func(ctx context.Context) error {
		if err := restartMembers(ctx, r); err != nil {
			return err
		}
		if r.operator != nil {
			sleep.For(ctx, lookEvery)
			if err := r.operator.tend(ctx); err != nil {
				return err
			}
		}
		ctx, cancel := context.WithTimeout(ctx, checkTimeout)
		defer cancel()
		if err := r.settled(ctx); err != nil {
			return err
		}
		return r.membersVote(ctx)
	}
	return await.Poll(ctx, "the cluster has settled", look, await.Limit(settleTime))
}

// membersVote returns an error unless every member is the leader or a follower. A member that lost its
// data_dir must be a voter again before the next round, because a second such loss would leave no majority.
func (r *Run) membersVote(ctx context.Context) error {
	text, err := r.Hosts[0].PCP(ctx, "-o", "json", "watchdog")
	if err != nil {
		return err
	}
	var watchdog struct{ Members []clusterstatus.Member }
	if err := json.Unmarshal([]byte(text), &watchdog); err != nil {
		return fmt.Errorf("read members: %w", err)
	}
	for _, m := range watchdog.Members {
		if !m.Votes() {
			return fmt.Errorf("member %s is %s", m.Name, m.State)
		}
	}
	return nil
}

// End checks that the rows of all rounds still exist. If c.Day is set, it also checks that the base backup
// can be restored.
func (c *Chaos) End(ctx context.Context, cluster *rig.Cluster) error {
	r := &Run{Cluster: cluster, Log: c.Log, At: time.Now()}
	if err := errors.Join(c.keepsRows(ctx, r, c.writers), c.key.checkReported(), c.harm); err != nil || !c.Day {
		return err
	}
	return c.checkBackup(ctx, r)
}

// everywhere returns functions that create client configurations. The key "" connects to the virtual IP. Each
// other key is the name of a host with a server, and connects from that host to its own pgproxy.
func (r *Run) everywhere() map[string]func() *pgx.ConnConfig {
	all := map[string]func() *pgx.ConnConfig{"": r.throughVIP}
	for _, h := range r.Servers() {
		all[h.Name] = func() *pgx.ConnConfig {
			cfg := r.ClientConfig(h.IP, rig.ProxyPort, connectTimeout)
			cfg.DialFunc = h.Net.DialContext
			return cfg
		}
	}
	return all
}

// writeEverywhere starts one writer for each entry of everywhere and returns them. The writer that uses the
// virtual IP becomes r.Writer.
func (r *Run) writeEverywhere(ctx context.Context, number int) []*ledger.Writer {
	name := fmt.Sprintf("chaos-%d-%d", time.Now().UnixNano(), number)
	var all []*ledger.Writer
	for host, config := range r.everywhere() {
		if host == "" {
			r.Writer = NewWriter(name, pace, config)
			all = append(all, r.Writer)
		} else {
			all = append(all, NewWriter(name+"-"+host, 4*pace, config))
		}
	}
	for _, w := range all {
		r.wait.Go(func() { w.Run(ctx) })
	}
	return all
}

// keepsRows checks rule 1: no acknowledged row is lost, and no failed row exists. It also checks that the
// standbys have the same rows as the primary.
func (c *Chaos) keepsRows(ctx context.Context, r *Run, writers []*ledger.Writer) error {
	primaries := r.Primaries(ctx)
	if len(primaries) != 1 {
		return fmt.Errorf("rule 2: the primaries are %s", names(primaries))
	}
	var errs []error
	for _, w := range writers {
		a, err := w.Account(ctx, primaries[0].QueryApp, r.At)
		if err != nil {
			return err
		}
		a.Lost = slices.DeleteFunc(a.Lost, func(row ledger.Row) bool { return c.lost[keyOf(row)] })
		mayLose := c.mayLoseRows(r) || strings.HasSuffix(w.Name(), commitsLocally)
		if mayLose && len(a.Lost) > 0 && lostWithReason(a.Lost, r.At, timelines(writers)) {
			c.Log("  %d rows of %s are lost, acknowledged within %.1f s", len(a.Lost), w.Name(), a.Lost[len(a.Lost)-1].Done.Sub(a.Lost[0].Done).Seconds())
			if c.Asynchronous && (r.operator == nil || !r.operator.acceptedLoss) {
				errs = append(errs, checkSpan(a.Lost, c.maxLoss))
			}
			for _, row := range a.Lost {
				c.lost[keyOf(row)] = true
			}
			a.Lost = nil
		}
		if len(a.Lost)+len(a.Ghosts)+len(a.Duplicated) > 0 {
			errs = append(errs, fmt.Errorf("rule 1: %s: %s", w.Name(), &a))
		}
	}
	return errors.Join(append(errs, r.sameEverywhere(ctx, primaries[0]))...)
}

// lostWithReason reports whether an asynchronous failover explains all of the lost rows. Each row must have
// been acknowledged on an earlier timeline than the last, and no more than a second before the fault.
func lostWithReason(lost []ledger.Row, broken time.Time, timelines []string) bool {
	return !slices.ContainsFunc(lost, func(row ledger.Row) bool {
		return row.Done.Before(broken.Add(-time.Second)) || row.Timeline() == timelines[len(timelines)-1]
	})
}

// timelines returns the timelines on which rows were acknowledged, in ascending order.
func timelines(writers []*ledger.Writer) []string {
	var all []string
	for _, w := range writers {
		for _, row := range w.Acked() {
			all = append(all, row.Timeline())
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// oneServerEach checks rule 2: only one server acknowledged rows on each timeline, and no older timeline
// acknowledged a row that was sent after the first acknowledgment on a newer one.
func oneServerEach(rows []ledger.Row) error {
	rows = slices.DeleteFunc(rows, func(r ledger.Row) bool { return r.Outcome != ledger.Acked })
	server := map[string]string{}   // the acknowledging server, by timeline
	first := map[string]time.Time{} // time of the first acknowledgment, by timeline
	for _, row := range rows {
		host, timeline := row.Address(), row.Timeline()
		if before, known := server[timeline]; known && before != host {
			return fmt.Errorf("rule 2: %s and %s have acknowledged rows on timeline %s", before, host, timeline)
		}
		server[timeline] = host
		if at, known := first[timeline]; !known || row.Done.Before(at) {
			first[timeline] = row.Done
		}
	}
	for _, row := range rows {
		for next, at := range first {
			if next > row.Timeline() && row.Sent.After(at) {
				return fmt.Errorf("rule 2: %s has acknowledged a row that was sent at %s; timeline %s had one since %s",
					row.Server, row.Sent.Format(stamp), next, at.Format(stamp))
			}
		}
	}
	return nil
}

// checkEvents checks rules 3 and 23 for the events since the last one in before.
func (r *Run) checkEvents(ctx context.Context, before []event, injections []injection) error {
	events, err := r.events(ctx)
	if err != nil {
		return err
	}
	since := before[len(before)-1].Epoch
	if err = failoversJustified(events, since, injections); r.operator == nil { // Drawn installations also get harmful settings.
		err = errors.Join(err, alarmsJustified(events, since, injections))
	}
	return err
}

// alarmsJustified returns an error if a server was reported as not ready after the epoch since, although no disk had a fault.
func alarmsJustified(events []event, since uint64, injections []injection) error {
	i := slices.IndexFunc(events, func(e event) bool { return e.Epoch > since && e.Kind == "trouble" && e.Problem == "not_ready" })
	if i < 0 || slices.ContainsFunc(injections, func(s injection) bool { return strings.HasPrefix(s.part, "disk of ") }) {
		return nil
	}
	return fmt.Errorf("rule 23: a false alarm for %s: %s", events[i].Backend, events[i].Text)
}

// event is an entry in the JSON output of the command "events".
type event struct {
	At            time.Time // taken from the leader's clock, which a fault may have changed
	Epoch         uint64
	Backend, Text string
	Kind, Problem string
}

// events returns the recent events, as reported by the member that holds the virtual IP.
func (r *Run) events(ctx context.Context) ([]event, error) {
	holders, err := r.Holders()
	if err != nil || len(holders) != 1 {
		return nil, fmt.Errorf("%d holders (%w)", len(holders), err)
	}
	text, err := holders[0].PCP(ctx, "-o", "json", "events")
	if err != nil {
		return nil, err
	}
	var events []event
	if err := json.Unmarshal([]byte(text), &events); err != nil {
		return nil, fmt.Errorf("read events: %w", err)
	}
	if len(events) == 0 {
		return nil, errors.New("there are no events")
	}
	return events, nil
}

// failoversJustified returns an error if a failover began after the epoch since and none of the injections
// justifies replacing that server.
func failoversJustified(events []event, since uint64, injections []injection) error {
	for _, e := range events {
		if e.Epoch <= since || !strings.HasPrefix(e.Text, "failover begins") {
			continue
		}
		if !slices.ContainsFunc(injections, func(s injection) bool { return s.mayReplace == e.Backend }) {
			return fmt.Errorf("rule 3: %s was replaced at %s: %s", e.Backend, e.At.Format(stamp), e.Text)
		}
	}
	return nil
}
