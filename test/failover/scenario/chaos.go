package scenario

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// Chaos breaks things in an order that its seed decides, while clients write on every host, and looks
// after each round whether a rule was broken:
//  1. No row is lost that was acknowledged, and none is there whose client was told that it is not.
//  2. Each timeline has one server that acknowledges, and none does on an older one when a newer one has.
//  3. No server is replaced without a reason (docs/failover.md, S4), by what was done to it and not by what
//     pgproxy says.
//  4. Left alone, all is up and streaming again, within a minute.
//  5. What clients append to a list on the primary, and read there, has one order that explains all answers.
//  6. A session reads what it has written, and never goes back in time, whichever server answers.
//  7. A statement has an answer, or its connection is closed, within hold.timeout.
//  8. No pgproxy panics, or keeps memory, descriptors or goroutines of clients that have gone.
//
// A day of work has three more rules:
//  9. A stranger with a backend's name confirms no commit, and status reports whatever weakens the guarantee.
//  10. The WAL archive has no hole, and no WAL that was archived after a failover had discarded it, and status has no problem with it.
//  11. The base backup from the start, restored to a point in time, has the rows that the cluster had then and has kept.
type Chaos struct {
	Log func(format string, args ...any)
	// Asynchronous has commits wait for no standby. Then a failover may lose rows: only those of the primary that was
	// replaced, and none from before it was broken (lostWithReason). Rules 5 and 6 hold for rounds without a failover.
	Asynchronous bool
	// Synchronous has pgproxy itself keep synchronous_standby_names (failover.synchronous). Otherwise an operator has set it.
	Synchronous bool
	// Day combines each fault with ordinary work on the servers, which have DaySettings.
	Day bool
	// DropSegment removes one segment from the archive at the end of a day, to show that rules 10 and 11 notice it.
	DropSegment bool

	source  *rand.PCG
	random  *rand.Rand // of source
	faults  []fault
	idle    map[int]usage              // of each pgproxy when it was seen first without clients, by its process
	writers []*Writer                  // of all rounds
	lost    map[*Writer]map[int64]bool // rows that asynchronous replication has lost

	outsiders outsiders // of a day
	onlyWorks []fault   // the kinds of work that OnlyWorks has selected
}

// NewChaos returns the chaos of a seed. It draws from the faults of these names, or from all.
func NewChaos(seed uint64, only []string, log func(format string, args ...any)) (*Chaos, error) {
	source := rand.NewPCG(seed, 0)
	c := &Chaos{Log: log, source: source, random: rand.New(source), idle: map[int]usage{}, lost: map[*Writer]map[int64]bool{}}
	var all []string
	for _, f := range faults {
		if all = append(all, f.name); len(only) == 0 || slices.Contains(only, f.name) {
			c.faults = append(c.faults, f) // a slice of its own: Omit changes it
		}
	}
	if len(only) > len(c.faults) || len(c.faults) == 0 {
		return nil, fmt.Errorf("draw from %s: there are %s", strings.Join(only, ", "), strings.Join(all, ", "))
	}
	return c, nil
}

// Draws tells whether a fault may be drawn.
func (c *Chaos) Draws(name string) bool {
	return slices.ContainsFunc(c.faults, func(f fault) bool { return f.name == name })
}

// Omit draws a fault no more.
func (c *Chaos) Omit(name string) error {
	c.faults = slices.DeleteFunc(c.faults, func(f fault) bool { return f.name == name })
	if len(c.faults) == 0 {
		return fmt.Errorf("draw from nothing but %s, which is left out", name)
	}
	return nil
}

// Prepare makes the cluster ready for the first round.
func (c *Chaos) Prepare(ctx context.Context, cluster *rig.Cluster) error {
	if err := c.prepareReplication(ctx, cluster); err != nil || !c.Day {
		return err
	}
	return c.prepareDay(ctx, &Run{Cluster: cluster, Log: c.Log})
}

// prepareReplication has commits wait for a standby, and waits until pgproxy knows that.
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
	return eventually(ctx, "the synchronous standbys are known", func(ctx context.Context) error {
		text, err := cluster.Hosts[0].PCP(ctx, "events")
		if err == nil && !strings.Contains(text, "synchronous: any 1 of ") {
			err = errors.New("no event says so")
		}
		return err
	})
}

// Round strikes once or twice and returns the rules that were broken. Where only a bound was missed it does the same
// again, and returns what that was, too.
func (c *Chaos) Round(ctx context.Context, cluster *rig.Cluster, number int) (missed, err error) {
	source := *c.source
	if err = c.round(ctx, cluster, number); !late.Only(err) {
		return nil, err
	}
	c.Log("  again, for it was late: %v", err)
	*c.source = source
	return err, c.round(ctx, cluster, number)
}

