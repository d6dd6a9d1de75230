package logical

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	checkInterval = time.Second
	// soonInterval replaces checkInterval while consumers wait for the next check.
	soonInterval = 250 * time.Millisecond
	// checkTimeout limits one check of the logical slots, including the changes that it makes.
	checkTimeout = 15 * time.Second
)

// Server is the part of local.Server that the logical slots need.
type Server interface {
	DataDir() string
	StateFile(name string) string
	ConnConfig() (*pgconn.Config, error)
	LogIn(ctx context.Context, backend string, cfg *pgconn.Config) (*pgconn.PgConn, error)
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

	State   func() *cluster.State
	Changed func() <-chan struct{}
	Nudge   func()
	Reports func(context.Context) (map[string]cluster.Reported, error)
	Local   func() *cluster.Local // returns the result of the last inspection
	// Confirm returns nil if the leader has promptly confirmed this member's cluster state.
	Confirm func(ctx context.Context, what string) error
	// ConnectTo opens a connection to another server as the replication role.
	ConnectTo func(context.Context, *cluster.Backend) (query.Session, error)
	// ReadSenders reads the WAL senders into v, and returns the flushed WAL position of a primary.
	ReadSenders func(ctx context.Context, v *plan.GuaranteeView) (cluster.LSN, error)
	// Releases reports whether a physical slot has to be given up for space, so that its standby cannot stay a holder.
	Releases func(slot string) bool
}

// Keeper maintains the logical slots of the local server. Its exported methods are safe for concurrent use.
type Keeper struct {
	deps     Deps
	reported atomic.Pointer[cluster.LogicalReport] // nil while the slots are unknown
	copying  *autoconf.Override                    // turns copyingSettings on

	// Only the goroutine of run uses the fields below.
	watch        plan.LogicalWatch
	missingSince map[string]time.Time // by slot, since when a copy has been missing
	disconnected map[string]bool      // slots whose consumer the agent has disconnected to set the flag
	drained      drainedWAL
}

// New returns a Keeper.
func New(deps Deps) *Keeper {
	return &Keeper{
		deps: deps, disconnected: make(map[string]bool),
		copying: deps.AutoConf.NewOverride(deps.Server.StateFile("copying_settings.json"), copyingSettings.Names()...),
	}
}

// slotsQuery reads the permanent logical slots, except those that are being created and those for the initial copy
// of a subscription. It reads the newer columns through to_jsonb, because they do not exist before PostgreSQL 17.
const slotsQuery = `SELECT slot_name, database, plugin,
	(SELECT coalesce(nullif(application_name, ''), usename) FROM pg_stat_activity WHERE pid = active_pid),
	greatest(0, pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END, restart_lsn))::bigint,
	to_jsonb(r) ->> 'failover', to_jsonb(r) ->> 'synced',
	wal_status = 'lost' OR to_jsonb(r) ->> 'invalidation_reason' IS NOT NULL OR to_jsonb(r) ->> 'conflicting' = 'true'
	FROM pg_replication_slots r WHERE slot_type = 'logical' AND NOT temporary AND confirmed_flush_lsn IS NOT NULL
	AND slot_name !~ '^pg_[0-9]+_sync_[0-9]+(_[0-9]+)?$' ORDER BY slot_name;
SELECT current_setting('synchronized_standby_slots', true), current_setting('sync_replication_slots', true) = 'on' AND
	current_setting('hot_standby_feedback') = 'on', current_setting('server_version_num')::int >= 170000,
	coalesce(current_setting('effective_wal_level', true), current_setting('wal_level')) = 'logical',
	(SELECT string_agg(slot_name, ' ') FROM pg_replication_slots WHERE slot_type = 'physical' AND wal_status IS DISTINCT FROM 'lost')`

// serverSlots is the result of slotsQuery.
type serverSlots struct {
	slots    []cluster.SlotState
	listed   []string // elements of synchronized_standby_slots
	copies   bool     // copyingSettings are in effect
	supports bool     // the server's version can copy slots
	decodes  bool     // wal_level is logical
	usable   []string // physical slots that are not invalidated
}

