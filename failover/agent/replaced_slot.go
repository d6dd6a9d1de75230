package agent

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pgproxy/pgproxy/internal/sqlquote"
)

// A standby that is taken over gets a slot of pgproxy. The one that it had would keep log until the primary's disk is
// full. It is dropped where it is proven to have been this standby's:
//  1. the standby streams by a slot of that name
//  2. on the primary the slot is used from this host, under the standby's application_name
//  3. once the standby streams by its new slot, nobody uses it any more

var errNotProven = errors.New("it is not known to be this standby's alone")

// findReplaced returns the slot by which the standby streams from the server that conn is a session of, "" where that is
// not certain.
func (a *Agent) findReplacedSlot(ctx context.Context, conn execer, before receiver) (string, error) {
	if before.slot == "" || strings.HasPrefix(before.slot, slotPrefix) {
		return "", nil
	}
	rows, err := queryRows(ctx, conn, `SELECT FROM pg_replication_slots s JOIN pg_stat_replication r ON r.pid = s.active_pid
		WHERE s.slot_type = 'physical' AND s.slot_name = `+sqlquote.Literal(before.slot)+`
			AND r.client_addr = inet_client_addr() AND r.application_name = `+sqlquote.Literal(before.name))
	if err != nil {
		return "", fmt.Errorf("look for slot %s: %w", before.slot, err)
	}
	if len(rows) != 1 {
		return "", nil
	}
	return before.slot, nil
}

// dropReplaced drops the slot that findReplaced has found, once it is not in use.
func dropReplacedSlot(ctx context.Context, conn execer, slot string) error {
	if slot == "" {
		return errNotProven
	}
	name := sqlquote.Literal(slot)
	err := pollUntil(ctx, func() (bool, error) {
		row, err := query(ctx, conn, "SELECT NOT EXISTS (SELECT FROM pg_replication_slots WHERE active AND slot_name = "+name+")")
		return err == nil && row[0] == "t", err
	})
	if err != nil {
		return err
	}
	_, err = query(ctx, conn, "SELECT pg_drop_replication_slot("+name+")")
	return err
}

// tellReplaced says what became of the slot by which the standby streamed before. err is why it was not dropped.
func (a *Agent) logReplacedSlot(slot string, err error) {
	switch {
	case slot == "", strings.HasPrefix(slot, slotPrefix): // the agent of its server keeps it
	case err == nil:
		a.log.Info("the replication slot by which the standby streamed before is dropped", "slot", slot)
	default:
		a.log.Warn("the replication slot by which the standby streamed before is left, and keeps log for ever on the server that has it",
			"slot", slot, "drop", "SELECT pg_drop_replication_slot("+sqlquote.Literal(slot)+")", "err", err)
	}
}

// idleSlotKeeps is how much log, in bytes, a slot that is not pgproxy's may keep for nobody before Lacks names it.
const idleSlotThreshold = 1 << 30

// idleSlots names the slots that nobody uses and that keep log: physical ones of others, such as those of standbys that did not run
// when they were taken over, and logical ones that a former primary still has. Those that version 17 synchronizes are in use, and so
// are the copies of a standby.
func idleSlots(ctx context.Context, conn execer, threshold uint64, copied mirroredSlots) ([]string, error) {
	rows, err := queryRows(ctx, conn, fmt.Sprintf(`SELECT slot_name, slot_type, pg_is_in_recovery() FROM (
			SELECT slot_name, slot_type, coalesce((to_jsonb(r) ->> 'synced')::bool, false) AS synced,
				pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END, restart_lsn) AS held
			FROM pg_replication_slots r WHERE NOT active AND NOT starts_with(slot_name, '%s')) s
		WHERE slot_type = 'physical' AND held >= %d OR slot_type = 'logical' AND pg_is_in_recovery() AND NOT synced ORDER BY slot_name`, slotPrefix, threshold))
	if err != nil {
		return nil, fmt.Errorf("look for slots that nobody uses: %w", err)
	}
	var all []string
	for _, row := range rows {
		if _, ok := copied[row[0]]; ok && row[2] == "t" {
			continue
		}
		drop := "SELECT pg_drop_replication_slot(" + sqlquote.Literal(row[0]) + ")"
		if row[1] == "logical" {
			all = append(all, fmt.Sprintf("the logical replication slot %s was left when another server became the primary; nobody can use it here, and it keeps log until the disk is full: %s", row[0], drop))
			continue
		}
		all = append(all, fmt.Sprintf("nobody uses the replication slot %s, which keeps log until the disk is full: if it is not needed, %s", row[0], drop))
	}
	return all, nil
}
