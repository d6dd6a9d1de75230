package console

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/pcp"
)

// queryCommands returns the commands that only show information.
func (c *console) queryCommands() []*cobra.Command {
	watch := false
	nodes := &cobra.Command{
		Use:     "nodes",
		Aliases: []string{"list"},
		Short:   "Show the servers: status, role, lag",
		Long: `Show the servers as the cluster has agreed on them (status, role, since), and as the
asked member sees them (timeline, lag, replication).

status: up, waiting (not seen yet), down, detached (by an operator), quarantine (only an
operator can judge it, or the asked member alone does not reach it), recovering.
The primary, the address and what needs a person stand around the table, as status shows them; in a
pipe they go to standard error. WT is the weight for reads, TL the timeline.
LAG and AGE are the log that a standby has not replayed and an upper bound of the age
of what is read there; - stands for what is not known.
SYNC says whether commits wait for a standby, and with failover.synchronous since when.
Sessions with synchronous_commit at off or local wait for none.`,
		Args: func(cmd *cobra.Command, args []string) error {
			if isPgpoolAlias(cmd.CalledAs()) && len(args) == 1 {
				return nil
			}
			return exactArgs()(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if watch {
				return c.watchNodes(cmd.Context())
			}
			if len(args) == 1 {
				return runQuery(cmd.Context(), c, func(client *pcp.Client, ctx context.Context) ([]pcp.Node, error) {
					node, err := findNode(ctx, client, args[0])
					return []pcp.Node{node}, err
				}, nodesTable)
			}
			return runQuery(cmd.Context(), c, (*pcp.Client).Nodes, func(nodes []pcp.Node, v view) string {
				return c.nodesOrStatus(cmd.Context(), nodes, v)
			})
		},
	}
	nodes.Flags().BoolVarP(&watch, "watch", "w", false, "show them again at each change, until Ctrl-C; with -o json one array on each line")
	return []*cobra.Command{
		c.statusCommand(),
		nodes,
		{
			Use:   "health",
			Short: "Show the health checks of the asked member and what the agents report",
			Args:  exactArgs(),
			RunE: func(cmd *cobra.Command, _ []string) error {
				return runQuery(cmd.Context(), c, (*pcp.Client).Health, healthTable)
			},
		},
		{
			Use:   "pools",
			Short: "Show the members' connections to the servers",
			Args:  exactArgs(),
			RunE: func(cmd *cobra.Command, _ []string) error {
				return runQuery(cmd.Context(), c, (*pcp.Client).Pools, poolsTable)
			},
		},
		{
			Use:   "sessions",
			Short: "Show the clients of all members, and what they do",
			Long: `Show the clients of all members, those first that have done the same thing for the longest time.

FOR is how long the state has lasted, or the statement that runs. WAITS FOR says who has to do
something: client (it does not read its answer), lock, or the server's own word. BACKEND and
PID are the server process (pg_stat_activity.pid). PIN counts what keeps the connection to the
primary between transactions. kill takes the ID. In a pipe nothing is shortened.`,
			Args: exactArgs(),
			RunE: func(cmd *cobra.Command, _ []string) error {
				return runQuery(cmd.Context(), c, (*pcp.Client).Sessions, sessionsTable)
			},
		},
		c.eventsCommand(),
		c.historyCommand(),
	}
}

// runQuery runs query and prints the result as JSON or with show. If the member has lost its majority,
// runQuery prints the possibly stale result with a warning and returns an error.
func runQuery[T any](ctx context.Context, c *console, query func(*pcp.Client, context.Context) (T, error), show func(T, view) string) error {
	client, err := c.client()
	if err != nil {
		return err
	}
	defer client.Close()
	answer, err := query(client, ctx)
	if partial, ok := errors.AsType[*pcp.Partial](err); ok {
		c.note(partial.Error())
		err = nil
	}
	cut, isCutOff := errors.AsType[*pcp.CutOff](err)
	switch {
	case err != nil && !isCutOff:
		return err
	case c.json():
		if writeErr := c.printJSON(answer, "  "); writeErr != nil {
			return writeErr
		}
		return err
	case isCutOff:
		if err := c.print(cut.Error() + "\n\n"); err != nil {
			return err
		}
	}
	if err := c.print(show(answer, c.view())); err != nil || !isCutOff {
		return err
	}
	return printedError{cut}
}

// nodesOrStatus returns the full status output on a terminal. Otherwise it returns only the table, so that
// scripts can parse it, and writes any problems to standard error.
func (c *console) nodesOrStatus(ctx context.Context, nodes []pcp.Node, v view) string {
	client, err := c.client()
	if err != nil {
		return nodesTable(nodes, v)
	}
	defer client.Close()
	s, err := statusFor(ctx, client, nodes)
	switch {
	case err != nil: // for example, the member has lost its majority
		return nodesTable(nodes, v)
	case v.width > 0:
		return statusText(s, v)
	}
	// Stay silent if there are no problems, because cron mails any output.
	if trouble := problemLines(s); trouble != "" {
		fmt.Fprint(c.notes, headline(s, v)+"\n"+trouble)
	}
	return nodesTable(nodes, v)
}

// watchNodes shows the servers after each change, until ctx is canceled or the output pipe is closed.
func (c *console) watchNodes(ctx context.Context) error {
	screen := c.newScreen()
	return c.stream(ctx, func(ctx context.Context, client *pcp.Client) error {
		return client.WatchNodes(ctx, func(nodes []pcp.Node) error {
			if c.json() {
				return c.printJSON(nodes, "")
			}
			return screen.draw(c.nodesOrStatus(ctx, nodes, c.view()))
		})
	})
}

// stream runs a streaming query until ctx is canceled or the output pipe is closed. Neither counts as an
// error.
func (c *console) stream(ctx context.Context, show func(ctx context.Context, client *pcp.Client) error) error {
	client, err := c.client()
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, stop := c.untilReaderGone(ctx)
	defer stop()
	if err = show(ctx, client); ctx.Err() != nil && errors.Is(err, context.Cause(ctx)) {
		return nil
	}
	return err
}
