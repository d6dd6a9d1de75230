package cli

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

func (c *console) routingCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "routing",
		Short: "Show why reads ran on the primary or were not prepared",
		Long: `Show for each database which share of the reads ran on standbys and was prepared, the reasons
for the rest, and what to change. The counts cover all members, each since it started.

Columns:
  ROUTE        standby, or the reason why the reads ran on the primary
  PREPARATION  client or pgproxy for prepared reads, or the reason why they were not prepared
  SHARE        share of all reads of the database
  RECENT       share of the reads of the last one to two minutes
  EXAMPLE      one of the reads, or the statement that took its transaction to the primary,
               without comments and constants

If a member does not respond, its reads are omitted and a warning goes to standard error.`,
		Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return queryClusters(cmd.Context(), c, (*pcp.Client).Routing, routingText)
		},
	}
}

func routingText(all []pcp.Routing, v view) string {
	if len(all) == 0 {
		return "No reads have been counted yet.\n"
	}
	var parts []string
	for _, d := range all {
		head := fmt.Sprintf("Database %s: no reads\n", cleantext.Name(d.Name))
		if d.Reads > 0 {
			head = fmt.Sprintf("Database %s: %s of %d reads ran on standbys, %s were prepared\n",
				cleantext.Name(d.Name), share(d.OnStandbys, d.Reads), d.Reads, share(d.Prepared, d.Reads))
		}
		for _, p := range d.Pins {
			head += v.wrap(fmt.Sprintf("%d of %d sessions are pinned (%s) until %s.", p.Sessions, d.Sessions, p.Reason, p.End))
		}
		if parts = append(parts, head); d.Reads > 0 {
			parts = append(parts, reasonsTable("ROUTE", d.Routes, d, v), reasonsTable("PREPARATION", d.Preparation, d, v))
		}
	}
	return strings.Join(parts, "\n")
}

// reasonsTable returns a row for each reason, followed by the explanations.
func reasonsTable(title string, counts []routing.Count, d pcp.Routing, v view) string {
	var rows [][]string
	advice := ""
	for _, c := range counts {
		rows = append(rows, []string{c.Reason, strconv.FormatUint(c.Reads, 10), share(c.Reads, d.Reads), share(c.Recent, d.Recent), orDash(c.Statement)})
		if c.Detail != "" {
			c.Meaning += " (in the example: " + c.Detail + ")"
		}
		if c.Advice != "" {
			advice += v.wrap(fmt.Sprintf("%s: %s. %s.", c.Reason, c.Meaning, capitalize(c.Advice)))
		}
	}
	table := v.table([]column{
		{name: title},
		{name: "READS", alignRight: true},
		{name: "SHARE", alignRight: true},
		{name: "RECENT", alignRight: true},
		{name: "EXAMPLE", minWidth: 20, cutAtEnd: true},
	}, rows)
	if advice == "" {
		return table
	}
	return table + "\n" + advice
}

func share(part, whole uint64) string {
	if whole == 0 {
		return "-"
	}
	return percent(float64(part) / float64(whole))
}

// wrap breaks a paragraph into lines that fit v.width, and indents all but the first.
func (v view) wrap(text string) string {
	done, line := "", ""
	for word := range strings.FieldsSeq(cleantext.Name(text)) {
		switch {
		case line == "":
			line = word
		case v.width > 0 && len(line)+1+len(word) > v.width:
			done, line = done+line+"\n", "  "+word
		default:
			line += " " + word
		}
	}
	return done + line + "\n"
}
