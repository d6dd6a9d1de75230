package cli

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

func (c *console) restartCommand() *cobra.Command {
	var o pcp.RestartOptions
	var cancel bool
	cmd := &cobra.Command{
		Use:   "restart [NODE]",
		Short: "Restart all PostgreSQL servers one at a time, or only one",
		Long: `Restart all PostgreSQL servers, or only NODE, for example to apply changed settings. The command
checks the configuration files of all servers, shows its plan and asks for confirmation. It does not
restart pgproxy itself.

The standbys are restarted one at a time. A switchover to the best standby then restarts the
primary. The primary restarts in place instead with --keep-primary, if it is NODE, if a switchover
would empty an unlogged table or lose a logical slot, if no standby qualifies, or if a setting such
as max_connections is lowered. Detached servers and servers without an agent are left out. The plan
states the expected pause of writes.

The command stops at the first failure. After Ctrl-C or a lost connection, the cluster completes
the current step. Run the command again within a day to continue with the remaining servers,
or give them up with --cancel.`,
		Example: "  pgproxy restart --pending --dry-run",
		Args: func(cmd *cobra.Command, args []string) error {
			return exactArgs(args[:min(len(args), 1)]...)(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 {
				if o.Node = args[0]; o.Node == "" {
					return usage("NODE is empty")
				}
			}
			if cancel && (o.Node != "" || o.Pending || o.KeepPrimary || c.dryRun) {
				return usage("--cancel cannot be combined with NODE, --pending, --keep-primary or --dry-run")
			}
			if cancel {
				return c.runCommand(func(ctx context.Context, client *pcp.Client, _ []string) (string, error) {
					return client.CancelRestart(ctx)
				})(cmd, nil)
			}
			client, err := c.client()
			if err != nil {
				return err
			}
			defer client.Close()
			return c.restart(cmd.Context(), client, o)
		},
	}
	cmd.Flags().BoolVar(&o.Pending, "pending", false, "restart only the servers on which a changed setting or a minor update waits for a restart")
	cmd.Flags().BoolVar(&o.KeepPrimary, "keep-primary", false, "restart the primary in place instead of switching over")
	cmd.Flags().BoolVar(&cancel, "cancel", false, "end a running or interrupted restart after its current step")
	cmd.Flags().BoolVar(&o.AcceptDefects, "accept-defects", false, "proceed even if a server could not follow the primary or start again")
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
		return errors.New("interrupted: the cluster completes the current step; run the command again to continue, or pgproxy restart --cancel")
	}
	return err
}

func (c *console) printRestartPlan(plan pcp.RestartPlan) error {
	if c.json() {
		return c.printJSON(plan, "")
	}
	text := ""
	for _, note := range plan.Notes {
		text += cleantext.Name(note) + "\n"
	}
	for i, step := range plan.Steps {
		text += fmt.Sprintf("  %d. %s\n", i+1, cleantext.Name(step.String()))
	}
	return c.print(text)
}
