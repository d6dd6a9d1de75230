package console

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/pcp"
)

func (c *console) restartCommand() *cobra.Command {
	var o pcp.RestartOptions
	cmd := &cobra.Command{
		Use:   "restart",
		Short: "Restart all PostgreSQL servers, one at a time",
		Long: `Restart all PostgreSQL servers, for example to apply changed settings. The command checks the
configuration files of all servers, shows its plan and asks for confirmation. It does not restart
pgproxy itself.

The standbys are restarted one at a time. A switchover to the standby with the highest
failover_priority then restarts the primary. The primary is restarted in place instead if no
standby may be promoted, if none has ready copies of the logical slots and the values that wait for
a restart on the primary, or if a setting such as max_connections is lowered. Clients experience
that like a switchover. The plan lists what a switchover would change for clients. Detached servers
and servers without an agent are left out.

The plan states the expected pause of writes, for which the primary runs checkpoints. The command
changes nothing if that exceeds both hold.timeout and 30s, unless you use --accept-pause.

The command stops at the first failure. After Ctrl-C or a lost connection, the cluster completes
the current step. Run the command again within a day to continue with the remaining servers.`,
		Example: "  pgproxy restart --pending --dry-run",
		Args:    exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			client, err := c.client()
			if err != nil {
				return err
			}
			defer client.Close()
			return c.restart(cmd.Context(), client, o)
		},
	}
	cmd.Flags().BoolVar(&o.Pending, "pending", false, "restart only the servers on which a changed setting or a minor update waits for a restart")
	cmd.Flags().BoolVar(&o.AcceptPause, "accept-pause", false, "proceed even if writes are expected to wait longer than hold.timeout and 30s")
	return c.withDryRun(c.confirmable(cmd))
}

// restart shows a plan and runs it. If the plan changes in between, for example because the copy of a logical slot
// becomes ready, it starts once more with the new one.
func (c *console) restart(ctx context.Context, client *pcp.Client, o pcp.RestartOptions) error {
	err := c.planAndRestart(ctx, client, o)
	if errors.Is(err, pcp.ErrPlanChanged) {
		fmt.Fprintln(c.notes, "the plan has changed; this is the new one:")
		err = c.planAndRestart(ctx, client, o)
	}
	return err
}

func (c *console) planAndRestart(ctx context.Context, client *pcp.Client, o pcp.RestartOptions) error {
	plan, err := client.PlanRestartWith(ctx, o, c.printEvent)
	if err != nil {
		return err
	}
	if err := c.printRestartPlan(plan); err != nil {
		return err
	}
	switch {
	case c.dryRun && len(plan.Steps) == 0:
		return c.printResult("no server needs a restart")
	case c.dryRun:
		return c.printResult(c.endDryRun())
	case len(plan.Steps) > 0:
		if err := c.prompt.confirm(func() string { return "Restart these servers?" }); err != nil {
			return err
		}
	}
	o.Steps = plan.Steps
	sentence, err := client.Restart(ctx, o, c.printEvent)
	if err == nil {
		return c.printResult(sentence)
	}
	if ctx.Err() != nil || errors.Is(err, pcp.ErrInterrupted) {
		return errors.New("interrupted: the cluster completes the current step; run pgproxy restart again to continue")
	}
	return err
}

func (c *console) printRestartPlan(plan pcp.RestartPlan) error {
	if c.json() {
		return c.printJSON(plan, "")
	}
	text := ""
	for _, note := range plan.Notes {
		text += printable(note) + "\n"
	}
	for i, step := range plan.Steps {
		text += fmt.Sprintf("  %d. %s\n", i+1, printable(step.String()))
	}
	return c.print(text)
}
