package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

// controlCommands returns the commands that act on the cluster or on a member.
func (c *console) controlCommands() []*cobra.Command {
	return []*cobra.Command{
		c.repeatable("NODE is not detached", &cobra.Command{
			Use:   "attach NODE",
			Short: "Put a detached server back into service",
			Long: `Put a server back into service after "pgproxy detach". pgproxy starts using it as soon as it
passes the health checks.

A server that failed and has come back does not need this command. It rejoins automatically.`,
			Args: exactArgs("NODE"),
			RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
				return client.Attach(ctx, args[0])
			}),
		}),
		c.repeatable("NODE is already detached", c.detachCommand()),
		c.adoptCommand(),
		c.withDryRun(c.repeatable("NODE has data or is detached", c.recoverCommand())),
		c.withDryRun(c.repeatable("NODE is already the primary", c.promoteCommand())),
		c.restartCommand(),
		c.upgradeCommand(),
		c.configCommand(),
		c.takeoverCommand(),
		c.failoverCommand(),
		c.pauseCommand(),
		{
			Use:   "resume",
			Short: "End a pause and run the queued statements",
			Long: `End a pause that "pgproxy pause" started. All members then send their queued statements to the
primary. The command also succeeds if the cluster is not paused.`,
			Args: exactArgs(),
			RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, _ []string) (string, error) {
				return client.Resume(ctx)
			}),
		},
		c.watchdogCommand(),
		c.tokenCommand(),
		c.vipCommand(),
		{
			Use:   "kill SESSION",
			Short: "Terminate a client session",
			Long: `Terminate a client session on any member, for example one that holds a lock. The running
statement is canceled, and the client receives SQLSTATE 57P01.

SESSION is an ID from "pgproxy sessions", with or without the member prefix (h3/47 or 47). The
command prints the user, database and client address of the terminated session.`,
			Args: func(cmd *cobra.Command, args []string) error {
				if err := exactArgs("SESSION")(cmd, args); err != nil {
					return err
				}
				_, _, err := sessionID(args[0])
				return err
			},
			RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
				member, id, err := sessionID(args[0])
				if err != nil {
					return "", err
				}
				return client.Kill(ctx, member, id)
			}),
		},
		c.profileCommand(),
		{
			Use:   "reload",
			Short: "Reload the configuration file of one member",
			Long: `Make one member reload its configuration file and the HBA, password and certificate files that
it refers to. SIGHUP does the same. pgproxy also reloads automatically when the configuration
file itself changes.

The output lists the changed keys, and those that need a restart. A change to the backends takes
effect when the files of all members contain it.

If a file has an error, the old configuration stays in effect and the exit status is 1. If the
reload takes more than 10 seconds, the command says that it is still running, also with status 1.`,
			Args: exactArgs(),
			RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, _ []string) (string, error) {
				return client.Reload(ctx)
			}),
		},
		{
			Use:   "stop",
			Short: "Shut down one member gracefully",
			Long: `Shut down one pgproxy process gracefully, as SIGTERM does. Its virtual IPs move to another
member, its clients are disconnected between transactions, and it hands over leadership. The
PostgreSQL server on its host keeps running.

The command returns as soon as the shutdown has begun.`,
			Args: exactArgs(),
			RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, _ []string) (string, error) {
				return client.Stop(ctx)
			}),
		},
	}
}

// sessionID parses a session ID such as "h3/47". The member is optional, as in "47".
func sessionID(text string) (member string, id uint64, err error) {
	number := text
	if i := strings.LastIndexByte(text, '/'); i >= 0 {
		member, number = text[:i], text[i+1:]
	}
	if id, err = strconv.ParseUint(number, 10, 64); err != nil {
		return "", 0, usage("%q is not a session ID; see pgproxy sessions", text)
	}
	return member, id, nil
}

// runCommand returns a cobra RunE function that creates a client, calls send and prints the result message.
func (c *console) runCommand(send func(context.Context, *pcp.Client, []string) (string, error)) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		client, err := c.client()
		if err != nil {
			return err
		}
		defer client.Close()
		if len(args) > 0 && isPgpoolAlias(cmd.CalledAs()) {
			node, err := findNode(cmd.Context(), client, args[0])
			if err != nil {
				return err
			}
			args = []string{node.Name}
		}
		sentence, err := send(cmd.Context(), client, args)
		if err != nil {
			return err
		}
		return c.printResult(sentence)
	}
}

