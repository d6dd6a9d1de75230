package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

func (c *console) historyCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "history",
		Short: "Show past failovers, switchovers and outages",
		Long: `Show the last 50 changes of primary and outages, oldest first. Use it to see how long writes
were unavailable and whether commits were lost. A row with the same server in FROM and TO is an
outage after which that server remained the primary, or a restart by "pgproxy restart".

Columns:
  WHEN       time at which writes were possible again
  TL         timeline of the new primary
  NO WRITES  duration of the outage, from the old primary's first missed response or from the
             operator's command until the new primary accepted writes
  LOST       "nothing" if the new primary has every acknowledged commit, or "unlogged" if
             unlogged tables were emptied nevertheless; otherwise the transactions that it did
             not receive and the amount of discarded WAL, or "unknown" until the old primary is
             back
  WHY        the cause, and the operator and command if pgproxy did not decide by itself

Lines below the table give the time after which commits may be missing, and the number of discarded
commits that were never acknowledged.`,
		Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return queryRecord(cmd.Context(), c, func(client *pcp.Client, ctx context.Context) ([]pcp.Change, string, error) {
				all, err := client.History(ctx)
				return all, historyGap(all), err
			}, historyTable)
		},
	}
}

// historyGap returns a note if entries may have been dropped, and otherwise "".
func historyGap(all []pcp.Change) string {
	if len(all) == 0 || !all[0].OlderMissing {
		return ""
	}
	return fmt.Sprintf("the list is cut off at %d entries: older changes and outages may be missing; see pgproxy events", len(all))
}

// changeReason returns a short description of the cause of a history entry.
func changeReason(c pcp.Change) string {
	if c.Restart {
		c.Kind = "restart"
	}
	switch {
	case c.Command != "":
		what := cmp.Or(map[string]string{"unknown": "change", pcp.KindOutage: "outage ended"}[c.Kind], c.Kind)
		if c.Reason == "ordered by "+c.By {
			c.Reason = ""
		}
		return strings.TrimSuffix(fmt.Sprintf("%s by %s (%s): %s", what, c.By, c.Command, pcp.Brief(c.Reason)), ": ")
	case c.Kind == "upgrade":
		return c.Kind + " " + pcp.Brief(c.Reason)
	case c.By != "" && c.Kind != "unknown":
		return c.Kind + " by " + c.By
	case c.Reason != "" && c.Kind == "unknown": // another tool or a restore has changed the primary
		return pcp.Brief(c.Reason)
	case c.Reason != "":
		return c.Kind + ": " + pcp.Brief(c.Reason)
	}
	return "detected as the primary"
}

func historyTable(changes []pcp.Change, v view) string {
	columns := []column{
		{name: "WHEN"},
		{name: "FROM", minWidth: 6},
		{name: "TO", minWidth: 6},
		{name: "TL", alignRight: true, dropOrder: 1},
		{name: "NO WRITES", alignRight: true},
		{name: "LOST", alignRight: true},
		{name: "WHY", minWidth: 30, cutAtEnd: true},
	}
	rows, notes := make([][]string, len(changes)), ""
	for i, c := range changes {
		rows[i] = []string{timestamp(c.At), cmp.Or(c.From, "none"), c.To, decimal(c.Timeline), noWritesCell(c), lostCell(c), changeReason(c)}
		notes += lossNotes(c)
	}
	if notes != "" {
		notes = "\n" + notes
	}
	return v.table(columns, rows) + notes
}

func noWritesCell(c pcp.Change) string {
	switch {
	case c.From == "":
		return "-"
	case c.Kind == "unknown" && c.NoWrites == 0: // pgproxy did not observe when writes stopped
		return "unknown"
	}
	return seconds(c.NoWrites)
}

func lostCell(c pcp.Change) string {
	switch {
	case c.From == "":
		return "-"
	case c.Lost == nil:
		return "unknown"
	case c.Lost.Transactions > 0:
		return fmt.Sprintf("%d (%s)", c.Lost.Transactions, size(c.Lost.Bytes))
	case c.EmptiedUnlogged:
		return "unlogged"
	}
	return "nothing"
}

// lossNotes returns the lines below the table for one entry.
func lossNotes(c pcp.Change) (notes string) {
	change := "the change at " + timestamp(c.At)
	switch bounded := !c.MissingAfter.IsZero(); {
	case bounded && c.Lost != nil:
		notes = fmt.Sprintf("%s has lost commits after %s; their number includes any that were never acknowledged\n", change, timestamp(c.MissingAfter))
	case bounded:
		notes = fmt.Sprintf("%s may have lost the commits after %s; their number is unknown: %s\n", change, timestamp(c.MissingAfter), cleantext.Name(c.Unknown))
	case c.From != "" && c.Unknown != "":
		notes = fmt.Sprintf("data loss for %s is unknown: %s\n", change, cleantext.Name(c.Unknown))
	case c.Unacknowledged > 0:
		notes = fmt.Sprintf("%s has lost no acknowledged commit; discarded commits that were unacknowledged or had synchronous_commit off: %d\n", change, c.Unacknowledged)
	}
	if c.EmptiedUnlogged {
		notes += change + " has emptied all unlogged tables\n"
	}
	return notes
}
