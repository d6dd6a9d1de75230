package logical

import (
	"context"
	"fmt"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// drainedWAL is a WAL position that follows the last commit of the clients in an upgrade.
type drainedWAL struct {
	operation uint64
	end       string
}

// awaitsConsumers reports whether an upgrade should keep the consumers of the primary's logical slots connected.
// pg_upgrade fails unless they have confirmed every commit, and the barrier disconnects them.
func (k *Keeper) awaitsConsumers(ctx context.Context, state *cluster.State) (bool, error) {
	o := state.Operation
	if state.Upgrading() == nil || o.BarrierBegun() {
		return false, nil
	}
	if k.drained.operation != o.ID {
		reports, err := k.deps.Reports(ctx)
		if err != nil || len(reports) == 0 {
			return true, err
		}
		for _, r := range reports {
			if r.Drained != o.ID && !r.Witness {
				return true, nil
			}
		}
		// Unlike the flushed position, a new record also follows asynchronous commits.
		row, err := query.Row(ctx, k.deps.Conn, "SELECT pg_log_standby_snapshot()")
		if err != nil {
			return true, err
		}
		k.drained = drainedWAL{o.ID, row[0]}
	}
	row, err := query.Row(ctx, k.deps.Conn, fmt.Sprintf(
		"SELECT EXISTS (SELECT FROM pg_replication_slots WHERE NOT temporary AND confirmed_flush_lsn < '%s')", k.drained.end))
	return err != nil || row[0] == "t", err
}
