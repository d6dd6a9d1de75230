package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

// eventFilter selects the events to show.
type eventFilter struct {
	node    string        // server name; empty selects all servers
	since   time.Duration // maximum age; 0 means no limit
	last    int           // maximum number of events; 0 means no limit
	onlyNew bool          // show no past events
}

// matches reports whether e satisfies the node and since conditions of the filter.
func (f eventFilter) matches(e pcp.Event, now time.Time) bool {
	return (f.node == "" || e.Backend == f.node) && (f.since == 0 || now.Sub(e.At) <= f.since)
}

func (f eventFilter) apply(all []pcp.Event, now time.Time) []pcp.Event {
	chosen := []pcp.Event{}
	for _, e := range all {
		if !f.onlyNew && f.matches(e, now) {
			chosen = append(chosen, e)
		}
	}
	if f.last > 0 {
		chosen = chosen[max(0, len(chosen)-f.last):]
	}
	return chosen
}

// checkNode returns an error if f.node is neither an existing server nor the subject of an event. Events can
// also name a removed server, or a member whose configuration file had an error.
func (f eventFilter) checkNode(ctx context.Context, client *pcp.Client, all []pcp.Event) error {
	if f.node == "" || slices.ContainsFunc(all, func(e pcp.Event) bool { return e.Backend == f.node }) {
		return nil
	}
	nodes, _ := client.Nodes(ctx) // a member without a majority returns the names along with an error
	names := make([]string, len(nodes))
	for i, n := range nodes {
		names[i] = n.Name
	}
	if len(names) == 0 || slices.Contains(names, f.node) {
		return nil
	}
	return fmt.Errorf("unknown server %q; the servers are %s", f.node, strings.Join(names, ", "))
}

func (c *console) eventsCommand() *cobra.Command {
	var f eventFilter
	follow, test := false, false
	cmd := &cobra.Command{
		Use:   "events [NODE | test]",
		Short: "Show recent cluster events, oldest first",
		Long: `Show the last 100 events of the cluster, such as failovers, status changes and operator
commands, each with its reason. With NODE, show only the events of that server. All members have
the same list.

With -o json, each event has the fields kind, node, reason and by (the operator who caused it),
where they apply.

"pgproxy events test" makes one member deliver a test event to each entry of its on_event, from
inside the service and without retries. The exit status is 1 if a delivery fails. If a server is
named test, that command shows the server's events; use --test instead.`,
		Example: "  pgproxy events --since 12h\n  pgproxy events h2 -n 5\n  pgproxy events test",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 {
				return nil
			}
			return exactArgs()(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if f.since < 0 || f.last < 0 {
				return usage("--since and --last must not be negative")
			}
			if len(args) == 1 {
				f.node = args[0]
			}
			filtered := follow || cmd.Flags().Changed("since") || cmd.Flags().Changed("last")
			if test && (filtered || f.node != "") {
				return usage("--test cannot be combined with a server, --follow, --since or --last")
			}
			if test || f.node == "test" && !filtered && !c.hasNode(cmd.Context(), f.node) {
				return c.runCommand(func(ctx context.Context, client *pcp.Client, _ []string) (string, error) {
					return client.TestHooks(ctx)
				})(cmd, nil)
			}
			if follow {
				f.onlyNew = f.last == 0 && cmd.Flags().Changed("last")
				return c.followEvents(cmd.Context(), f)
			}
			if f.node != "" { // a server's name is unique only within its cluster
				if err := c.selectCluster(cmd.Context()); err != nil {
					return err
				}
			}
			return queryClusters(cmd.Context(), c, func(client *pcp.Client, ctx context.Context) ([]pcp.Event, error) {
				all, err := client.Events(ctx)
				if unknown := f.checkNode(ctx, client, all); unknown != nil {
					return nil, unknown
				}
				return f.apply(all, time.Now()), err
			}, eventLines)
		},
	}
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "keep printing new events until Ctrl-C; with -o json, print one event per line")
	cmd.Flags().DurationVar(&f.since, "since", 0, "show only events newer than this duration, such as 12h")
	cmd.Flags().IntVarP(&f.last, "last", "n", 0, "show at most this many of the newest events; with --follow, new events come after them, and 0 shows only new ones")
	cmd.Flags().BoolVar(&test, "test", false, "deliver a test event to the hooks instead of showing events")
	return cmd
}

