package synchronous

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
)

const (
	// guaranteeInterval is how often the agent checks synchronous replication while that is in use, or while
	// a replication connection is suspected of falsely claiming to be a standby. Otherwise the check runs
	// every idleInterval.
	guaranteeInterval = 250 * time.Millisecond
	idleInterval      = 5 * time.Second
	// testWriteTimeout limits the test commit that verifies that commits wait for a synchronous standby.
	testWriteTimeout = 3 * time.Second
	// caughtUpWithin is about how much WAL a standby that has caught up may lack.
	caughtUpWithin = 500 * time.Millisecond
	// changeReportTime is how long the agent keeps reporting that synchronous_standby_names was changed
	// outside pgproxy.
	changeReportTime = 10 * time.Second
)

// ownedFile exists in the agent's directory while pgproxy manages synchronous_standby_names.
const ownedFile = "synchronous_standby_names"

// Server is the part of local.Server that synchronous replication needs.
type Server interface {
	DataDir() string
	StateFile(name string) string
	Connect(ctx context.Context) (query.Session, error)
}

// Deps holds what a Keeper needs. The fields without a comment are those of agent.Deps or local.Server.
type Deps struct {
	Backend string
	Managed bool
	Timeout time.Duration // agent.timeout

	Server   Server
	Conn     query.Conn
	AutoConf *autoconf.File
	Log      *slog.Logger

	State        func() *cluster.State
	Changed      func() <-chan struct{}
	Nudge        func()
	Observations func() map[string]cluster.Observation
	Enabled      func() bool                                     // reports whether failover.synchronous applies to the cluster
	Local        func() *cluster.Local                           // returns the result of the last inspection
	Agents       func(context.Context) map[string]*cluster.Local // returns the last report of each agent, by backend name
	// Confirm returns nil if the leader has promptly confirmed this member's cluster state.
	Confirm func(ctx context.Context, what string) error
	// ConnectTo opens a connection to another server as the replication role.
	ConnectTo func(context.Context, *cluster.Backend) (query.Session, error)
}

// Keeper maintains synchronous_standby_names and watches the WAL senders of a primary. Its goroutine
// writes the fields, and Report reads them.
type Keeper struct {
	deps Deps

	reported atomic.Pointer[syncReport] // state of synchronous replication; nil until the first check
	// impostors lists the replication connections that falsely claim to be one of the standbys. It is nil
	// until the WAL senders have been checked.
	impostors atomic.Pointer[[]foundImpostor]
}

// New returns a Keeper.
func New(deps Deps) *Keeper { return &Keeper{deps: deps} }

// OwnsNames reports whether pgproxy manages synchronous_standby_names.
func (k *Keeper) OwnsNames() bool { return disk.Exists(k.deps.Server.StateFile(ownedFile)) }

// HasOperatorNames reports whether the operator had set synchronous_standby_names on this server at the last check.
func (k *Keeper) HasOperatorNames() bool {
	return cmp.Or(k.reported.Load(), &syncReport{}).operatorNames
}

// syncReport is the part of the agent's report that concerns a primary's synchronous replication.
type syncReport struct {
	// id identifies the choice of synchronous standbys (cluster.Guarantee) that the primary is known to
	// enforce. It is reported as cluster.Local.Guaranteed.
	id                 uint64
	waiting            uint64 // reported as cluster.Local.Waiting
	known              bool   // the WAL senders of the cluster's primary have been read
	followers, stalled []string
	caughtUp           []string
	operatorNames      bool
	receivers          []string
	renamed            bool
	changed            string    // value of synchronous_standby_names that was set outside pgproxy
	changedAt          time.Time // when the outside change was last seen
}

// replicationWatch is the state that Keeper.Run carries from one check to the next.
type replicationWatch struct {
	tested    plan.TestWrite
	wanted    string // synchronous_standby_names that the cluster state required at the last check
	setting   string // synchronous_standby_names that the primary had at the last check
	senders   senderWatch
	impostors impostorWatch

	loaded, beneath string      // see plan.GuaranteeView
	recent          cluster.LSN // the primary's flushed WAL position at recentAt
	recentAt        time.Time
}

