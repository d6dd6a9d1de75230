package scenario

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// waitTimeout is the general limit for every wait in a scenario. It is generous on purpose: the targets for
// failover times are in Scenario.Bar.
const waitTimeout = 90 * time.Second

// Scenario describes one failure or operation, and how to run it on a cluster.
type Scenario struct {
	Name string
	What string
	Rare bool // the scenario is slow or the failure is rare, so short test runs skip it

	// Arrange puts the cluster into the state that the scenario starts from. It is nil if any healthy state
	// will do.
	Arrange func(ctx context.Context, r *Run) error
	// Arranged reports whether the cluster is still in the state that Arrange set up. If it is not, Arrange
	// is called again. Arranged may be nil.
	Arranged func(r *Run) bool
	// Break injects the failure, checks the required reaction, and returns when the writer can write again.
	Break func(ctx context.Context, r *Run) error
	// Mend repairs what pgproxy cannot repair itself, such as a cut link. It may be nil.
	Mend func(ctx context.Context, r *Run) error

	Seamless bool          // no statement may fail and no session may be lost
	Lossless bool          // no acknowledged row may be lost, even on the old primary
	Bar      time.Duration // target for the median time without writes; zero if there is none
	// GiveUp is the writer's statement timeout. Zero means statementTimeout. It is ignored if Seamless is
	// set; the timeout is then waitTimeout.
	GiveUp time.Duration
	// Rig adjusts the cluster options for a scenario that needs a cluster of its own. It is nil if the
	// scenario can share a cluster.
	Rig func(*rig.Options)
	// Servers is the minimum number of servers that the scenario needs. Zero means two.
	Servers int
	// Clients is the number of additional writers. Each inserts one row per second.
	Clients int
}

// Run is one execution of a scenario.
type Run struct {
	*rig.Cluster
	Writer *ledger.Writer
	Log    func(format string, args ...any)

	Primary *rig.Host // the primary before the failure
	lost    *rig.Host // an earlier primary that this run has already killed, or nil
	Holder  *rig.Host // the holder of the virtual IP before the failure
	Leader  *rig.Host
	At      time.Time // time of the failure; see Broken

	quiet    time.Time // start of the repair phase, in which the writer must see no error
	sessions int       // number of sessions that the writer had opened by the time quiet

	lostSessions int // number of sessions that clients other than the writers have lost

	operator *operator // nil unless the installation is drawn

	violations error // what an injection has found wrong without ending its round

	exited []*rig.Host // hosts whose member startEnded has started

	marks   []Mark
	readers []*Reader
	extra   []*ledger.Writer
	wait    sync.WaitGroup
	start   func(*ledger.Writer) // starts an additional writer, which stops when the run ends
}

// Mark is a milestone of a run, such as the election of a new leader, whose time is reported in addition to
// the time without writes.
type Mark struct {
	What  string
	After time.Duration // time since the failure
}

// Result holds the measurements of one run.
type Result struct {
	Account ledger.Account
	Marks   []Mark
}

// String formats the account, followed by one line with the marks.
func (r *Result) String() string {
	var b strings.Builder
	b.WriteString(r.Account.String())
	for i, m := range r.Marks {
		sep := ", "
		if i == 0 {
			sep = "\n  "
		}
		fmt.Fprintf(&b, "%s%s after %.2f s", sep, m.What, m.After.Seconds())
	}
	return b.String()
}

