package commits

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	lookInterval = time.Second
	// queryTimeout limits the queries of one look.
	queryTimeout = 5 * time.Second
	// readLimit is how much WAL one look reads for a standby, so that the others get their turn.
	readLimit = 256 << 20
	// restFactor is the pause after a reading that has found a commit, as a multiple of its duration. A standby that lags
	// behind an application would otherwise keep pg_waldump running.
	restFactor = 10
)

// Deps holds what a Keeper needs from the agent.
type Deps struct {
	Backend string
	Conn    query.Conn
	Log     *slog.Logger
	State   func() *cluster.State
	// WAL returns the WAL of the server up to its flush position, or false unless the server runs as a primary.
	WAL func() (WAL, bool)
}

// Keeper finds out on the primary whether the WAL that a standby lacks has commits of applications. The leader sees only
// that transactions have ended and how long the WAL is, so maintenance or an open transaction would otherwise block a failover.
type Keeper struct {
	deps  Deps
	quiet atomic.Pointer[[]cluster.Stretch]

	// Only Run uses the remaining fields.
	readings map[string]*reading // by the name of the standby's slot
	timeline uint32              // of the readings
}

type reading struct {
	Reading
	restUntil time.Time
}

// NewKeeper returns a Keeper.
func NewKeeper(deps Deps) *Keeper { return &Keeper{deps: deps} }

// Report sets l.Quiet.
func (k *Keeper) Report(l *cluster.Local) {
	if quiet := k.quiet.Load(); quiet != nil && l.Server == cluster.ServerPrimary {
		l.Quiet = *quiet
	}
}

// Run watches the standbys' positions until ctx ends.
func (k *Keeper) Run(ctx context.Context) {
	tick := time.NewTicker(lookInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			k.look(ctx)
		}
	}
}

// look reads the WAL after each standby that seems to have used up a quarter of failover.max_loss.
func (k *Keeper) look(ctx context.Context) {
	s := k.deps.State()
	wal, ok := k.deps.WAL()
	if !ok || s.Primary != k.deps.Backend || s.Marks.Commits == nil || !s.LimitsLoss() || wal.Timeline != k.timeline {
		k.readings, k.timeline = map[string]*reading{}, wal.Timeline
		k.quiet.Store(nil)
		return
	}
	for slot, from := range k.laggingSlots(ctx, s) {
		if k.readings[slot] == nil {
			k.readings[slot] = new(reading)
		}
		k.read(ctx, k.readings[slot], wal, from)
	}
	var quiet []cluster.Stretch
	for _, r := range k.readings {
		quiet = append(quiet, r.Quiet)
	}
	slices.SortFunc(quiet, func(a, b cluster.Stretch) int { return cmp.Compare(b.From, a.From) })
	k.quiet.Store(&quiet)
}

// read continues the reading for a standby whose position is from.
func (k *Keeper) read(ctx context.Context, r *reading, wal WAL, from cluster.LSN) {
	began := time.Now()
	if began.Before(r.restUntil) {
		return
	}
	wal.End = min(wal.End, max(from, r.Quiet.To)+readLimit)
	if err := r.Continue(ctx, wal, from); err != nil && ctx.Err() == nil {
		k.deps.Log.Info("cannot tell whether the WAL that a standby lacks has commits; assuming that it has", "from", from, "err", err)
	}
	if r.Ended {
		r.restUntil = time.Now().Add(restFactor * time.Since(began))
	}
}

// laggingQuery returns the slots' positions. If the server has not flushed its WAL up to the given position, it also takes a
// transaction ID. That commit changes no data and waits for no standby, but makes the server flush and send the records of
// open transactions, which it otherwise keeps for up to 15 s.
const laggingQuery = `SELECT slot_name, restart_lsn, (SELECT txid_current() WHERE pg_current_wal_flush_lsn() < '%v') FROM pg_replication_slots`

// laggingSlots returns the positions of the standbys whose WAL is worth reading, by the names of their slots.
func (k *Keeper) laggingSlots(ctx context.Context, s *cluster.State) map[string]cluster.LSN {
	lags := func(at cluster.LSN) bool {
		span, _ := s.MayLack(at)
		return span > s.MaxLoss/4
	}
	var slots []string
	for i := range s.Backends {
		if b := &s.Backends[i]; b.Name != s.Primary && b.Agent != "" && lags(s.Marks.Flushed[b.Name]) {
			slots = append(slots, plan.SlotName(b.Name))
		}
	}
	if len(slots) == 0 || s.Operation != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	// After an error, the WAL keeps counting as commits, and the next call tries again.
	rows, _ := query.Rows(ctx, k.deps.Conn, fmt.Sprintf(laggingQuery, s.Marks.Commits.End()))
	positions := map[string]cluster.LSN{}
	for _, row := range rows {
		if at, err := cluster.ParseLSN(row[1]); err == nil && lags(at) && slices.Contains(slots, row[0]) {
			positions[row[0]] = at
		}
	}
	return positions
}