// Run keeps synchronous_standby_names in line with the cluster state and monitors the WAL senders
// of a primary. It runs until ctx ends.
func (k *Keeper) Run(ctx context.Context) {
	var watch replicationWatch
	var before, lastLogged string
	for {
		// Get the channel before reading State, so that no change is missed.
		changed := k.deps.Changed()
		managing := k.deps.State().Guarantee != nil || k.deps.Enabled() || k.OwnsNames()
		bounded, cancel := context.WithTimeout(ctx, 3*testWriteTimeout)
		err := k.reconcile(bounded, &watch, managing)
		cancel()
		text := ""
		if err != nil && ctx.Err() == nil {
			text = err.Error()
		}
		// Log an error only when it repeats, because a single one may mean that the server was just being
		// stopped.
		if text != "" && text == before && text != lastLogged {
			k.deps.Log.Warn("could not check or update synchronous_standby_names", "err", err)
			lastLogged = text
		}
		before = text
		wait := idleInterval
		if managing || watch.setting != "" || watch.impostors.hasSuspects() {
			wait = guaranteeInterval
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-time.After(wait):
		}
	}
}

// reconcile checks synchronous replication once, and performs the step that NextGuarantee returns.
// If pgproxy does not manage synchronous_standby_names, it only checks for replication connections that
// falsely claim to be a standby.
func (k *Keeper) reconcile(ctx context.Context, watch *replicationWatch, managing bool) error {
	v := plan.GuaranteeView{Backend: k.deps.Backend, State: k.deps.State(), Own: k.OwnsNames()}
	// Repeat the test commit whenever the required synchronous_standby_names changes. Comparing Guarantee.ID
	// would not be enough, because the names can change while the ID stays the same.
	if g := v.State.Guarantee; g != nil && g.Setting() != watch.wanted {
		watch.wanted, watch.tested = g.Setting(), plan.TestWrite{}
	}
	tested := &watch.tested
	l := k.deps.Local()
	v.Tested, v.Standby = *tested, l.Server == cluster.ServerStandby
	v.Primary = l.Server == cluster.ServerPrimary && v.State.Primary == v.Backend && l.Timeline == v.State.Timeline
	if v.State.LastPrimary() != v.Backend {
		watch.setting, watch.impostors = "", impostorWatch{}
		k.reportImpostors(&watch.impostors)
	}
	if !v.Standby && l.Server != cluster.ServerPrimary || !k.deps.Managed || !managing && !v.Primary {
		k.publish(syncReport{})
		return nil
	}
	flushed, err := k.inspect(ctx, watch, &v, managing)
	if err != nil || !managing && !v.Generated(v.Setting) {
		k.publish(syncReport{})
		return err
	}
	step := plan.NextGuarantee(v)
	now := syncReport{id: step.InForce, waiting: step.Waiting, known: v.Primary, operatorNames: v.OperatorNames() != ""}
	if v.Primary {
		now.followers, now.stalled, now.renamed = v.Followers(), v.StalledStandbys(), v.Renamed()
	}
	if recent := watch.recentWAL(flushed, time.Now()); v.Primary && v.State.Guarantee == nil {
		now.caughtUp, now.receivers = v.CaughtUp(recent), v.Receivers()
	} else if len(now.stalled) > 0 {
		now.caughtUp = v.CaughtUp(recent)
	}
	if step.Changed {
		k.deps.Log.Warn("synchronous_standby_names was changed outside pgproxy; restoring it", "to", v.Setting, "back", *step.Set)
		now.changed, now.changedAt, *tested = v.Setting, time.Now(), plan.TestWrite{}
	}
	k.publish(now)
	switch {
	case step.HandBack:
		return k.resetNames(ctx, v)
	case step.Set != nil:
		if v.Primary {
			if err := k.confirmGuarantee(ctx, v.State); err != nil {
				return err
			}
		}
		return k.SetNames(ctx, *step.Set)
	case step.Test:
		ctx, cancel := context.WithTimeout(ctx, testWriteTimeout)
		defer cancel()
		end, err := k.writeTest(ctx)
		if err == nil {
			*tested = plan.TestWrite{ID: v.State.Guarantee.ID, End: end}
		}
		return err
	}
	return nil
}