// hasNode reports whether the cluster is known to have a server with the given name.
func (c *console) hasNode(ctx context.Context, name string) bool {
	nodes, _ := fetch(ctx, c, (*pcp.Client).Nodes) // the next request reports an error
	return slices.ContainsFunc(nodes, func(n pcp.Node) bool { return n.Name == name })
}

func (c *console) followEvents(ctx context.Context, f eventFilter) error {
	began := time.Now()
	return c.stream(ctx, func(ctx context.Context, client *pcp.Client) error {
		var past []pcp.Event
		if f.node != "" || f.last > 0 || f.onlyNew {
			past, _ = client.Events(ctx)
		}
		if err := f.checkNode(ctx, client, past); err != nil {
			return err
		}
		show := func(e pcp.Event) error {
			if c.json() {
				return c.printJSON(e, "")
			}
			return c.print(eventLine(e))
		}
		for _, e := range f.apply(past, began) {
			if err := show(e); err != nil {
				return err
			}
		}
		return client.FollowEvents(ctx, func(e pcp.Event) error {
			// The stream begins with the past events again.
			if len(past) > 0 && e.Epoch <= past[len(past)-1].Epoch || !f.matches(e, began) {
				return nil
			}
			return show(e)
		})
	})
}

// eventLine formats an event as one line with its timestamp.
func eventLine(e pcp.Event) string {
	subject := e.Backend
	if subject != "" {
		subject += ": "
	}
	return e.At.Local().Format("2006-01-02 15:04:05.000") + zone(e.At) + "  " + cleantext.Name(subject+pcp.Brief(e.Text)) + "\n"
}

func eventLines(events []pcp.Event, _ view) string {
	text := ""
	for _, e := range events {
		text += eventLine(e)
	}
	return text
}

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
  LOST       committed transactions that the new primary did not receive, and the amount
             of WAL that was discarded; "unlogged" if a switchover or the rollback of an
             upgrade has kept every commit, but emptied unlogged tables

The loss is usually unknown until the old primary is back. A line below the table then gives the
reason.`,
		Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return queryClusters(cmd.Context(), c, (*pcp.Client).History, historyTable)
		},
	}
}

// changeReason returns a short description of the cause of a history entry.
func changeReason(c pcp.Change) string {
	switch {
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
		lost, pause := "unknown", "unknown"
		if c.From != "" && c.Unknown != "" {
			notes += fmt.Sprintf("data loss for the change at %s is unknown: %s\n", timestamp(c.At), cleantext.Name(c.Unknown))
		}
		if c.EmptiedUnlogged {
			notes += fmt.Sprintf("the change at %s has emptied all unlogged tables\n", timestamp(c.At))
		}
		if l := c.Lost; l != nil && l.Transactions == 0 && c.EmptiedUnlogged {
			lost = "unlogged"
		} else if l != nil && l.Transactions == 0 {
			lost = "nothing"
		} else if l != nil {
			lost = fmt.Sprintf("%d (%s)", l.Transactions, size(l.Bytes))
		}
		// Otherwise pgproxy did not observe when writes stopped.
		if c.From != "" && (c.Kind != "unknown" || c.NoWrites > 0) {
			pause = seconds(c.NoWrites)
		}
		rows[i] = []string{timestamp(c.At), cmp.Or(c.From, "none"), c.To, decimal(c.Timeline), pause, lost, changeReason(c)}
	}
	if notes != "" {
		notes = "\n" + notes
	}
	return v.table(columns, rows) + notes
}
