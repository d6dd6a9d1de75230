package cli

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
		Short:   "Show the status, role and lag of each server",
		Long: `Show one row for each PostgreSQL server. STATUS, ROLE and SINCE come from the cluster state. The
timeline, lag and replication state come from the health checks of the member that you query. A
dash means unknown or not applicable.

Columns:
  STATUS  up, waiting (not confirmed to work yet), down, detached (by an operator),
          recovering (being rebuilt), or quarantine (an operator must inspect the server,
          or this member cannot reach it)
  WT      weight for load balancing
  TL      timeline
  LAG     amount of WAL that the standby has not replayed
  AGE     upper bound on the age of the data that a read on the standby returns
  STATE   replication state, such as streaming
  SYNC    whether commits wait for this standby; with failover.synchronous, also since when
  SINCE   time of the last change of status or role
  PRIO    failover_priority, if a server has another one than 1
  SITE    site, if the cluster has sites

Sessions with synchronous_commit set to off or local never wait for a standby.

On a terminal, the output is the same as that of "pgproxy status". In a pipe, only the table
goes to standard output, and any problems go to standard error. If the member has no majority,
the data may be stale and the exit status is 1.`,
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
			return queryClusters(cmd.Context(), c, (*pcp.Client).Nodes, func(nodes []pcp.Node, v view) string {
				return c.nodesOrStatus(cmd.Context(), nodes, v)
			})
		},
	}
	nodes.Flags().BoolVarP(&watch, "watch", "w", false, "refresh after each change until Ctrl-C; with -o json, print one array per line")
	return []*cobra.Command{
		c.statusCommand(),
		nodes,
		{
			Use:   "health",
			Short: "Show health check results and agent reports",
			Long: `Show the results of one member's health checks for each server, and what the server's agent
reports. Use it to find out why a server is down or slow. Errors and running agent tasks are
listed below the table.

Columns:
  LSN          WAL position at the last probe
  TOOK         duration of the last probe
  CHECKS       number of health checks by this member
  FAILED       number of failed health checks
  LAST FAILED  time of the last failed health check
  AGENT        state of the server according to its agent`,
			Args: exactArgs(),
			RunE: func(cmd *cobra.Command, _ []string) error {
				return queryClusters(cmd.Context(), c, (*pcp.Client).Health, healthTable)
			},
		},
		{
			Use:   "pools",
			Short: "Show the connection pools of all members",
			Long: `Show one row for each pool, that is, for each combination of member, server, database and user.
Use it to see whether clients are waiting for server connections.

Columns:
  IDLE     server connections that are free
  USED     server connections that a session is using
  WAITING  clients that are waiting for a server connection
  SIZE     maximum number of server connections; a dash means unlimited

If a member does not respond, its pools are omitted and a warning goes to standard error.`,
			Args: exactArgs(),
			RunE: func(cmd *cobra.Command, _ []string) error {
				return queryClusters(cmd.Context(), c, (*pcp.Client).Pools, poolsTable)
			},
		},
		c.sessionsCommand(),
		c.routingCommand(),
		c.slotsCommand(),
		c.eventsCommand(),
		c.historyCommand(),
	}
}

// fetch runs query. If the result omits some members, fetch prints a warning instead of returning an error.
func fetch[T any](ctx context.Context, c *console, query func(*pcp.Client, context.Context) (T, error)) (answer T, err error) {
	client, err := c.client()
	if err != nil {
		return answer, err
	}
	defer client.Close()
	answer, err = query(client, ctx)
	if partial, ok := errors.AsType[*pcp.Partial](err); ok {
		c.note(partial.Error())
		err = nil
	}
	return answer, err
}

// runQuery runs query and prints the result as JSON or with show. If the member has lost its majority,
// runQuery prints the possibly stale result with a warning and returns an error.
func runQuery[T any](ctx context.Context, c *console, query func(*pcp.Client, context.Context) (T, error), show func(T, view) string) error {
	answer, err := fetch(ctx, c, query)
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
	s, err := ReadStatus(ctx, client)
	switch {
	case err != nil, s.CutOff != nil:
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
	if err := c.selectCluster(ctx); err != nil {
		return err
	}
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