func (k *Keeper) read(ctx context.Context) (s serverSlots, err error) {
	results, err := k.deps.Conn.Run(ctx, slotsQuery)
	if err != nil {
		return s, fmt.Errorf("list the logical slots: %w", err)
	}
	var r query.Reader
	for _, r.Row = range query.Text(results[0]) {
		s.slots = append(s.slots, cluster.SlotState{
			Name: r.Text(), Database: r.Text(), Plugin: r.Text(), Consumer: r.Text(), Retained: r.Number(),
			Failover: r.Text() == "true", Synced: r.Text() == "true", Invalid: r.Text() == "t",
		})
	}
	r.Row = query.Text(results[1])[0]
	s.listed = strings.FieldsFunc(strings.ToLower(r.Text()), func(c rune) bool { return strings.ContainsRune(", \t\"", c) })
	s.copies, s.supports, s.decodes, s.usable = r.Text() == "t", r.Text() == "t", r.Text() == "t", strings.Fields(r.Text())
	return s, r.Err
}

// Slots returns the current logical slots of the running server.
func (k *Keeper) Slots(ctx context.Context) ([]cluster.SlotState, error) {
	s, err := k.read(ctx)
	for i := range s.slots {
		if last := k.reported.Load().Valid(s.slots[i].Name); last != nil {
			s.slots[i].Overdue = last.Overdue
		}
	}
	return s.slots, err
}

// Report returns the value of cluster.Local.Logical, or nil while the slots are unknown.
func (k *Keeper) Report() *cluster.LogicalReport { return k.reported.Load() }

// Run checks the logical slots until ctx ends.
func (k *Keeper) Run(ctx context.Context) {
	for before, logged := "", ""; ; {
		changed := k.deps.Changed()
		bounded, cancel := context.WithTimeout(ctx, checkTimeout)
		soon, err := k.reconcile(bounded)
		cancel()
		text, wait := "", checkInterval
		if err != nil {
			text = err.Error()
		} else if soon {
			wait = soonInterval
		}
		// Log an error only when it repeats, because a single one may mean that the server was just being stopped.
		if text != "" && text == before && text != logged && ctx.Err() == nil {
			k.deps.Log.Warn("could not check or protect the logical slots", "err", err)
			logged = text
		}
		before = text
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-time.After(wait):
		}
	}
}

// reconcile checks the slots once. soon is true if the next check should follow quickly.
func (k *Keeper) reconcile(ctx context.Context) (soon bool, err error) {
	state, l := k.deps.State(), k.deps.Local()
	var s serverSlots
	runs := l.Server == cluster.ServerPrimary || l.Server == cluster.ServerStandby
	if runs {
		s, err = k.read(ctx)
	}
	if err == nil && l.Server == cluster.ServerPrimary && state.Primary == l.Backend && l.Timeline == state.Timeline {
		return k.keepPrimary(ctx, state, s)
	}
	k.watch = plan.LogicalWatch{}
	if !runs || err != nil {
		k.publish(nil)
		return false, err
	}
	k.publish(&cluster.LogicalReport{Slots: s.slots})
	if !s.supports || l.Streamed == 0 || l.Task != "" || l.Marker || state.UpPrimary() == nil || state.Primary == l.Backend || state.Backend(l.Backend) == nil {
		k.missingSince = nil
		return false, nil
	}
	return false, errors.Join(k.keepStandby(ctx, state, s), k.updateList(ctx, state, s.listed, nil))
}

