package cli

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

func (c *console) upgradeCommand() *cobra.Command {
	var o pcp.UpgradeOptions
	var maxPause time.Duration
	cmd := &cobra.Command{
		Use:   "upgrade VERSION",
		Short: "Upgrade PostgreSQL to a new major version while clients stay connected",
		Long: `Upgrade all servers to a new major version of PostgreSQL. First install that version on each host
that has a server, and run "sudo pgproxy upgrade prepare VERSION" there.

The command rehearses the upgrade on a copy of the schema, shows its plan with the expected pause,
and asks for confirmation. Writes and reads then wait while pg_upgrade runs on the primary, and the
standbys serve only read-only sessions. Sessions survive as in a switchover. The standbys are
rebuilt afterward. Until one of them streams, new commits have only one copy and there is no
failover. With --link-standby, the first standby keeps its table files and needs no copy, but then
cannot return to the old version.

Any failure before the new version is committed returns to the old one with every commit. That also
holds after Ctrl-C or a lost connection, because the cluster completes the upgrade by itself.

The old data directories stay until you run "sudo pgproxy upgrade finish" on each host.`,
		Example: "  pgproxy upgrade 18 --dry-run",
		Args:    exactArgs("VERSION"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if o.Version, err = strconv.Atoi(args[0]); err != nil || o.Version <= 0 {
				return usageError{fmt.Errorf("want a major version such as 18, not %q", args[0])}
			}
			if o.MaxPause = maxPause.Seconds(); maxPause <= 0 {
				return usageError{errors.New("--max-pause must be positive")}
			}
			client, err := c.client()
			if err != nil {
				return err
			}
			defer client.Close()
			return c.upgrade(cmd.Context(), client, o)
		},
	}
	cmd.Flags().DurationVar(&maxPause, "max-pause", pcp.DefaultMaxPause, "roll back if writes have waited this long since the primary's shutdown")
	cmd.Flags().BoolVar(&o.AcceptPause, "accept-pause", false, "proceed even if a slow shutdown makes the pause much longer than --max-pause")
	cmd.Flags().BoolVar(&o.SuspendStrict, "suspend-strict", false, "with failover.synchronous: strict, allow commits until a standby is rebuilt")
	cmd.Flags().BoolVar(&o.LoseSlots, "lose-slots", false, "upgrade from a version before 17 although that loses the logical slots")
	cmd.Flags().BoolVar(&o.LinkStandby, "link-standby", false, "let the first standby keep its table files instead of copying them")
	return c.withDryRun(c.confirmable(cmd))
}

func (c *console) upgrade(ctx context.Context, client *pcp.Client, o pcp.UpgradeOptions) error {
	plan, err := client.PlanUpgrade(ctx, o, c.printEvent)
	if err != nil {
		return err
	}
	if err := c.printUpgradePlan(plan); err != nil {
		return err
	}
	if c.dryRun {
		return c.printResult(c.endDryRun())
	}
	if err := c.prompt.confirm(func() string { return fmt.Sprintf("Upgrade to PostgreSQL %d?", plan.To) }); err != nil {
		return err
	}
	o.Rehearsal = plan.Rehearsal
	sentence, err := client.Upgrade(ctx, o, c.printEvent)
	if err == nil {
		return c.printResult(sentence)
	}
	if ctx.Err() != nil || errors.Is(err, pcp.ErrInterrupted) {
		return errors.New("interrupted: the cluster completes an upgrade that has begun, or rolls it back; see pgproxy history")
	}
	return err
}

func (c *console) printUpgradePlan(plan pcp.UpgradePlan) error {
	if c.json() {
		return c.printJSON(plan, "")
	}
	second, copies := "Rebuild "+cleantext.Name(plan.Standbys[0])+" from it", "Each standby"
	if plan.LinkStandby {
		second, copies = "Link "+cleantext.Name(plan.Standbys[0])+" to its own table files", "A standby that is rebuilt"
	}
	text := fmt.Sprintf("\n  1. Upgrade %s from PostgreSQL %d to %d. Writes wait about %.0f s.\n  2. %s, which restores failover.\n",
		cleantext.Name(plan.Primary), plan.From, plan.To, plan.Pause, second)
	if len(plan.Standbys) > 1 {
		text += "  3. Rebuild " + cleantext.Name(strings.Join(plan.Standbys[1:], ", ")) + ".\n"
	}
	if text += "\n"; plan.CopyBytes > 0 {
		text += copies + " must copy about " + size(plan.CopyBytes) + ".\n"
	}
	for _, note := range plan.Notes {
		text += cleantext.Name(note) + "\n"
	}
	for _, work := range plan.Remaining {
		text += "To do afterward: " + cleantext.Name(work) + "\n"
	}
	return c.print(text + "\n")
}
