package agent

import (
	"context"
	"fmt"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/sqlquote"
)

// With sync_replication_slots, which is of version 17 on, a standby has the primary's failover slots, too. But not while a former
// primary still has its own of that name: nobody could go on with it, and it would keep all others from being synchronized.

// staleSlots are those of a standby that were made when it was the primary. Before version 17 there is no such column.
const staleSlots = `SELECT slot_name FROM pg_replication_slots r WHERE slot_type = 'logical' AND NOT active
	AND (to_jsonb(r) ->> 'failover')::boolean AND NOT (to_jsonb(r) ->> 'synced')::boolean`

// dropStaleSlots drops a failover slot of this former primary once the primary has one of that name which is as far on.
func (a *Agent) dropStaleSlots(ctx context.Context, source *cluster.Backend) error {
	rows, err := queryRows(ctx, &a.localConn, staleSlots)
	if len(rows) == 0 || err != nil {
		return err
	}
	conn, err := a.connectTo(ctx, source, false)
	if err != nil {
		return err
	}
	defer closeConn(conn)
	for _, row := range rows {
		name := sqlquote.Literal(row[0])
		own, err := query(ctx, &a.localConn, "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = "+name)
		if err != nil {
			return fmt.Errorf("look at slot %s: %w", row[0], err)
		}
		further, err := queryRows(ctx, conn, "SELECT FROM pg_replication_slots WHERE slot_name = "+name+" AND confirmed_flush_lsn >= "+sqlquote.Literal(own[0])+"::pg_lsn")
		if err != nil {
			return fmt.Errorf("look for slot %s on %s: %w", row[0], source.Name, err)
		}
		if len(further) == 0 {
			continue // its consumer may have to look at what this one has
		}
		if _, err := query(ctx, &a.localConn, "SELECT pg_drop_replication_slot("+name+")"); err != nil {
			return fmt.Errorf("drop slot %s: %w", row[0], err)
		}
		a.log.Info("the slot of the time as the primary is dropped, and is synchronized from now on", "slot", row[0], "with", source.Name)
	}
	return nil
}