// inspect completes v, and returns the flushed WAL position of a primary.
func (k *Keeper) inspect(ctx context.Context, watch *replicationWatch, v *plan.GuaranteeView, managing bool) (cluster.LSN, error) {
	flushed, err := k.ReadSenders(ctx, v)
	if err != nil {
		return 0, err
	}
	if v.Primary {
		watch.setting = v.Setting
		if err := k.watchImpostors(ctx, &watch.impostors, v, flushed); err != nil {
			return 0, err
		}
	}
	if v.Loaded != watch.loaded {
		_, beneath, err := k.readConfigured(ctx)
		if err != nil {
			return 0, err
		}
		watch.loaded, watch.beneath = v.Loaded, beneath
	}
	if v.Beneath = watch.beneath; !managing {
		return flushed, nil
	}
	return flushed, k.watchSenders(ctx, &watch.senders, v, flushed)
}

// recentWAL returns a position that the primary had flushed a moment ago.
func (w *replicationWatch) recentWAL(flushed cluster.LSN, now time.Time) cluster.LSN {
	recent, age := w.recent, now.Sub(w.recentAt)
	if age >= caughtUpWithin {
		w.recent, w.recentAt = flushed, now
	}
	if age > 2*caughtUpWithin { // The checks have paused.
		return flushed
	}
	return recent
}

// configuredQuery returns synchronous_standby_names from postgresql.auto.conf, and from the other sources. An empty value
// on the command line is returned in quotes, because it is a choice that pgproxy cannot override.
const configuredQuery = query.Quietly + `WITH files AS MATERIALIZED (
	SELECT setting, seqno, sourcefile LIKE '%/postgresql.auto.conf' AS auto FROM pg_file_settings WHERE lower(name) = 'synchronous_standby_names')
SELECT (SELECT setting FROM files WHERE auto ORDER BY seqno DESC LIMIT 1), coalesce(
	(SELECT coalesce(nullif(setting, ''), '""') FROM pg_settings WHERE name = 'synchronous_standby_names' AND source = 'command line'),
	(SELECT setting FROM files WHERE NOT auto ORDER BY seqno DESC LIMIT 1))`

// readConfigured runs configuredQuery, which parses the configuration files.
func (k *Keeper) readConfigured(ctx context.Context) (auto, beneath string, err error) {
	row, err := query.Row(ctx, k.deps.Conn, configuredQuery)
	if err != nil {
		return "", "", fmt.Errorf("read synchronous_standby_names from the configuration files: %w", err)
	}
	return row[0], row[1], nil
}

// publish stores the state of synchronous replication for the agent's report, and notifies the leader
// if it has changed. A change of synchronous_standby_names outside pgproxy is observed only once, so it is
// carried over into later reports.
func (k *Keeper) publish(now syncReport) {
	before := cmp.Or(k.reported.Load(), &syncReport{})
	if now.changedAt.IsZero() {
		now.changed, now.changedAt = before.changed, before.changedAt
	}
	k.reported.Store(&now)
	if before.id != now.id || before.waiting != now.waiting || before.renamed != now.renamed || before.known != now.known || before.operatorNames != now.operatorNames ||
		!slices.Equal(before.followers, now.followers) || !slices.Equal(before.stalled, now.stalled) {
		k.deps.Nudge()
	}
}

// Report adds the state of synchronous replication and the impostors to l.
func (k *Keeper) Report(l *cluster.Local) {
	k.addGuarantee(l)
	k.addImpostors(l)
}