// Execute runs the scenario on a healthy cluster. If it succeeds, the cluster is healthy again afterwards.
// The number becomes part of the writer's name, which distinguishes the rows of different runs.
func (s *Scenario) Execute(ctx context.Context, c *rig.Cluster, number int, log func(format string, args ...any)) (_ Result, err error) {
	r := &Run{Cluster: c, Log: log}
	if err := r.settle(ctx); err != nil {
		return Result{}, fmt.Errorf("before: %w", err)
	}
	if err := r.arrange(ctx, s); err != nil {
		return Result{}, fmt.Errorf("arrange: %w", err)
	}
	if err := r.prepareTable(ctx); err != nil {
		return Result{}, err
	}
	defer func() { // runs after the writers have stopped
		if late.Only(err) {
			err = errors.Join(err, r.checkAfterTimeout(ctx, s))
		}
	}()
	writing, stop := context.WithCancel(ctx)
	defer r.wait.Wait()
	defer stop()
	r.start = func(w *ledger.Writer) {
		r.extra = append(r.extra, w)
		r.wait.Go(func() { w.Run(writing) })
	}
	r.Writer = NewWriter(fmt.Sprintf("%s-%d-%d", s.Name, os.Getpid(), number), pace, r.throughVIP)
	r.Writer.SetTimeout(cmp.Or(s.GiveUp, statementTimeout))
	if s.Seamless { // a slow statement on a busy machine must not count as a failure
		r.Writer.SetTimeout(waitTimeout)
	}
	r.wait.Go(func() { r.Writer.Run(writing) })
	if s.Seamless {
		r.read(writing)
	}
	for i := range s.Clients {
		r.start(NewWriter(fmt.Sprintf("%s-%d", r.Writer.Name(), i), time.Second, r.throughVIP))
	}
	if err := r.awaitAcked(ctx, time.Now(), 20); err != nil {
		return Result{}, fmt.Errorf("before: %w", err)
	}
	r.At = time.Now()
	if err := s.Break(ctx, r); err != nil {
		return Result{}, err
	}
	r.Writer.SetTimeout(waitTimeout) // from here on, a slow statement must not count as a failure
	if err := r.awaitAcked(ctx, time.Now(), 20); err != nil {
		return Result{}, fmt.Errorf("afterwards: %w", err)
	}
	r.quiet = time.Now()
	_, r.sessions, _ = r.Writer.Rows()
	if s.Mend != nil {
		if err := s.Mend(ctx, r); err != nil {
			return Result{}, fmt.Errorf("mend: %w", err)
		}
	}
	if err := r.settle(ctx); err != nil {
		return Result{}, fmt.Errorf("afterwards: %w", err)
	}
	r.mark("settled")
	if err := r.awaitAcked(ctx, time.Now(), 5); err != nil {
		return Result{}, fmt.Errorf("afterwards: %w", err)
	}
	stop()
	r.wait.Wait()
	return r.result(ctx, s)
}

// arrange puts the cluster into the scenario's starting state and records the hosts of the primary, the
// virtual IP and the leader.
func (r *Run) arrange(ctx context.Context, s *Scenario) error {
	for range 10 {
		if s.Arrange != nil {
			if err := s.Arrange(ctx, r); err != nil {
				return err
			}
			if err := r.settle(ctx); err != nil {
				return err
			}
		}
		if err := r.locateRoles(ctx); err != nil {
			return err
		}
		if s.Arranged == nil || s.Arranged(r) {
			return nil
		}
	}
	return errors.New("another member leads each time")
}

// Broken records the current time as the time of the failure. A scenario calls it if the failure occurs later
// than the start of Break.
func (r *Run) Broken() { r.At = time.Now() }

// mark records a milestone and the time that has passed since the failure.
func (r *Run) mark(what string) { r.marks = append(r.marks, Mark{what, time.Since(r.At)}) }

// locateRoles sets r.Primary, r.Holder and r.Leader from the running cluster.
func (r *Run) locateRoles(ctx context.Context) error {
	primaries := r.Primaries(ctx)
	holders, err := r.Holders()
	// A missing leader is reported below, together with the other roles.
	_ = await.Poll(ctx, "a member leads", func(ctx context.Context) error {
		if r.Leader = r.Cluster.Leader(ctx); r.Leader == nil {
			return errors.New("an election is in progress")
		}
		return nil
	}, await.Limit(waitTimeout))
	if err != nil || len(primaries) != 1 || len(holders) != 1 || r.Leader == nil {
		return fmt.Errorf("look: %d primaries, %d holders, leader %v (%w)", len(primaries), len(holders), r.Leader != nil, err)
	}
	r.Primary, r.Holder = primaries[0], holders[0]
	r.Log("primary %s, holder %s, leader %s", r.Primary.Name, r.Holder.Name, r.Leader.Name)
	return nil
}

// throughVIP returns the configuration of a client that connects to the virtual IP.
func (r *Run) throughVIP() *pgx.ConnConfig {
	return r.ServiceConfig(connectTimeout)
}

// prepareTable creates the writers' table through the virtual IP.
func (r *Run) prepareTable(ctx context.Context) error {
	if err := connectWith(r.throughVIP).Exec(ctx, ledger.Table); err != nil {
		return fmt.Errorf("make table: %w", err)
	}
	return nil
}

func (r *Run) awaitAcked(ctx context.Context, after time.Time, count int) error {
	return late.Within(ctx, waitTimeout, func(ctx context.Context) error { return r.Writer.AwaitAcked(ctx, after, count) })
}

// lastAcked returns the last row that was acknowledged through the virtual IP.
func (r *Run) lastAcked() ledger.Row {
	for _, row := range slices.Backward(r.Writer.Attempts()) {
		if row.Outcome == ledger.Acked {
			return row
		}
	}
	return ledger.Row{}
}