// keepPrimary reports the slots of the recorded primary, and makes the consumers of the protected ones wait for the
// chosen standbys.
func (k *Keeper) keepPrimary(ctx context.Context, state *cluster.State, s serverSlots) (soon bool, err error) {
	step := plan.LogicalStep{Report: cluster.LogicalReport{Timeline: state.Timeline}, Set: true}
	if len(s.slots) == 0 && !state.Logical.Protects() || !s.supports || !k.deps.Managed {
		k.watch = plan.LogicalWatch{}
	} else {
		var senders plan.GuaranteeView
		flushed, err := k.deps.ReadSenders(ctx, &senders)
		if err != nil {
			k.publish(nil)
			return false, err
		}
		s.usable = slices.DeleteFunc(s.usable, k.deps.Releases)
		step = k.watch.Next(plan.LogicalView{Now: time.Now(), State: state, Listed: s.listed, Usable: s.usable, Flushed: flushed, Senders: senders.Senders})
	}
	missing := k.findMissing(ctx, state, s.slots)
	step.Report.Slots, step.Report.CanCopy = s.slots, s.supports
	var unconsumed bool
	var consumersErr error
	if s.supports && len(s.slots) > 0 {
		unconsumed, consumersErr = k.awaitsConsumers(ctx, state)
	}
	if u := state.Upgrading(); u != nil && !unconsumed {
		step.Report.Consumed = u.ID
	}
	k.publish(&step.Report)
	if !s.supports {
		return false, nil
	}
	if step.Set {
		var standbys []string
		if state.Logical.Protects() {
			standbys = state.Logical.Standbys
		}
		err = k.updateList(ctx, state, s.listed, standbys)
	}
	if missing {
		// A copy becomes ready only after its slot has passed a record of the running transactions.
		_, logErr := query.Row(ctx, k.deps.Conn, "SELECT pg_log_standby_snapshot()")
		err = errors.Join(err, logErr)
	}
	lost := state.Logical.LostNames(func(l cluster.LostSlot) bool { return l.Drop && l.Timeline == state.Timeline })
	return step.Soon || unconsumed, errors.Join(err, consumersErr, k.dropCopies(ctx, s.slots, lost), k.flagSlots(ctx, state, s.slots), k.copying.Undo(ctx))
}

// findMissing sets Overdue in the primary's slots, and reports whether a copy is missing that is not overdue.
func (k *Keeper) findMissing(ctx context.Context, state *cluster.State, slots []cluster.SlotState) bool {
	var names []string
	if record := state.Logical; record.Protects() || record != nil && record.Mode == cluster.SlotsAll {
		ctx, cancel := context.WithTimeout(ctx, k.deps.Timeout)
		defer cancel()
		reports, _ := k.deps.Reports(ctx) // without them, all copies count as missing
		for _, c := range cluster.Reports(reports).SlotCopies(state, slots) {
			if len(c.Missing) > 0 {
				names = append(names, c.Name)
			}
		}
	}
	recent := k.trackMissing(names)
	for i := range slots {
		since, missing := k.missingSince[slots[i].Name]
		slots[i].Overdue = missing && time.Since(since) >= cluster.CopyWait
	}
	return recent
}

// trackMissing records the slots that lack a copy, and reports whether one has done so for less than cluster.CopyWait.
func (k *Keeper) trackMissing(names []string) (recent bool) {
	next := make(map[string]time.Time, len(names))
	for _, name := range names {
		if next[name] = k.missingSince[name]; next[name].IsZero() {
			next[name] = time.Now()
		}
		recent = recent || time.Since(next[name]) < cluster.CopyWait
	}
	k.missingSince = next
	return recent
}

// publish stores the report, and notifies the leader if more than the retained WAL has changed.
func (k *Keeper) publish(now *cluster.LogicalReport) {
	steady := func(r *cluster.LogicalReport) *cluster.LogicalReport {
		if r == nil {
			return nil
		}
		c := *r
		c.Slots = slices.Clone(c.Slots)
		for i := range c.Slots {
			c.Slots[i].Retained = 0
		}
		return &c
	}
	if before := k.reported.Swap(now); !reflect.DeepEqual(steady(before), steady(now)) {
		k.deps.Nudge()
	}
}