func (c *console) watchdogCommand() *cobra.Command {
	witness := false
	add := &cobra.Command{
		Use:   "add NAME ADDRESS",
		Short: "Add a member to the cluster",
		Long: `Add a voting member to the cluster. NAME and ADDRESS (host:port) must match name and
watchdog.listen in the new member's configuration file. If the host has several addresses, give
one that every member can reach, including a witness.

The new member must be running with an empty data_dir. It gets its vote when it has caught up,
and the other members learn its backend from it. Their files need no change.`,
		Example: "  pgproxy watchdog add h4 10.77.0.14:9000",
		Args:    exactArgs("NAME", "ADDRESS"),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			return client.AddMember(ctx, args[0], args[1], witness)
		}),
	}
	add.Flags().BoolVar(&witness, "witness", false, "add a witness, which votes and probes but serves no clients and holds no virtual IP")
	remove := &cobra.Command{
		Use:   "remove NAME",
		Short: "Remove a member from the cluster",
		Long: `Permanently remove a member from the cluster, for example when you retire its host. If the
member is still running, stop it first. The majority is then counted among the remaining
members. The command is refused if too few of them are running.

If every member's file has always listed every member, also delete the host from backends and
watchdog.members in those files. Otherwise its backend is removed with it, and must not be the
primary.`,
		Args: exactArgs("NAME"),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			if err := c.prompt.confirm(func() string {
				return cleantext.Name(fmt.Sprintf("Permanently remove member %s? The majority will be counted among the remaining members.", args[0]))
			}); err != nil {
				return "", err
			}
			return client.RemoveMember(ctx, args[0])
		}),
	}
	watchdog := &cobra.Command{
		Use:   "watchdog",
		Short: "Show the members of the cluster, or add or remove one",
		Long: `Show the leader, whether there is a quorum, and one row for each pgproxy member.

Columns:
  STATE           leader, follower, joining, lost or "not a member"; unknown without a leader
  KIND            member, or witness (votes, but serves no clients)
  ADDRESSES HELD  virtual IPs that are assigned to the member
  CONFIGURATION   "same", or how the member differs from the cluster state or other members

If a member has several addresses or a link is not up, a second table shows the link from each
member to each address of the others: up, down, or unused (a network that the member is not on).

Use the subcommands add and remove to change the membership.`,
		Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runQuery(cmd.Context(), c, (*pcp.Client).Watchdog, watchdogTable)
		},
	}
	watchdog.AddCommand(add, c.confirmable(remove), c.rejoinCommand(), c.createCommand())
	return watchdog
}

func (c *console) adoptCommand() *cobra.Command {
	return c.confirmable(&cobra.Command{
		Use:   "adopt NODE",
		Short: "Accept a running primary that pgproxy does not use by itself",
		Long: `Accept NODE, which must be running as a primary, as the primary of the cluster.

If pgproxy manages the servers, use this command after pg_upgrade or after restoring a dump, both
of which create a new system identifier. All other servers are rebuilt from NODE. Their old data
is deleted when the rebuilt servers are streaming. The command is rejected while another server is
the primary. It also accepts a stopped primary that is in quarantine because it has lost WAL.

If another tool manages the servers, NODE can have any system identifier and any timeline, for
example after a restore. pgproxy then only sends the writes to NODE, and changes no server. The
command is rejected while an attached server runs as a primary on a newer timeline.`,
		Args: exactArgs("NODE"),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			if err := c.prompt.confirm(func() string { return adoptPrompt(ctx, client, args[0]) }); err != nil {
				return "", err
			}
			return client.Adopt(ctx, args[0])
		}),
	})
}

func (c *console) vipCommand() *cobra.Command {
	vip := &cobra.Command{
		Use:   "vip",
		Short: "Manage the virtual IPs",
		Long: `Manage the virtual IPs. Use "pgproxy vip move" to move one to another member, and "pgproxy
watchdog" to see which member holds each one.`,
		Args: cobra.ArbitraryArgs,
		RunE: func(_ *cobra.Command, _ []string) error {
			return usage("usage: vip move ADDRESS MEMBER; pgproxy watchdog shows which member holds each virtual IP")
		},
	}
	vip.AddCommand(c.repeatable("MEMBER already holds ADDRESS", &cobra.Command{
		Use:   "move ADDRESS MEMBER",
		Short: "Move a virtual IP to another member",
		Long: `Move a virtual IP to MEMBER, for example before maintenance on the host that holds it. Running
transactions on this IP first get listen.drain, but at most 15s, to finish. Clients that are
connected through it must then reconnect. ADDRESS may be given with or without its prefix length.

The IP stays on MEMBER until that member can no longer hold it. A virtual IP for replication
cannot be moved, because it always follows the primary.`,
		Example: "  pgproxy vip move 10.77.0.100 h2",
		Args:    exactArgs("ADDRESS", "MEMBER"),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			return client.MoveAddress(ctx, args[0], args[1])
		}),
	}))
	return vip
}