func (k *Keeper) addGuarantee(l *cluster.Local) {
	if l.Server != cluster.ServerPrimary {
		return
	}
	g := cmp.Or(k.reported.Load(), &syncReport{})
	l.SendersUnknown, l.CaughtUp, l.OwnSyncNames, l.SyncReceivers = !g.known, g.caughtUp, g.operatorNames, g.receivers
	l.Guaranteed, l.Waiting, l.Followers, l.Stalled, l.Renamed = g.id, g.waiting, g.followers, g.stalled, g.renamed
	if !g.changedAt.IsZero() && time.Since(g.changedAt) < changeReportTime {
		p := cluster.LocalProblem{Kind: cluster.ProblemSyncChanged.String(), Detail: sqlquote.Literal(g.changed)}
		l.Problems = append(slices.Clip(l.Problems), p)
	}
}

// confirmGuarantee asks the leader whether this member's cluster state is current. It then checks that the
// current state has the same primary and synchronous standbys as seen, the state that the caller is acting
// on. Acting on a stale state, such as one from before a restart, could disable a synchronous standby that
// other members rely on.
func (k *Keeper) confirmGuarantee(ctx context.Context, seen *cluster.State) error {
	if err := k.deps.Confirm(ctx, "set synchronous_standby_names"); err != nil {
		return err
	}
	now := k.deps.State()
	if now.Primary != seen.Primary || now.Timeline != seen.Timeline || now.Operation.BarrierBegun() || (now.Guarantee == nil) != (seen.Guarantee == nil) ||
		now.Guarantee != nil && (now.Guarantee.ID != seen.Guarantee.ID || now.Guarantee.Setting() != seen.Guarantee.Setting()) {
		return errors.New("not confirmed by the leader: the cluster state has changed")
	}
	return nil
}

// ReadSenders reads synchronous_standby_names and the WAL senders into v. It returns the flushed WAL position
// of a primary.
func (k *Keeper) ReadSenders(ctx context.Context, v *plan.GuaranteeView) (flushed cluster.LSN, err error) {
	results, err := k.deps.Conn.Run(ctx, `SELECT current_setting('synchronous_standby_names'), CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_flush_lsn() END, pg_conf_load_time();
		SELECT application_name, slot_name, state = 'streaming' AND flush_lsn IS NOT NULL, sync_priority, flush_lsn, replay_lsn, pid,
			sync_state IN ('sync', 'quorum'), coalesce(host(client_addr), 'a local socket')
		FROM pg_stat_replication r LEFT JOIN pg_replication_slots s ON s.active_pid = r.pid`)
	if err != nil {
		return 0, fmt.Errorf("read pg_stat_replication: %w", err)
	}
	r := query.Reader{Row: query.Text(results[0])[0]}
	v.Setting, flushed, v.Loaded = r.Text(), r.LSN(), r.Text()
	for _, r.Row = range query.Text(results[1]) {
		v.Senders = append(v.Senders, plan.Sender{
			Name: r.Text(), Slot: r.Text(), Streams: r.Text() == "t", Priority: int(r.Number()), Flush: r.LSN(), Replay: r.LSN(), PID: int(r.Number()),
			Counts: r.Text() == "t", Address: r.Text(),
		})
	}
	if r.Err != nil {
		return 0, fmt.Errorf("read pg_stat_replication: %w", r.Err)
	}
	return flushed, nil
}

// ErrCommandLine means that synchronous_standby_names cannot be changed without restarting the server.
var ErrCommandLine = errors.New("synchronous_standby_names cannot be changed, because it is set on the server's command line")

