package agent

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// When pgproxy adopts a standby, the standby switches to a replication slot of pgproxy. Its previous slot
// would retain WAL until the primary's disk is full. The agent drops that slot if all of the following prove
// that it belonged to this standby:
//  1. The standby streams through a slot of that name.
//  2. On the primary, the slot is in use from this host with the standby's application_name.
//  3. The slot becomes inactive once the standby streams through its new slot.

var errNotProven = errors.New("pgproxy cannot rule out that another client uses the replication slot")

// findReplaced returns the replication slot that this standby used before pgproxy adopted it, so that the
// slot can be dropped. conn is a connection to the server that has the slot. It returns "" if the standby
// already uses one of pgproxy's slots, or if the slot cannot be attributed to this standby with certainty.
func (k *slotKeeper) findReplaced(ctx context.Context, conn query.Conn, before receiver) (string, error) {
	if before.slot == "" || strings.HasPrefix(before.slot, plan.SlotPrefix) {
		return "", nil
	}
	rows, err := query.Rows(ctx, conn, `SELECT FROM pg_replication_slots s JOIN pg_stat_replication r ON r.pid = s.active_pid
		WHERE s.slot_type = 'physical' AND s.slot_name = `+sqlquote.Literal(before.slot)+`
			AND r.client_addr = inet_client_addr() AND r.application_name = `+sqlquote.Literal(before.name))
	if err != nil {
		return "", fmt.Errorf("look up replication slot %s: %w", before.slot, err)
	}
	if len(rows) != 1 {
		return "", nil
	}
	return before.slot, nil
}

// dropReplacedSlot waits until the slot that slotKeeper.findReplaced returned is inactive, and then drops it.
func dropReplacedSlot(ctx context.Context, conn query.Conn, slot string) error {
	if slot == "" {
		return errNotProven
	}
	name := sqlquote.Literal(slot)
	err := sleep.Until(ctx, func() (bool, error) {
		row, err := query.Row(ctx, conn, "SELECT NOT EXISTS (SELECT FROM pg_replication_slots WHERE active AND slot_name = "+name+")")
		return err == nil && row[0] == "t", err
	})
	if err != nil {
		return err
	}
	_, err = query.Row(ctx, conn, "SELECT pg_drop_replication_slot("+name+")")
	return err
}

// logReplaced logs whether the standby's previous slot was dropped. err is the reason why it was not.
func (k *slotKeeper) logReplaced(slot string, err error) {
	switch {
	case slot == "", strings.HasPrefix(slot, plan.SlotPrefix):
		// There is nothing to log if the standby used no slot or one of pgproxy's own, which the agents
		// maintain.
	case err == nil:
		k.a.log.Info("dropped the standby's previous replication slot", "slot", slot)
	default:
		k.a.log.Warn("the standby's previous replication slot was not dropped, and retains WAL until you drop it",
			"slot", slot, "drop", "SELECT pg_drop_replication_slot("+sqlquote.Literal(slot)+")", "err", err)
	}
}

// idleSlotThreshold is how much WAL, in bytes, an inactive slot that does not belong to pgproxy must retain
// before the agent warns about it.
const idleSlotThreshold = 1 << 30

// idleSlots returns a warning for each inactive slot that retains WAL and does not belong to pgproxy. It
// reports physical slots that retain at least threshold bytes, such as the slot of a standby that was down
// when pgproxy adopted it. It also reports logical slots that are left on a former primary. It skips the
// slots that PostgreSQL 17 synchronizes, and those that the agent has copied from the primary to a standby.
func idleSlots(ctx context.Context, conn query.Conn, threshold uint64, copied plan.MirroredSlots) ([]string, error) {
	rows, err := query.Rows(ctx, conn, fmt.Sprintf(`SELECT slot_name, slot_type, pg_is_in_recovery() FROM (
			SELECT slot_name, slot_type, coalesce((to_jsonb(r) ->> 'synced')::bool, false) AS synced,
				pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END, restart_lsn) AS held
			FROM pg_replication_slots r WHERE NOT active AND NOT starts_with(slot_name, '%s')) s
		WHERE slot_type = 'physical' AND held >= %d OR slot_type = 'logical' AND pg_is_in_recovery() AND NOT synced ORDER BY slot_name`, plan.SlotPrefix, threshold))
	if err != nil {
		return nil, fmt.Errorf("list inactive replication slots: %w", err)
	}
	var all []string
	for _, row := range rows {
		if _, ok := copied[row[0]]; ok && row[2] == "t" {
			continue
		}
		drop := "SELECT pg_drop_replication_slot(" + sqlquote.Literal(row[0]) + ")"
		if row[1] == "logical" {
			all = append(all, fmt.Sprintf("the logical replication slot %s is left from before another server became the primary; it is unusable here and retains WAL until the disk is full: %s", row[0], drop))
			continue
		}
		all = append(all, fmt.Sprintf("the replication slot %s is inactive and retains WAL until the disk is full: if it is not needed, run %s", row[0], drop))
	}
	return all, nil
}
