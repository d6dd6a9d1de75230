package agent

import (
	"context"
	"fmt"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/sqlquote"
)

// From PostgreSQL 17 on, sync_replication_slots copies the primary's logical failover slots to a standby.
// That fails on a former primary that still has its own slot of the same name. No consumer can use the old
// slot, and it prevents all other slots from being synchronized.

// staleSlots selects the failover slots that a standby created while it was the primary. It reads the columns
// through to_jsonb, because they do not exist before PostgreSQL 17.
const staleSlots = `SELECT slot_name FROM pg_replication_slots r WHERE slot_type = 'logical' AND NOT active
	AND (to_jsonb(r) ->> 'failover')::boolean AND NOT (to_jsonb(r) ->> 'synced')::boolean`

// dropStale drops each failover slot of this former primary once the current primary has a slot of the
// same name at the same or a later position.
func (k *slotKeeper) dropStale(ctx context.Context, source *cluster.Backend) error {
	rows, err := queryRows(ctx, &k.a.localConn, staleSlots)
	if len(rows) == 0 || err != nil {
		return err
	}
	conn, err := k.a.connectTo(ctx, source, false)
	if err != nil {
		return err
	}
	defer closeConn(conn)
	for _, row := range rows {
		name := sqlquote.Literal(row[0])
		own, err := query(ctx, &k.a.localConn, "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = "+name)
		if err != nil {
			return fmt.Errorf("read replication slot %s: %w", row[0], err)
		}
		further, err := queryRows(ctx, conn, "SELECT FROM pg_replication_slots WHERE slot_name = "+name+" AND confirmed_flush_lsn >= "+sqlquote.Literal(own[0])+"::pg_lsn")
		if err != nil {
			return fmt.Errorf("read replication slot %s on %s: %w", row[0], source.Name, err)
		}
		if len(further) == 0 {
			// The consumer may still need the changes that only the local slot retains.
			continue
		}
		if _, err := query(ctx, &k.a.localConn, "SELECT pg_drop_replication_slot("+name+")"); err != nil {
			return fmt.Errorf("drop slot %s: %w", row[0], err)
		}
		k.a.log.Info("dropped a failover slot left from this server's time as the primary, so that it can be synchronized", "slot", row[0], "with", source.Name)
	}
	return nil
}