func (c *console) promoteCommand() *cobra.Command {
	var o pcp.SwitchoverOptions
	cmd := &cobra.Command{
		Use:     "promote NODE",
		Aliases: []string{"switchover"},
		Short:   "Make a standby the primary (switchover)",
		Long: `Perform a switchover to NODE, for example before maintenance on the primary's host. pgproxy
queues new statements, shuts down the old primary cleanly, promotes NODE when it has received
all WAL, and makes the old primary a standby. No acknowledged commit is lost, unless replication
is asynchronous and the primary cannot write. If NODE does not receive all WAL in time, the old
primary is restarted and the command fails.

The command first lists the settings, HBA rules, extensions and collations in which NODE differs
from the primary. These do not prevent the switchover. The command changes nothing if a standby that
streams or the old primary could not follow NODE or start again, unless you use --accept-defects.

While the primary works, the command also refuses to empty unlogged tables that have rows, unless
you use --lose-unlogged. It likewise refuses to lose a logical replication slot, unless you use
--lose-slots or failover.logical_slots is off. It first waits up to a minute for a copy of the slot
that is on its way to NODE.

While clients are still served, NODE catches up and the primary repeats its checkpoint. The command
then states the expected pause, and refuses a long one. A primary that is in crash recovery is
stopped at once instead. That needs --accept-loss unless a standby is known to have every
acknowledged commit.

Running transactions have hold.drain (default 1s) to finish and are then aborted. The command
lists those that have already run for a second or more. With --wait it waits for them first, and
changes nothing if they do not finish in time or a member does not list its sessions. Sessions on
NODE that block WAL replay are listed and terminated.

With failover.synchronous or a DRBD disk, a lost primary may be the only server that has the
latest commits. pgproxy then waits for it instead of failing over, as it does if every standby
may lack more commits than failover.max_loss allows. Use --accept-loss to promote NODE anyway
and discard those commits. They are deleted when the old primary's pgproxy runs again, unless you
have run "pgproxy detach" for that server. This is also the only way for a streaming standby to
replace a server on a DRBD disk.

The command prints each step. It returns when the other servers stream from NODE, or at most a
minute after the promotion. Ctrl-C stops the waiting, but not a switchover that has started. The
exit status is 0 if NODE has become the primary, and 1 if the command failed or was interrupted.`,
		Example: "  pgproxy promote h2 --wait 5m",
		Args:    exactArgs("NODE"),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			return c.promote(ctx, client, args[0], o)
		}),
	}
	cmd.Flags().DurationVar(&o.Wait, "wait", 0, "wait up to this long for running transactions before starting the switchover")
	cmd.Flags().BoolVar(&o.AcceptLoss, "accept-loss", false, "replace a lost primary and discard the commits that exist only on it")
	cmd.Flags().BoolVar(&o.AcceptDefects, "accept-defects", false, "proceed even if a server could not follow the primary or start again")
	cmd.Flags().BoolVar(&o.AcceptPause, "accept-pause", false, "proceed even if writes are expected to wait longer than hold.timeout and 30s")
	cmd.Flags().BoolVar(&o.HostOff, "host-is-off", false, "with --accept-loss, confirm that the primary's host is off, and return to the version from before an upgrade")
	cmd.Flags().BoolVar(&o.LoseSlots, "lose-slots", false, "switch over even if logical slots have no ready copy on NODE")
	cmd.Flags().BoolVar(&o.LoseUnlogged, "lose-unlogged", false, "switch over even if that empties unlogged tables")
	return c.confirmable(cmd)
}

func (c *console) promote(ctx context.Context, client *pcp.Client, node string, o pcp.SwitchoverOptions) (string, error) {
	switch {
	case o.Wait < 0:
		return "", usage("--wait %v is negative", o.Wait)
	case o.HostOff && !o.AcceptLoss:
		return "", usage("--host-is-off needs --accept-loss")
	case o.AcceptLoss && o.Wait != 0:
		return "", usage("--wait cannot be combined with --accept-loss")
	}
	if c.prompt.asks() && !(c.ifNeeded && isPrimary(ctx, client, node)) {
		if err := c.confirmPromotion(ctx, client, node, o); err != nil {
			return "", err
		}
	}
	what := "the switchover"
	if o.DryRun = c.dryRun; o.AcceptLoss {
		what = "the failover"
	}
	sentence, err := client.Switchover(ctx, node, o, c.printEvent)
	return sentence, explainInterruption(ctx, err, what)
}

