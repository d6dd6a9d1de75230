package agent

import (
	"context"
	"fmt"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// ExpectShutdown tells the agent that systemd is shutting down the host, so that agent.stop_command may block.
func (a *Agent) ExpectShutdown() { a.hostStops.Store(true) }

// logicalSlots selects the usable logical slots that outlast their session. It reads the newer columns through
// to_jsonb, because they do not exist before PostgreSQL 17.
const logicalSlots = `SELECT slot_name FROM pg_replication_slots r WHERE slot_type = 'logical' AND NOT temporary
	AND wal_status IS DISTINCT FROM 'lost' AND to_jsonb(r) ->> 'invalidation_reason' IS NULL`

// CheckLogicalSlots returns an error unless target has a synchronized copy of each logical slot of this primary.
func (a *Agent) CheckLogicalSlots(ctx context.Context, target *cluster.Backend) error {
	own, err := queryRows(ctx, &a.localConn, logicalSlots)
	if err != nil {
		return fmt.Errorf("list the logical slots: %w", err)
	}
	if len(own) == 0 {
		return nil
	}
	conn, err := a.connectTo(ctx, target, false)
	if err != nil {
		return err
	}
	defer closeConn(conn)
	copies, err := queryRows(ctx, conn, logicalSlots+" AND (to_jsonb(r) ->> 'synced')::boolean")
	if err != nil {
		return fmt.Errorf("list the logical slots of %s: %w", target.Name, err)
	}
	for _, slot := range own {
		if !slices.ContainsFunc(copies, func(row []string) bool { return row[0] == slot[0] }) {
			return fmt.Errorf("the logical slot %s would be lost, because %s has no synchronized copy", slot[0], target.Name)
		}
	}
	return nil
}
