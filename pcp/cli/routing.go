package cli

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

func (c *console) routingCommand() *cobra.Command {
	everything := false
	cmd := &cobra.Command{
		Use:   "routing [DATABASE]",
		Short: "Show why reads ran on the primary or were not prepared",
		Long: `Show for each database, or only for DATABASE, which share of the reads ran on standbys and was
prepared, the reasons for the rest, and what to change. The counts cover all members, each since
it started.

The text omits reasons with less than 1% of both all and the recent reads, and the reasons for the
preparation unless pgproxy prepares reads in the database. With --all or -o json, it omits nothing.

Columns:
  ROUTE        standby, or the reason why the reads ran on the primary
  PREPARATION  client or pgproxy for prepared reads, or the reason why they were not prepared
  SHARE        share of all reads of the database
  RECENT       share of the reads of the last one to two minutes
  EXAMPLE      one of the reads, or the statement that took its transaction to the primary,
               without comments and constants

If a member does not respond, its reads are omitted and a warning goes to standard error.`,
		Args: func(cmd *cobra.Command, args []string) error { return exactArgs()(cmd, args[min(len(args), 1):]) },
		RunE: func(cmd *cobra.Command, args []string) error {
			query := func(client *pcp.Client, ctx context.Context) ([]pcp.Routing, error) {
				all, err := client.Routing(ctx)
				return slices.DeleteFunc(all, func(d pcp.Routing) bool { return len(args) > 0 && d.Name != cleantext.Name(args[0]) }), err
			}
			return queryClusters(cmd.Context(), c, query, func(all []pcp.Routing, v view) string {
				switch {
				case len(all) > 0:
					return routingText(all, everything, v)
				case len(args) > 0:
					return fmt.Sprintf("No reads have been counted in database %q.\n", args[0])
				}
				return "No reads have been counted yet.\n"
			})
		},
	}
	cmd.Flags().BoolVar(&everything, "all", false, "also show rare reasons, and the preparation without pool.prepare")
	return cmd
}

// routingText describes each database. It gives each piece of advice only once.
func routingText(all []pcp.Routing, everything bool, v view) string {
	var parts []string
	advised, omitted := make(map[string]bool), false
	for _, d := range all {
		head := fmt.Sprintf("Database %s: no reads\n", cleantext.Name(d.Name))
		if d.Reads > 0 {
			head = fmt.Sprintf("Database %s: %s of %d reads ran on standbys, %s were prepared\n",
				cleantext.Name(d.Name), share(d.OnStandbys, d.Reads), d.Reads, share(d.Prepared, d.Reads))
		}
		for _, p := range d.Pins {
			head += v.wrap(fmt.Sprintf("%d of %d sessions are pinned (%s) until %s.", p.Sessions, d.Sessions, p.Reason, p.End))
		}
		parts = append(parts, head)
		shown := d
		if !everything {
			shown = essentials(d)
		}
		omitted = omitted || len(shown.Routes) < len(d.Routes) || len(shown.Preparation) < len(d.Preparation)
		if len(shown.Routes) > 0 {
			parts = append(parts, reasonsTable("ROUTE", shown.Routes, d, advised, v))
		}
		if len(shown.Preparation) > 0 {
			parts = append(parts, reasonsTable("PREPARATION", shown.Preparation, d, advised, v))
		}
	}
	if omitted {
		parts = append(parts, "Add --all to see the omitted reasons.\n")
	}
	return strings.Join(parts, "\n")
}

// essentials returns d without the rare reasons, and without those for the preparation if pool.prepare does not apply.
func essentials(d pcp.Routing) pcp.Routing {
	rare := func(c routing.Count) bool { return 100*c.Reads < d.Reads && (c.Recent == 0 || 100*c.Recent < d.Recent) }
	byProxy := func(c routing.Count) bool { return c.Reason == routing.ByProxy.String() }
	if !d.Prepares && !slices.ContainsFunc(d.Preparation, byProxy) { // a member of 1.5.0 does not set Prepares
		d.Preparation = nil
	}
	d.Routes, d.Preparation = slices.DeleteFunc(slices.Clone(d.Routes), rare), slices.DeleteFunc(slices.Clone(d.Preparation), rare)
	return d
}

// reasonsTable returns a row for each reason, followed by the explanations that are not in advised yet. It adds them there.
func reasonsTable(title string, counts []routing.Count, d pcp.Routing, advised map[string]bool, v view) string {
	var rows [][]string
	advice := ""
	for _, c := range counts {
		rows = append(rows, []string{c.Reason, strconv.FormatUint(c.Reads, 10), share(c.Reads, d.Reads), share(c.Recent, d.Recent), orDash(c.Statement)})
		if c.Detail != "" {
			c.Meaning += " (in the example: " + c.Detail + ")"
		}
		if explanation := c.Reason + ": " + c.Meaning; c.Advice != "" && !advised[explanation] {
			advised[explanation] = true
			advice += v.wrap(fmt.Sprintf("%s. %s.", explanation, capitalize(c.Advice)))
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