func (c *console) confirmPromotion(ctx context.Context, client *pcp.Client, node string, o pcp.SwitchoverOptions) error {
	if o.AcceptLoss {
		question := " the primary and discard the commits that exist only on the lost primary?"
		if o.HostOff {
			question = " the primary with the old major version, and discard every commit since the upgrade?"
		}
		return c.prompt.confirm(func() string {
			return changeLines(ctx, client, node) + acceptedLossLines(ctx, client, node, o) + cleantext.Name("Make "+node+question)
		})
	}
	pause, err := client.PrepareSwitchoverWith(ctx, node, o, c.printEvent)
	if err != nil {
		return err
	}
	if err := client.CheckLosses(ctx, node, o); err != nil {
		return err
	}
	fmt.Fprintln(c.prompt.out, cleantext.Name(pause))
	return c.prompt.confirm(func() string { return promotePrompt(ctx, client, node, o.Wait > 0) })
}

func (c *console) failoverCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "failover [on|off]",
		Short: "Enable, disable or show automatic failover",
		Long: `Enable or disable automatic failover, or show the current setting if there is no argument. While
failover is off, pgproxy does not replace a lost primary. A failover that is already in progress
continues, and "pgproxy promote" still works.

The setting applies to all members and lasts until you change it. This command does not start a
failover. To change the primary, use "pgproxy promote".`,
		ValidArgs: []string{"on", "off"},
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 && args[0] != "on" && args[0] != "off" {
				return usage("invalid argument %q: use on or off; to change the primary, use promote NODE", args[0])
			}
			return exactArgs(args[:min(len(args), 1)]...)(cmd, args)
		},
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			if len(args) == 1 {
				return client.SetFailover(ctx, args[0] == "on")
			}
			if err := c.selectCluster(ctx); err != nil {
				return "", err
			}
			w, err := client.Cluster(c.cluster).Watchdog(ctx)
			return "failover is " + w.FailoverText(), err
		}),
	}
}

// addForFlag adds the --for flag, which sets the planned duration of a detach or pause.
func addForFlag(cmd *cobra.Command, expected *time.Duration) {
	cmd.Flags().DurationVar(expected, "for", 0, "how long the detach or pause should last; after that, pgproxy status reports a problem, but nothing is undone automatically (default 1h)")
}

func (c *console) detachCommand() *cobra.Command {
	var expected time.Duration
	cmd := &cobra.Command{
		Use:   "detach NODE",
		Short: "Take a standby out of service for maintenance",
		Long: `Take a standby out of service until you run "pgproxy attach". A detached server receives no
reads and is never promoted. PostgreSQL itself keeps running.

A running primary cannot be detached. Promote another server first.

If a failover is waiting for a lost server, detaching that server lets the failover proceed.
Commits that exist only on that server are lost.`,
		Example: "  pgproxy detach h3 --for 2h",
		Args:    exactArgs("NODE"),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			return client.Detach(ctx, args[0], expected)
		}),
	}
	addForFlag(cmd, &expected)
	return cmd
}

func (c *console) pauseCommand() *cobra.Command {
	var wait, expected time.Duration
	cmd := &cobra.Command{
		Use:   "pause",
		Short: "Queue new statements for the primary until resume",
		Long: `Queue new statements and transactions for the primary on all members, for example during a short
maintenance. Running transactions and reads on standbys continue, clients can still connect, and
failover still works. A statement that has waited for hold.timeout fails with SQLSTATE 57P03.
"pgproxy resume" ends the pause.

The command returns when the pause is in effect on all members, and reports how many
transactions are still running on the primary through each member. With --wait it also waits for
these transactions. If some remain after that time, the exit status is 1 and the pause stays in
effect.`,
		Example: "  pgproxy pause --wait 30s",
		Args:    exactArgs(),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, _ []string) (string, error) {
			if wait < 0 {
				return "", usage("--wait %v is negative", wait)
			}
			sentence, err := client.Pause(ctx, wait, expected, func(running []pcp.Session) error {
				if !c.json() {
					fmt.Fprint(c.notes, "still running on the primary:\n"+runningLines(running))
				}
				return nil
			})
			return sentence, explainInterruption(ctx, err, "the pause")
		}),
	}
	cmd.Flags().DurationVar(&wait, "wait", 0, "wait up to this long for running transactions; exit with 1 if some remain")
	addForFlag(cmd, &expected)
	return cmd
}

