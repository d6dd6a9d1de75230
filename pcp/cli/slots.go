package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/pcp"
)

func (c *console) slotsCommand() *cobra.Command {
	slots := &cobra.Command{
		Use:   "slots",
		Short: "Show the logical replication slots and their copies",
		Long: `Show the permanent logical replication slots of the primary, and those that were lost. Use it to
see whether a subscriber or another consumer would survive a failover. The primary needs an agent.

Columns:
  STATE     ready (it would survive a failover), not ready (it is protected, but a standby lacks
            a ready copy), unprotected, or lost (until "pgproxy slots forget")
  CONSUMER  application name, or else role, of the session that reads the slot
  RETAINED  WAL that the primary keeps for the slot
  COPIES    servers that have a ready copy`,
		Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runQuery(cmd.Context(), c, (*pcp.Client).Slots, slotsTable)
		},
	}
	slots.AddCommand(&cobra.Command{
		Use:   "forget NAME...",
		Short: "Acknowledge the loss of logical slots",
		Long: `End the problem slot_lost for the named slots. Run the command when their consumers have a new
copy of the data, or are no longer needed. It changes no slot on any server.`,
		Args: atLeastOne("NAME"),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			return client.ForgetSlots(ctx, args)
		}),
	})
	return slots
}

func slotsTable(slots []pcp.Slot, v view) string {
	if len(slots) == 0 {
		return "The primary has no logical replication slots.\n"
	}
	var rows [][]string
	for _, s := range slots {
		retained := size(s.RetainedBytes)
		if s.Database == "" { // the slot is lost, or the primary does not report
			retained = "-"
		}
		rows = append(rows, []string{s.Name, s.State, orDash(s.Database), orDash(s.Plugin), orDash(s.Consumer), retained, orDash(strings.Join(s.Copies, ","))})
	}
	return v.table([]column{{name: "SLOT"}, {name: "STATE"}, {name: "DATABASE"}, {name: "PLUGIN"}, {name: "CONSUMER", minWidth: 12}, {name: "RETAINED"}, {name: "COPIES"}}, rows)
}