func (c *Chaos) round(ctx context.Context, cluster *rig.Cluster, number int) error {
	r := &Run{Cluster: cluster, Log: c.Log}
	if err := c.settle(ctx, r); err != nil {
		return fmt.Errorf("before: %w", err)
	}
	if err := errors.Join(r.look(ctx), r.prepareTable(ctx)); err != nil {
		return err
	}
	writing, stop := context.WithCancel(ctx)
	defer r.wait.Wait()
	defer stop()
	writers := r.writeEverywhere(writing, number)
	c.writers = append(c.writers, writers...)
	r.start = func(w *Writer) {
		writers, c.writers = append(writers, w), append(c.writers, w)
		r.wait.Go(func() { w.Run(writing) })
	}
	clients, err := c.useRegister(ctx, writing, r, number)
	if err != nil {
		return err
	}
	if err := r.awaitAcked(ctx, time.Now(), 5); err != nil {
		return fmt.Errorf("before: %w", err)
	}
	before, err := r.events(ctx)
	if err != nil {
		return fmt.Errorf("before: %w", err)
	}
	r.At = time.Now()
	strikes := c.draw(r, number)
	missed := c.strike(ctx, r, strikes)
	if missed != nil && !late.Only(missed) {
		return missed
	}
	mended := time.Now()
	if err := c.recovers(ctx, r); err != nil {
		if !late.Only(err) {
			return err
		}
		missed = errors.Join(missed, err)
		if err := c.recovers(ctx, r); err != nil { // to see whether it has broken another rule
			return fmt.Errorf("rule 4: not in twice the time either: %w", late.Wrong(err))
		}
	}
	c.Log("  all is up after %.1f s", time.Since(mended).Seconds())
	if err := afterwards(ctx, strikes); err != nil {
		return err
	}
	stop()
	r.wait.Wait()
	errs := []error{missed, c.keepsRows(ctx, r, writers), oneServerEach(c.writers), r.replacedWithReason(ctx, before, strikes)}
	var history []op
	for _, client := range clients {
		history = append(history, client.history...)
	}
	if !c.Asynchronous || len(timelines(writers)) == 1 {
		errs = append(errs, linearizable(history), readsOwnWrites(history))
	}
	return errors.Join(append(errs, answered(history, mended), c.leaksNothing(ctx, r))...)
}

// looking bounds one look at whether all is up. A machine that is busy with other things needs seconds for each
// question.
const looking = 30 * time.Second

// settleTime is what a cluster has for that after everything was mended.
const settleTime = time.Minute

// recovers is rule 4.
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

// settle waits until all is as it should be. A pgproxy that has ended is started again, as systemd does.
func (c *Chaos) settle(ctx context.Context, r *Run) error {
	look := func(ctx context.Context) error {
		if err := restartMembers(ctx, r); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, looking)
		defer cancel()
		if err := r.settled(ctx); err != nil {
			return err
		}
		return r.membersVote(ctx)
	}
	return late.Within(ctx, settleTime, func(ctx context.Context) error { return rig.Poll(ctx, "the cluster has settled", look) })
}

// membersVote tells whether a member is missing, or has not been taken in again after it had forgotten all:
// a second one that forgets would leave no majority.
func (r *Run) membersVote(ctx context.Context) error {
	text, err := r.Hosts[0].PCP(ctx, "-o", "json", "watchdog")
	if err != nil {
		return err
	}
	var watchdog struct {
		Members []struct{ Name, State string }
	}
	if err := json.Unmarshal([]byte(text), &watchdog); err != nil {
		return fmt.Errorf("read members: %w", err)
	}
	for _, m := range watchdog.Members {
		if m.State != "leader" && m.State != "follower" {
			return fmt.Errorf("member %s is %s", m.Name, m.State)
		}
	}
	return nil
}

// End checks that the rows of all rounds are there, and after a day of work that the backup restores.
func (c *Chaos) End(ctx context.Context, cluster *rig.Cluster) error {
	r := &Run{Cluster: cluster, Log: c.Log, At: time.Now()}
	if err := c.keepsRows(ctx, r, c.writers); err != nil || !c.Day {
		return err
	}
	return c.checkBackup(ctx, r)
}

// everywhere returns how clients connect to the address, and on each host with a server to the pgproxy there.
func (r *Run) everywhere() map[string]func() *pgx.ConnConfig {
	all := map[string]func() *pgx.ConnConfig{"": func() *pgx.ConnConfig {
		return r.ClientConfig(r.VIP, rig.ProxyPort, connectTimeout)
	}}
	for _, h := range r.Servers() {
		all[h.Name] = func() *pgx.ConnConfig {
			cfg := r.ClientConfig(h.IP, rig.ProxyPort, connectTimeout)
			cfg.DialFunc = h.Net.DialContext
			return cfg
		}
	}
	return all
}

// writeEverywhere starts writers. The first one uses the address.
func (r *Run) writeEverywhere(ctx context.Context, number int) []*Writer {
	name := fmt.Sprintf("chaos-%d-%d", time.Now().UnixNano(), number)
	var all []*Writer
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

// useRegister starts clients of one register.
func (c *Chaos) useRegister(ctx, writing context.Context, r *Run, number int) ([]*registerClient, error) {
	name := fmt.Sprintf("round %d, %s", number, time.Now().Format(stamp)) // it may be the second try
	conn, err := pgx.ConnectConfig(ctx, r.ClientConfig(r.VIP, rig.ProxyPort, patience))
	if err != nil {
		return nil, fmt.Errorf("make a register: %w", err)
	}
	defer hangUp(conn)
	for _, sql := range []string{registers, "INSERT INTO registers VALUES ('" + name + "', '')"} {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return nil, fmt.Errorf("make a register: %w", err)
		}
	}
	var all []*registerClient
	everywhere := r.everywhere()
	for _, host := range slices.Sorted(maps.Keys(everywhere)) {
		client := &registerClient{
			name: cmp.Or(host, "vip"), register: name, config: everywhere[host],
			random: rand.New(rand.NewPCG(c.random.Uint64(), 0)),
		}
		all = append(all, client)
		r.wait.Go(func() { client.run(writing) })
	}
	return all, nil
}