// awaitFirstWrite waits until a row that was sent after the failure is acknowledged.
func (r *Run) awaitFirstWrite(ctx context.Context) error {
	if err := r.awaitAcked(ctx, r.At, 1); err != nil {
		return err
	}
	r.mark("first acknowledged")
	return nil
}

// settle waits until the cluster is healthy, as defined by settled.
func (r *Run) settle(ctx context.Context) error {
	return await.Poll(ctx, "the cluster has settled", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		return r.settled(ctx)
	}, await.Limit(waitTimeout))
}

// settled returns nil if the cluster is healthy: there is one primary and all other servers stream from it,
// one host holds each virtual IP, there is a leader, every member is part of the majority, and the holder
// reports all servers as up. Otherwise the error describes the first unmet condition.
func (r *Run) settled(ctx context.Context) error {
	for _, h := range r.Hosts {
		if len(h.MemberProcesses()) != 1 {
			return fmt.Errorf("%d pgproxies run on %s", len(h.MemberProcesses()), h.Name)
		}
	}
	primaries := r.Primaries(ctx)
	if len(primaries) > 1 {
		return late.Wrong(fmt.Errorf("%d servers are primaries: %s", len(primaries), names(primaries)))
	}
	if len(primaries) == 0 {
		return errors.New("no server is a primary")
	}
	for _, h := range r.Servers() {
		if h == primaries[0] {
			continue
		}
		n, err := primaries[0].Query(ctx, "SELECT count(*) FROM pg_stat_replication WHERE "+isStandby(h))
		if err != nil {
			return err
		}
		if n == "0" {
			return fmt.Errorf("%s does not stream from %s", h.Name, primaries[0].Name)
		}
	}
	for _, vip := range r.VIPs() {
		holders, err := r.HoldersOf(vip)
		if err != nil {
			return err
		}
		if len(holders) > 1 {
			return late.Wrong(fmt.Errorf("%d hosts have the address %s: %s", len(holders), vip, names(holders)))
		}
		if len(holders) == 0 {
			return fmt.Errorf("no host has the address %s", vip)
		}
	}
	if r.Cluster.Leader(ctx) == nil {
		return errors.New("no member leads")
	}
	for _, h := range r.Hosts { // a member that lost its data_dir cannot vote for a few seconds
		if in, err := h.Metric(ctx, "pgproxy_watchdog_quorum"); err != nil || in != 1 {
			return errors.Join(fmt.Errorf("%s is not part of the majority", h.Name), err)
		}
	}
	return r.ShowsPrimary(ctx, primaries[0])
}

func names(hosts []*rig.Host) string {
	var all []string
	for _, h := range hosts {
		all = append(all, h.Name)
	}
	return strings.Join(all, ", ")
}

// result checks the writers' rows against the primary and compares the standbys with the primary. It also
// checks the errors that the writer and the readers saw.
func (r *Run) result(ctx context.Context, s *Scenario) (Result, error) {
	primaries := r.Primaries(ctx)
	if len(primaries) != 1 {
		return Result{}, fmt.Errorf("%d servers are primaries: %s", len(primaries), names(primaries))
	}
	primary := primaries[0]
	res := Result{Marks: r.marks}
	var errs []error
	writers := append([]*ledger.Writer{r.Writer}, r.extra...)
	first := r.firstOfNext(writers)
	for _, w := range writers {
		a, err := w.Account(ctx, primary.QueryApp, r.At)
		if err != nil {
			return res, err
		}
		if w == r.Writer {
			res.Account = a
			res.Account.Sessions += r.lostSessions
		}
		errs = append(errs, r.judge(s, w, &a, first))
	}
	if err := r.sameEverywhere(ctx, primary); err != nil {
		errs = append(errs, err)
	}
	errs = append(errs, r.checkUndisturbed())
	for _, reader := range r.readers {
		errs = append(errs, reader.judge())
	}
	return res, errors.Join(errs...)
}

// checkAfterTimeout is called if a run has exceeded a time limit. It checks for violations that a slow
// machine cannot explain, such as lost rows or two servers that acknowledged commits.
func (r *Run) checkAfterTimeout(ctx context.Context, s *Scenario) error {
	if r.Writer == nil {
		return nil
	}
	writers := append([]*ledger.Writer{r.Writer}, r.extra...)
	if err := oneServerEach(allRows(writers)); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	primaries := r.Primaries(ctx)
	if len(primaries) != 1 { // there is no primary to query, or the old one is still cut off
		return nil
	}
	first := r.firstOfNext(writers)
	var errs []error
	for _, w := range writers {
		if a, err := w.Account(ctx, primaries[0].QueryApp, r.At); err == nil {
			errs = append(errs, r.judgeRows(s, w, &a, first))
		}
	}
	return errors.Join(errs...)
}

