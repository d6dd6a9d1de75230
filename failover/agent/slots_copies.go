package agent

import (
	"context"
	"fmt"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
)

const slotLimitSetting = "max_slot_wal_keep_size"

// copiesQuery reads a standby's copies of logical slots, including those that are not ready, in the form of slotQuery. It
// uses to_jsonb, because the column synced does not exist before PostgreSQL 17.
const copiesQuery = `SELECT slot_name, restart_lsn, greatest(0, pg_wal_lsn_diff(pg_last_wal_replay_lsn(), restart_lsn))::bigint, false, false, false, false
	FROM pg_replication_slots r WHERE (to_jsonb(r) ->> 'synced')::boolean AND wal_status <> 'lost'`

// limitCopies keeps the copy of a logical slot whose consumer has stopped from filling the disk of a standby. A standby can
// neither drop nor advance a copy, so the agent lets the next restartpoint invalidate it. PostgreSQL then begins a new copy.
func (k *slotKeeper) limitCopies(ctx context.Context, v *plan.SlotView) error {
	var limit uint64
	if v.Standby && v.State.Logical.Protects() {
		rows, err := query.Rows(ctx, k.a.server.Conn, copiesQuery)
		if err != nil {
			return fmt.Errorf("read the copies of logical slots: %w", err)
		}
		limit = v.CopyLimit(readSlots(rows))
	}
	if limit == 0 {
		return k.a.slotLimit.Undo(ctx)
	}
	if !k.a.slotLimit.Active() {
		k.a.log.Warn("giving up the copy of a logical slot whose consumer lags, because the disk is running out of space; see pgproxy slots", "free_bytes", v.Space.Free)
	}
	if err := k.a.slotLimit.Set(ctx, autoconf.Set(slotLimitSetting, fmt.Sprintf("%dMB", limit>>20))); err != nil {
		return err
	}
	k.a.startCheckpoint()
	return nil
}
