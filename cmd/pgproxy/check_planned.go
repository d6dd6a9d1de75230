package main

import (
	"os"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/pcp"
)

// plannedChangeNotes tells an operator who upgrades how release 1.6.0 changes switchovers. The notes end once the running
// member, which may be nil, shows that all members have that release. A host on which pgproxy has never run gets none.
func plannedChangeNotes(c *configs.Config, running *pcp.Running) (notes []string) {
	streams := c.Failover.Mode == failover.ModeManaged && c.Agent != nil && c.Agent.Storage == nil
	stored, _ := os.ReadDir(c.DataDir) // It does not exist before the first start.
	upgrades := running == nil && len(stored) > 0 || running != nil && running.Format < cluster.Release160
	if !streams || !upgrades {
		return nil
	}
	notes = append(notes, "since 1.6.0, promote and leave refuse to empty unlogged tables without --lose-unlogged, and restart keeps the primary if such a table has rows")
	if c.Failover.LogicalSlots != cluster.SlotsOff {
		notes = append(notes, "since 1.6.0, promote and leave refuse to lose a logical slot without --lose-slots")
	}
	if c.Failover.LogicalSlots == "" {
		notes = append(notes, "with PostgreSQL 17 or later, pgproxy protects every logical slot once all members run 1.6.0: the consumer of a slot without "+
			"the failover flag has to reconnect once, and the standbys get hot_standby_feedback = on; failover.logical_slots: flagged leaves such slots alone")
	}
	return notes
}