// judge returns an error if a writer's account violates the scenario's requirements.
func (r *Run) judge(s *Scenario, w *ledger.Writer, a *ledger.Account, first time.Time) error {
	err := r.judgeRows(s, w, a, first)
	if s.Seamless && w == r.Writer && len(a.Failed)+len(a.Unknown)+a.Sessions > 0 {
		err = errors.Join(err, fmt.Errorf("clients have noticed: %s", a))
	}
	return err
}

// judgeRows returns an error for rows that were wrongly lost, and for rows that exist although their insert
// failed. With asynchronous replication, rows that the old primary acknowledged may be lost, unless the
// scenario is Lossless. That applies only to rows sent before first, the time of the new primary's first
// acknowledgment. After that time, the old primary must not acknowledge anything.
func (r *Run) judgeRows(s *Scenario, w *ledger.Writer, a *ledger.Account, first time.Time) error {
	var errs []error
	for _, row := range a.Lost {
		old := row.Address() == r.Primary.IP || r.lost != nil && row.Address() == r.lost.IP && row.Done.Before(r.At)
		if s.Lossless || !old || row.Sent.After(first) { // uses Sent, because a busy machine can delay Done
			errs = append(errs, fmt.Errorf("row %d of %s is lost, that %s acknowledged at %s; the next primary did so from %s on",
				row.ID, w.Name(), row.Server, row.Done.Format(stamp), first.Format(stamp)))
		}
	}
	for _, row := range a.Ghosts {
		errs = append(errs, fmt.Errorf("row %d of %s is there, whose client was told at %s: %w", row.ID, w.Name(), row.Done.Format(stamp), row.Err))
	}
	for _, row := range a.Duplicated {
		errs = append(errs, fmt.Errorf("row %d of %s exists more than once", row.ID, w.Name()))
	}
	return errors.Join(errs[:min(len(errs), 10)]...)
}

// checkUndisturbed returns an error if the writer saw an error or lost a session during the repair phase. A
// host that rejoins must not disturb the hosts that took over.
func (r *Run) checkUndisturbed() error {
	for _, row := range r.Writer.Attempts() {
		if row.Sent.After(r.quiet) && row.Outcome != ledger.Acked {
			return fmt.Errorf("row %d, sent %s, long after the service was back: %w", row.ID, row.Sent.Format(stamp), row.Err)
		}
	}
	if _, sessions, refused := r.Writer.Rows(); sessions > r.sessions {
		return fmt.Errorf("%d sessions were lost long after the service was back; refused: %v", sessions-r.sessions, refused)
	}
	return nil
}

// stamp is the time format for messages. It matches the format in the logs.
const stamp = "15:04:05.000"

// firstOfNext returns the time of the first acknowledgment after the failure that came from a server other
// than the old primary. If there was none, it returns a time in the future.
func (r *Run) firstOfNext(writers []*ledger.Writer) time.Time {
	first := time.Now().Add(time.Hour)
	for _, row := range allRows(writers) {
		if row.Outcome == ledger.Acked && row.Done.After(r.At) && row.Address() != r.Primary.IP && row.Done.Before(first) {
			first = row.Done
		}
	}
	return first
}

// sameEverywhere waits until every standby has the same row count and checksum as the primary.
func (r *Run) sameEverywhere(ctx context.Context, primary *rig.Host) error {
	for _, h := range r.Servers() {
		if h == primary {
			continue
		}
		if err := sameRows(ctx, h.Name+" has the rows of "+primary.Name, primary.QueryApp, h.QueryApp); err != nil {
			return err
		}
	}
	return nil
}

// sameRows waits until a standby has the same rows as its primary. Each attempt queries both servers, because
// the primary can still change: an insert that a client abandoned while a link was cut can arrive when the
// kernel retransmits it.
func sameRows(ctx context.Context, what string, primary, standby func(context.Context, string) (string, error)) error {
	const q = "SELECT count(*) || ' ' || coalesce(sum(hashtext(writer || id)), 0) FROM rows"
	return await.Poll(ctx, what, func(ctx context.Context) error {
		want, err := primary(ctx, q)
		if err != nil {
			return err
		}
		got, err := standby(ctx, q)
		if err == nil && got != want {
			err = late.Wrong(fmt.Errorf("%s, want %s", got, want))
		}
		return err
	}, await.Limit(waitTimeout))
}