// keepsRows is rule 1.
func (c *Chaos) keepsRows(ctx context.Context, r *Run, writers []*Writer) error {
	primaries := r.Primaries(ctx)
	if len(primaries) != 1 {
		return fmt.Errorf("rule 2: the primaries are %s", names(primaries))
	}
	var errs []error
	for _, w := range writers {
		a, err := r.account(ctx, w, primaries[0])
		if err != nil {
			return err
		}
		a.Lost = slices.DeleteFunc(a.Lost, func(row Row) bool { return c.lost[w][row.ID] })
		if (c.Asynchronous || w.commitsLocally) && len(a.Lost) > 0 && lostWithReason(a.Lost, r.At, timelines(writers)) {
			c.Log("  %d rows of %s are lost, acknowledged within %.1f s", len(a.Lost), w.name, a.Lost[len(a.Lost)-1].Done.Sub(a.Lost[0].Done).Seconds())
			if c.lost[w] == nil {
				c.lost[w] = map[int64]bool{}
			}
			for _, row := range a.Lost {
				c.lost[w][row.ID] = true
			}
			a.Lost = nil
		}
		if len(a.Lost)+len(a.Ghosts) > 0 {
			errs = append(errs, fmt.Errorf("rule 1: %s: %s", w.name, &a))
		}
	}
	return errors.Join(append(errs, r.sameEverywhere(ctx, primaries[0]))...)
}

// lostWithReason reports whether an asynchronous failover explains lost rows: they were acknowledged after something
// was broken, or just before, on a timeline that was left.
func lostWithReason(lost []Row, broken time.Time, timelines []string) bool {
	return !slices.ContainsFunc(lost, func(row Row) bool {
		return row.Done.Before(broken.Add(-time.Second)) || row.timeline() == timelines[len(timelines)-1]
	})
}

// timelines are those on which rows were acknowledged, in order.
func timelines(writers []*Writer) []string {
	var all []string
	for _, w := range writers {
		rows, _, _ := w.Rows()
		for _, row := range rows {
			if row.Outcome == Acked {
				all = append(all, row.timeline())
			}
		}
	}
	slices.Sort(all) // eight hexadecimal digits each
	return slices.Compact(all)
}

// oneServerEach is rule 2.
func oneServerEach(writers []*Writer) error {
	var rows []Row
	for _, w := range writers {
		all, _, _ := w.Rows()
		rows = append(rows, slices.DeleteFunc(all, func(r Row) bool { return r.Outcome != Acked })...)
	}
	server := map[string]string{}   // of a timeline
	first := map[string]time.Time{} // acknowledgement on it
	for _, row := range rows {
		host, timeline, _ := strings.Cut(row.Server, "/")
		if before, known := server[timeline]; known && before != host {
			return fmt.Errorf("rule 2: %s and %s have acknowledged rows on timeline %s", before, host, timeline)
		}
		server[timeline] = host
		if at, known := first[timeline]; !known || row.Done.Before(at) {
			first[timeline] = row.Done
		}
	}
	for _, row := range rows {
		_, timeline, _ := strings.Cut(row.Server, "/")
		for next, at := range first {
			if next > timeline && row.Sent.After(at) { // eight hexadecimal digits each
				return fmt.Errorf("rule 2: %s has acknowledged a row that was sent at %s; timeline %s had one since %s",
					row.Server, row.Sent.Format(stamp), next, at.Format(stamp))
			}
		}
	}
	return nil
}

// replacedWithReason is rule 3.
func (r *Run) replacedWithReason(ctx context.Context, before []event, strikes []strike) error {
	events, err := r.events(ctx)
	if err != nil {
		return err
	}
	return haveReasons(events, before[len(before)-1].Epoch, strikes)
}

// event is one that pgproxy-pcp tells.
type event struct {
	At            time.Time // by the clock of who led, which may have been wrong
	Epoch         uint64
	Backend, Text string
}

// events are the last ones, by who holds the address.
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

// haveReasons looks for a strike for each server that was replaced since an epoch.
func haveReasons(events []event, since uint64, strikes []strike) error {
	for _, e := range events {
		if e.Epoch <= since || !strings.HasPrefix(e.Text, "failover begins") {
			continue
		}
		if !slices.ContainsFunc(strikes, func(s strike) bool { return s.excuses == e.Backend }) {
			return fmt.Errorf("rule 3: %s was replaced at %s: %s", e.Backend, e.At.Format(stamp), e.Text)
		}
	}
	return nil
}
