package logical

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
)

// This file changes the failover slots of PostgreSQL 17 and later: it sets their flag, and drops those that must not
// be used.

// slotChangeTimeout limits the wait for a consumer to release its slot.
const slotChangeTimeout = 2 * time.Second

// staleSlots selects the failover slots that a standby created while it was the primary. It reads the columns
// through to_jsonb, because they do not exist before PostgreSQL 17.
const staleSlots = `SELECT slot_name FROM pg_replication_slots r WHERE slot_type = 'logical' AND NOT active
	AND (to_jsonb(r) ->> 'failover')::boolean AND NOT (to_jsonb(r) ->> 'synced')::boolean`

// DropStale drops each failover slot of this former primary if the current primary has a valid failover slot of the
// same name. The old slot prevents all slots from being copied. No change is lost with it: the primary's slot is
// further only if the consumer has confirmed that position, or has created the slot again.
func (k *Keeper) DropStale(ctx context.Context, source *cluster.Backend) error {
	rows, err := query.Rows(ctx, k.deps.Conn, staleSlots)
	if len(rows) == 0 || err != nil {
		return err
	}
	conn, err := k.deps.ConnectTo(ctx, source)
	if err != nil {
		return err
	}
	defer query.Close(conn)
	for _, row := range rows {
		named := " FROM pg_replication_slots WHERE slot_name = " + sqlquote.Literal(row[0])
		there, err := query.Rows(ctx, conn, "SELECT"+named+" AND failover AND invalidation_reason IS NULL AND NOT pg_is_in_recovery()")
		if err != nil {
			return fmt.Errorf("read replication slot %s on %s: %w", row[0], source.Name, err)
		}
		if len(there) == 0 {
			// The consumer may still need the changes that only the local slot retains.
			continue
		}
		if _, err := query.Rows(ctx, k.deps.Conn, "SELECT pg_drop_replication_slot(slot_name)"+named+" AND NOT synced"); err != nil {
			return fmt.Errorf("drop slot %s: %w", row[0], err)
		}
		k.deps.Log.Info("dropped a failover slot left from this server's time as the primary, so that it can be synchronized", "slot", row[0], "with", source.Name)
	}
	return nil
}

// DropUnproven drops the named copies on a server that has just been promoted. A standby cannot drop them.
func (k *Keeper) DropUnproven(ctx context.Context, names []string) error {
	if len(names) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, slotChangeTimeout)
	defer cancel()
	s, err := k.read(ctx)
	return errors.Join(err, k.dropCopies(ctx, s.slots, names))
}

// dropCopies drops the named ones among the primary's slots if they were created as copies. A slot that a consumer
// has created again is not a copy.
func (k *Keeper) dropCopies(ctx context.Context, slots []cluster.SlotState, names []string) error {
	for _, s := range slots {
		if !s.Synced || !slices.Contains(names, s.Name) {
			continue
		}
		named := " FROM pg_replication_slots WHERE synced AND slot_name = " + sqlquote.Literal(s.Name)
		if _, err := query.Rows(ctx, k.deps.Conn, "SELECT pg_terminate_backend(active_pid, 500)"+named+"; SELECT pg_drop_replication_slot(slot_name)"+named); err != nil {
			return fmt.Errorf("drop slot %s: %w", s.Name, err)
		}
		k.deps.Log.Warn("dropped the copy of a logical slot, because its consumer may have received WAL that this server lacks", "slot", s.Name)
	}
	return nil
}

// flagSlots sets the failover flag on the primary's slots, for failover.logical_slots: all.
func (k *Keeper) flagSlots(ctx context.Context, state *cluster.State, slots []cluster.SlotState) (err error) {
	if state.Logical == nil || state.Logical.Mode != cluster.SlotsAll || state.Operation != nil || !k.deps.Managed {
		return nil
	}
	for _, s := range slots {
		if s.Failover || s.Invalid {
			delete(k.disconnected, s.Name)
		} else if flagErr := k.flag(ctx, s); flagErr != nil {
			err = errors.Join(err, fmt.Errorf("set the failover flag of slot %s: %w", s.Name, flagErr))
		}
	}
	return err
}

// flag sets the failover flag of a slot that is inactive or streaming. The command waits for the slot, so flag
// disconnects its consumer, but only once. Any other use of the slot may be part of an initial copy.
func (k *Keeper) flag(ctx context.Context, s cluster.SlotState) error {
	named := " FROM pg_replication_slots s LEFT JOIN pg_stat_replication r ON r.pid = active_pid WHERE slot_name = " + sqlquote.Literal(s.Name)
	const streams = "state IN ('catchup', 'streaming')"
	rows, err := query.Rows(ctx, k.deps.Conn, "SELECT active"+named+" AND (NOT active OR "+streams+")")
	if err != nil || len(rows) == 0 || rows[0][0] == "t" && k.disconnected[s.Name] {
		return err
	}
	cfg, err := k.deps.Server.ConnConfig()
	if err != nil {
		return err
	}
	cfg.Database, cfg.RuntimeParams["replication"] = s.Database, "database"
	ctx, cancel := context.WithTimeout(ctx, slotChangeTimeout)
	defer cancel()
	pg, err := k.deps.Server.LogIn(ctx, k.deps.Backend, cfg)
	if err != nil {
		return err
	}
	defer query.Close(query.Session{PgConn: pg})
	// Send the command first, so that it gets the slot before the consumer has reconnected.
	altered := pg.Exec(ctx, "ALTER_REPLICATION_SLOT "+pgx.Identifier{s.Name}.Sanitize()+" (FAILOVER true)")
	if rows[0][0] == "t" {
		k.disconnected[s.Name] = true
		_, err = query.Rows(ctx, k.deps.Conn, "SELECT pg_terminate_backend(pid)"+named+" AND "+streams)
	}
	if err = errors.Join(err, altered.Close()); err == nil {
		k.deps.Log.Info("set the failover flag of a logical slot", "slot", s.Name, "disconnected", k.disconnected[s.Name])
	}
	return err
}