// runningLines formats one line for each session that is still running on the primary.
func runningLines(running []pcp.Session) string {
	text := ""
	for _, s := range running {
		took := s.TransactionSeconds
		if s.StateSeconds != nil {
			took = max(took, *s.StateSeconds)
		}
		line := fmt.Sprintf("%s %s@%s %s %s %s %s", s.Name(), s.User, s.Database, s.Application, s.Client, seconds(took), s.Statement)
		text += "  " + cleantext.Name(strings.Join(strings.Fields(line), " ")) + "\n"
	}
	return text
}

func (c *console) profileCommand() *cobra.Command {
	var length time.Duration
	cmd := &cobra.Command{
		Use:   "profile FILE",
		Short: "Write a CPU profile of one member to a file",
		Long: `Record a CPU profile of one member and write it to FILE, in the format of "go tool pprof". Use
it to find out why pgproxy uses a lot of CPU time. Profiling adds a few percent of CPU load. A
member can record only one profile at a time.`,
		Example: "  pgproxy profile --for 30s cpu.pprof\n  go tool pprof -top cpu.pprof",
		Args:    exactArgs("FILE"),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			if length <= 0 {
				return "", usage("--for %v is not positive", length)
			}
			return client.Profile(ctx, length, func(profile []byte) error {
				if err := os.WriteFile(args[0], profile, 0o644); err != nil {
					return fmt.Errorf("write profile: %w", err)
				}
				return nil
			})
		}),
	}
	cmd.Flags().DurationVar(&length, "for", 10*time.Second, "duration of the profile, at most 10m")
	return cmd
}

func (c *console) recoverCommand() *cobra.Command {
	var o pcp.RebuildOptions
	cmd := &cobra.Command{
		Use:     "recover NODE",
		Aliases: []string{"reinit"},
		Short:   "Rebuild a server as a standby from a new base backup",
		Long: `Rebuild NODE as a standby, using its agent.rebuild_command or else pg_basebackup from the
primary. Use this command if the server's data directory is lost or damaged, or if
"pgproxy status" tells you to.

The new data directory is created next to the old one, which is deleted only when the new
standby is streaming. The server's configuration files are kept. If a reinstallation of
PostgreSQL has replaced them, use "pgproxy leave" and "pgproxy join" instead.

The command shows the progress and waits for the result. Ctrl-C stops the waiting, but not the
rebuild. The exit status is 0 if the server was rebuilt, and 1 if the command failed or was
interrupted.`,
		Args: exactArgs("NODE"),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			c.prompt.yes = c.prompt.yes || c.ifNeeded // No data is at stake.
			if o.DryRun = c.dryRun; o.DryRun {
				sentence, err := client.Rebuild(ctx, args[0], o, func(pcp.Progress) error { return nil })
				if effects, _ := describeRebuild(ctx, client, args[0], o); err == nil && effects != "" && !c.ifNeeded {
					sentence = effects + " " + sentence
				}
				return sentence, err
			}
			if err := c.prompt.confirm(func() string { return recoverPrompt(ctx, client, args[0], o) }); err != nil {
				return "", err
			}
			bar := c.newBar(args[0])
			sentence, err := client.Rebuild(ctx, args[0], o, bar.show)
			if err := bar.end(); err != nil {
				return "", err
			}
			return sentence, explainInterruption(ctx, err, "the rebuild")
		}),
	}
	cmd.Flags().BoolVar(&o.InPlace, "in-place", false, "delete the old data first; use this if disk space is short or the data directory is a mount point")
	cmd.Flags().BoolVar(&o.FromPrimary, "from-primary", false, "use pg_basebackup instead of agent.rebuild_command, also in a rebuild that is running")
	return c.confirmable(cmd)
}

// explainInterruption returns err, unless the wait was interrupted by a signal or a lost connection. In that
// case it returns an error that explains that the operation continues.
func explainInterruption(ctx context.Context, err error, what string) error {
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("interrupted: %s continues if it had started; see pgproxy events --follow", what)
	case errors.Is(err, pcp.ErrInterrupted):
		return fmt.Errorf("%w: %s continues if it had started; see pgproxy events --follow", err, what)
	}
	return err
}
