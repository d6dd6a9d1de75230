package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

func (c *console) takeoverCommand() *cobra.Command {
	var acceptLoss, ignoreStopped bool
	cmd := &cobra.Command{
		Use:   "takeover",
		Short: "Continue on this host after the majority was lost",
		Long: `Continue the cluster on this host after the majority was lost. Use the host that status names.
First switch off the hosts that you cannot reach. On the others, stop pgproxy, but leave a standby
running. A takeover while another member or primary is running can result in two primaries.

The command refuses while another server responds as a primary or may have more WAL, and names that
server. That includes a stopped server on a running host, unless you give up its WAL with
--accept-loss --ignore-stopped.

It shows what may be lost and asks for confirmation. Without a terminal it
requires --yes, which states that no other member runs. If acknowledged commits may be lost, it also
requires --accept-loss. It keeps the cluster state and the history, promotes this host's server if
necessary, and returns when the primary accepts commits. With failover.synchronous: strict,
commits stop waiting for a standby until one returns. During a restore it promotes nothing,
and names the command that ends the restore.

The other hosts rejoin by themselves. Start them one at a time.`,
		Args: exactArgs(),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, _ []string) (string, error) {
			plan, err := client.PlanTakeover(ctx)
			if err != nil {
				return "", err
			}
			if c.dryRun {
				if err := c.printTakeoverPlan(plan); err != nil {
					return "", err
				}
			}
			takeOver := client.Takeover
			if plan.Stopped != "" {
				if !ignoreStopped || !acceptLoss {
					return "", fmt.Errorf("%s; nothing was changed", plan.Stopped)
				}
				takeOver = client.TakeoverIgnoringStopped
			}
			if plan.Loss != "" && !acceptLoss {
				return "", fmt.Errorf("%s; to give up those commits, run pgproxy takeover --accept-loss; nothing was changed", plan.Loss)
			}
			if c.dryRun {
				return c.endDryRun(), nil
			}
			if err := c.prompt.require(plan.Question()); err != nil {
				return "", err
			}
			sentence, err := takeOver(ctx, acceptLoss, c.printEvent)
			return sentence, explainInterruption(ctx, err, "the takeover")
		}),
	}
	cmd.Flags().BoolVar(&acceptLoss, "accept-loss", false, "give up the commits that exist only on the other hosts")
	cmd.Flags().BoolVar(&ignoreStopped, "ignore-stopped", false, "with --accept-loss, also give up the WAL of stopped servers on running hosts")
	cmd.Flags().BoolVarP(&c.prompt.yes, "yes", "y", false, "confirm that no other member runs")
	return c.withDryRun(cmd)
}

// printTakeoverPlan prints the consequences of a takeover without the question.
func (c *console) printTakeoverPlan(plan pcp.TakeoverPlan) error {
	if c.json() {
		return c.printJSON(plan, "")
	}
	lines := strings.Split(plan.Question(), "\n")
	return c.printLines(lines[:len(lines)-1])
}

func (c *console) printLines(lines []string) error {
	text := ""
	for _, line := range lines {
		text += cleantext.Name(line) + "\n"
	}
	return c.print(text)
}

func (c *console) rejoinCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rejoin",
		Short: "Give up this member's part of a split cluster",
		Long: `Give up this member's part of a cluster that has split, and join the other part. The commits that
only this part has accepted are discarded when its server is rewound or rebuilt, so save them
first. Run the command on each member of the part that you give up. Without a terminal it
requires --yes.`,
		Args: exactArgs(),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, _ []string) (string, error) {
			if err := c.prompt.require("The commits that only this member's part of the cluster has accepted will be discarded.\nJoin the other part?"); err != nil {
				return "", err
			}
			return client.Rejoin(ctx)
		}),
	}
	cmd.Flags().BoolVarP(&c.prompt.yes, "yes", "y", false, "confirm that this part's commits may be discarded")
	return cmd
}

// printEvent prints one event of a running command.
func (c *console) printEvent(e pcp.Event) error {
	if c.json() {
		return c.printJSON(e, "")
	}
	return c.print(eventLine(e))
}

// require is like confirm, but a script must confirm too, with --yes. The last line of text is the question. The
// lines before it are shown in any case.
func (a *confirmer) require(text string) error {
	lines := strings.Split(text, "\n")
	for _, line := range lines[:len(lines)-1] {
		fmt.Fprintln(a.out, cleantext.Name(line))
	}
	question := cleantext.Name(lines[len(lines)-1])
	if !a.yes && !a.interactive {
		return errors.New(question + " To confirm, repeat the command with --yes; nothing was changed")
	}
	return a.confirm(func() string { return question })
}
