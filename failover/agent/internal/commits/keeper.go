package commits

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	lookInterval = 2 * time.Second
	// readTimeout limits one reading. WAL that takes longer keeps counting as commits.
	readTimeout = 30 * time.Second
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

// Keeper finds out on the primary whether the WAL that a standby has stopped receiving has commits of applications. The
// leader sees only that transactions have ended, so a quiet night's autovacuum would otherwise block a failover.
type Keeper struct {
	deps   Deps
	stalls map[cluster.LSN]*stall // by the position of a standby's slot; only Run uses it
	quiet  atomic.Pointer[[]cluster.Stretch]
}

// stall is what a Keeper knows about the WAL after a position at which a standby has stopped.
type stall struct {
	until   cluster.LSN // there is no commit of an application before this position
	readFor cluster.LSN // end of the WAL at the last reading
	final   bool        // reading again would not move until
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

// look reads the WAL after each slot that has not moved since the last call, if that may gain something.
func (k *Keeper) look(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	s, before := k.deps.State(), k.stalls
	k.stalls = make(map[cluster.LSN]*stall)
	var quiet []cluster.Stretch
	defer func() { k.quiet.Store(&quiet) }()
	wal, ok := k.deps.WAL()
	if !ok || s.Primary != k.deps.Backend || s.Marks.Commits == nil {
		return
	}
	last := s.Marks.Commits.End()
	for _, from := range k.slotsBefore(ctx, s, last) {
		known := before[from]
		if known == nil {
			k.stalls[from] = &stall{until: from}
			continue
		}
		if k.stalls[from] = known; !known.final && known.until < last && known.readFor < min(last, wal.End) {
			until, found, err := wal.QuietUntil(ctx, from)
			if err != nil && !errors.Is(err, context.Canceled) {
				k.deps.Log.Info("cannot tell whether the WAL that a standby lacks has commits; assuming that it has", "from", from, "err", err)
			}
			known.until, known.readFor, known.final = max(known.until, until), wal.End, found || err != nil
		}
		quiet = append(quiet, cluster.Stretch{From: from, To: known.until})
	}
}

// slotsBefore returns the positions of the standbys' slots that lie before end.
func (k *Keeper) slotsBefore(ctx context.Context, s *cluster.State, end cluster.LSN) (positions []cluster.LSN) {
	var slots []string
	for i := range s.Backends {
		if b := &s.Backends[i]; b.Name != s.Primary && b.Agent != "" && s.Marks.Flushed[b.Name] < end {
			slots = append(slots, plan.SlotName(b.Name))
		}
	}
	if len(slots) == 0 {
		return nil
	}
	// After an error, the WAL keeps counting as commits, and the next call tries again.
	rows, _ := query.Rows(ctx, k.deps.Conn, "SELECT slot_name, restart_lsn FROM pg_replication_slots ORDER BY 2")
	for _, row := range rows {
		if at, err := cluster.ParseLSN(row[1]); err == nil && at < end && slices.Contains(slots, row[0]) {
			positions = append(positions, at)
		}
	}
	return slices.Compact(positions)
}
