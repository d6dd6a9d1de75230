package cli

import (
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
	node     string        // server name; empty selects all servers
	since    time.Duration // maximum age; 0 means no limit
	last     int           // maximum number of events; 0 means no limit
	onlyNew  bool          // show no past events
	internal bool          // include the events with pcp.Event.Internal
}

// matches reports whether e satisfies the node, since and internal conditions of the filter.
func (f eventFilter) matches(e pcp.Event, now time.Time) bool {
	return (f.node == "" || e.Backend == f.node) && f.covers(e.At, now) && (f.internal || !e.Internal)
}

func (f eventFilter) covers(at, now time.Time) bool { return f.since == 0 || now.Sub(at) <= f.since }

// gap returns a note if events that the filter would have chosen may have been dropped from all, and otherwise "".
func (f eventFilter) gap(all []pcp.Event, now time.Time) string {
	if len(all) == 0 || all[0].MissingUntil.IsZero() || f.onlyNew {
		return ""
	}
	until, chosen := all[0].MissingUntil, f.apply(all, now)
	hasEnough := f.last > 0 && len(chosen) == f.last && chosen[0].At.After(until)
	if hasEnough || !f.covers(until, now) {
		return ""
	}
	return "the list is cut off: some events up to " + timestamp(until) + " were dropped; the members' logs have them"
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
		Long: `Show the events of the cluster, such as failovers, status changes and operator commands, each
with its reason. With NODE, show only the events of that server. All members have the same list.

The cluster keeps 2,000 events. It first drops those that are older than 30 days, and then the
oldest of those that repeat most often. A note on standard error says if the list is cut off.

With -o json, the list also has the internal steps of pgproxy. Each event has the fields kind, node,
reason and by (the operator who caused it), where they apply.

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
			if f.internal = c.json(); follow {
				f.onlyNew = f.last == 0 && cmd.Flags().Changed("last")
				return c.followEvents(cmd.Context(), f)
			}
			if f.node != "" { // a server's name is unique only within its cluster
				if err := c.selectCluster(cmd.Context()); err != nil {
					return err
				}
			}
			return queryRecord(cmd.Context(), c, func(client *pcp.Client, ctx context.Context) ([]pcp.Event, string, error) {
				all, err := client.Events(ctx)
				if unknown := f.checkNode(ctx, client, all); unknown != nil {
					return nil, "", unknown
				}
				now := time.Now()
				return f.apply(all, now), f.gap(all, now), err
			}, eventLines)
		},
	}
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "keep printing new events until Ctrl-C; with -o json, print one event per line")
	cmd.Flags().DurationVar(&f.since, "since", 0, "show only events newer than this duration, such as 12h")
	cmd.Flags().IntVarP(&f.last, "last", "n", 0, "show at most this many of the newest events; with --follow, new events come after them, and 0 shows only new ones")
	cmd.Flags().BoolVar(&test, "test", false, "deliver a test event to the hooks instead of showing events")
	return cmd
}

// queryRecord is like queryClusters for a list that may be cut off. It prints the notes that query returns after the lists,
// where a terminal still shows them.
func queryRecord[T any](ctx context.Context, c *console, query func(*pcp.Client, context.Context) ([]T, string, error), show func([]T, view) string) error {
	var notes []string
	err := queryClusters(ctx, c, func(client *pcp.Client, ctx context.Context) ([]T, error) {
		list, note, err := query(client, ctx)
		if note != "" && c.cluster != "" {
			notes = append(notes, "cluster "+c.cluster+": "+note)
		} else if note != "" {
			notes = append(notes, note)
		}
		return list, err
	}, show)
	for _, note := range notes {
		c.note(note)
	}
	return err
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
		noteGap := func(list ...pcp.Event) {
			if note := f.gap(list, began); note != "" {
				c.note(note)
			}
		}
		noteGap(past...)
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
			if len(past) == 0 {
				noteGap(e)
			}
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