// SetNames sets synchronous_standby_names and waits until the server has reloaded it.
func (k *Keeper) SetNames(ctx context.Context, value string) error {
	row, err := query.Row(ctx, k.deps.Conn, "SELECT source = 'command line', setting FROM pg_settings WHERE name = 'synchronous_standby_names'")
	switch {
	case err != nil:
		return fmt.Errorf("set synchronous_standby_names: %w", err)
	case row[0] == "t" && row[1] == value:
		return nil
	case row[0] == "t":
		return ErrCommandLine
	}
	if !k.OwnsNames() {
		if err := disk.Write(k.deps.Server.StateFile(ownedFile), nil); err != nil {
			return fmt.Errorf("record that pgproxy manages synchronous_standby_names: %w", err)
		}
	}
	change := autoconf.Set("synchronous_standby_names", value)
	if err := k.deps.AutoConf.Apply(ctx, change); err != nil {
		return fmt.Errorf("set synchronous_standby_names: %w", err)
	}
	err = k.deps.AutoConf.Await(ctx, change)
	if errors.Is(err, context.DeadlineExceeded) {
		return errors.New("synchronous_standby_names has not changed, because the server has not reloaded its configuration")
	}
	return err
}

// resetNames removes pgproxy's value of synchronous_standby_names, so that the operator's value applies
// again. It keeps a value that the operator has set with ALTER SYSTEM in the meantime.
func (k *Keeper) resetNames(ctx context.Context, v plan.GuaranteeView) error {
	if err := k.confirmGuarantee(ctx, v.State); err != nil {
		return err
	}
	auto, _, err := k.readConfigured(ctx)
	if err != nil {
		return err
	}
	if auto == "" || v.Generated(auto) {
		if err := k.deps.AutoConf.Apply(ctx, autoconf.Reset("synchronous_standby_names")); err != nil {
			return fmt.Errorf("reset synchronous_standby_names: %w", err)
		}
		k.deps.Log.Info("reset synchronous_standby_names to the value in postgresql.conf")
	}
	return disk.Remove(k.deps.Server.StateFile(ownedFile))
}

// writeTest commits a transaction that changes no data, verifies that the commit waits for a standby, and
// returns the flushed WAL position after it. The wait can last less than a millisecond, so a query polls for
// it in a loop inside the server.
func (k *Keeper) writeTest(ctx context.Context) (cluster.LSN, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	writer, err := k.deps.Server.Connect(ctx)
	if err != nil {
		return 0, err
	}
	defer query.Close(writer)
	watcher, err := k.deps.Server.Connect(ctx)
	if err != nil {
		return 0, err
	}
	defer query.Close(watcher)
	if _, err := query.Rows(ctx, writer, "SET synchronous_commit = on"); err != nil {
		return 0, err
	}
	ended := false
	// Terminate the writer, because its commit would wait forever if the standby has failed.
	defer func() {
		if ended {
			return
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), k.deps.Timeout)
		defer cancel()
		_, _ = query.Rows(ctx, k.deps.Conn, fmt.Sprintf("SELECT pg_terminate_backend(%d)", writer.PID()))
	}()
	watch := fmt.Sprintf(`SELECT EXISTS (SELECT FROM generate_series(1, 2000) n, pg_stat_get_activity(%d + 0 * n) WHERE wait_event = 'SyncRep')`, writer.PID())
	for {
		written := make(chan error, 1)
		go func() {
			_, err := query.Rows(ctx, writer, "SELECT pg_logical_emit_message(true, 'pgproxy', '')")
			written <- err
		}()
		row, err := query.Row(ctx, watcher, watch)
		if err == nil && row[0] == "t" {
			if row, err = query.Row(ctx, watcher, "SELECT pg_current_wal_flush_lsn()"); err != nil {
				cancel()
				<-written
				return 0, err
			}
			select {
			case <-written:
				ended = true
			case <-time.After(guaranteeInterval):
				// Stop waiting for a slow standby, because the WAL senders are not checked meanwhile.
				cancel()
				<-written
			}
			r := query.Reader{Row: row}
			return r.LSN(), r.Err
		}
		if err = errors.Join(err, <-written); err != nil {
			return 0, fmt.Errorf("verify that a commit waits for a synchronous standby: %w", err)
		}
	}
}
