package console

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/pcp"
)

// controlCommands returns the commands that act on the cluster or on a member.
func (c *console) controlCommands() []*cobra.Command {
	return []*cobra.Command{
		{
			Use:   "attach NODE",
			Short: "Take a detached server into use again",
			Long: `Take a server that was detached by an operator into use again, as soon as it is seen to
work. A server that was lost and is back needs no order.`,
			Args: exactArgs("NODE"),
			RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
				return client.Attach(ctx, args[0])
			}),
		},
		c.detachCommand(),
		c.adoptCommand(),
		c.recoverCommand(),
		c.promoteCommand(),
		c.failoverCommand(),
		c.pauseCommand(),
		{
			Use:   "resume",
			Short: "End a pause: what was queued runs",
			Args:  exactArgs(),
			RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, _ []string) (string, error) {
				return client.Resume(ctx)
			}),
		},
		c.watchdogCommand(),
		c.vipCommand(),
		{
			Use:   "kill SESSION",
			Short: "End a client's session",
			Long: `End a client's session, on any member. SESSION is the ID that sessions shows, with its member
or without. The answer says whose it was.`,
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
			Short: "Have the asked member read its configuration file again",
			Long: `Have the pgproxy that is asked read its configuration file, its HBA file and password files
again, as SIGHUP does. A file with a fault changes nothing. The answer names the keys that
have changed and those that count only after a restart.`,
			Args: exactArgs(),
			RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, _ []string) (string, error) {
				return client.Reload(ctx)
			}),
		},
		{
			Use:   "stop",
			Short: "Stop the asked member in good order",
			Long: `Stop the pgproxy that is asked: its addresses move to another member, its clients are told
to leave between their transactions, and leadership is handed over. The PostgreSQL server of
its host runs on.`,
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
		return "", 0, usage("%q is not the number of a session", text)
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
		Short: "Add a member",
		Long: `Add a voter to the watchdog. NAME and ADDRESS (host:port) are the name and watchdog.listen
of its configuration file. Write it into the other members' files too.`,
		Example: "  pgproxy watchdog add h4 10.77.0.14:9000",
		Args:    exactArgs("NAME", "ADDRESS"),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			return client.AddMember(ctx, args[0], args[1], witness)
		}),
	}
	add.Flags().BoolVar(&witness, "witness", false, "it votes and probes, and never holds an address")
	remove := &cobra.Command{
		Use:   "remove NAME",
		Short: "Remove a member",
		Long: `Remove a member from the watchdog, for good. Stop it first when it still runs. Take it out
of the other members' files too.`,
		Args: exactArgs("NAME"),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			if err := c.prompt.confirm(func() string {
				return printable(fmt.Sprintf("Remove member %s for good? It votes no more, and a majority is one of those that are left.", args[0]))
			}); err != nil {
				return "", err
			}
			return client.RemoveMember(ctx, args[0])
		}),
	}
	watchdog := &cobra.Command{
		Use:   "watchdog",
		Short: "Show the members, or add or remove one",
		Args:  exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runQuery(cmd.Context(), c, (*pcp.Client).Watchdog, watchdogTable)
		},
	}
	watchdog.AddCommand(add, c.confirmable(remove))
	return watchdog
}

func (c *console) adoptCommand() *cobra.Command {
	return c.confirmable(&cobra.Command{
		Use:   "adopt NODE",
		Short: "Take the data of a server for the whole cluster, after a major upgrade",
		Long: `Accept the system identifier of NODE, which runs as a primary, as the cluster's: pg_upgrade and a
restored dump make another one. All other servers are copied from it, and their data of before is
removed when they stream. It is refused while another server is the primary.`,
		Args: exactArgs("NODE"),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			if err := c.prompt.confirm(func() string {
				return printable(fmt.Sprintf("Take the data of %s for the whole cluster? That of all other servers is removed when their copies are there.", args[0]))
			}); err != nil {
				return "", err
			}
			return client.Adopt(ctx, args[0])
		}),
	})
}

func (c *console) vipCommand() *cobra.Command {
	vip := &cobra.Command{
		Use:   "vip",
		Short: "Move a virtual address to another member",
		Args:  cobra.ArbitraryArgs,
		RunE: func(_ *cobra.Command, _ []string) error {
			return usage("want vip move ADDRESS MEMBER; watchdog shows who holds which")
		},
	}
	vip.AddCommand(&cobra.Command{
		Use:     "move ADDRESS MEMBER",
		Short:   "Move a virtual address to another member",
		Long:    "Move a virtual address, with or without the length of its prefix, to a member. It stays\nthere until that member cannot hold it any more.",
		Example: "  pgproxy vip move 10.77.0.100 h2",
		Args:    exactArgs("ADDRESS", "MEMBER"),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			return client.MoveAddress(ctx, args[0], args[1])
		}),
	})
	return vip
}

func (c *console) promoteCommand() *cobra.Command {
	var wait time.Duration
	var acceptLoss bool
	cmd := &cobra.Command{
		Use:     "promote NODE",
		Aliases: []string{"switchover"},
		Short:   "Make a standby the primary and the primary a standby (switchover)",
		Long: `Make NODE the primary: statements are queued, the old primary is stopped cleanly, NODE is
promoted when it has everything, and the old primary follows it. Nothing acknowledged is
lost. When NODE does not get everything in time, the old primary is started again and the
command fails. It shows each step and returns when all servers follow; Ctrl-C ends only the waiting.

Transactions have hold.drain (1 s) to come to their end; the command names those that have run for
longer already. Sessions on NODE that its replay waits for are named, too, and are ended. With
--wait it begins when no transaction runs, and changes nothing when that takes too long.

With failover.synchronous, or with one disk on two hosts, a lost primary may be the only one
that has what was committed last. Then nobody takes its place until it is back. --accept-loss
has NODE do so, and gives those commits up. Only this order has a standby take the place of a
server on two hosts.`,
		Example: "  pgproxy promote h2 --wait 5m",
		Args:    exactArgs("NODE"),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			if wait < 0 {
				return "", usage("--wait %v is negative", wait)
			}
			see := func(e pcp.Event) error {
				if c.json() {
					return c.printJSON(e, "")
				}
				return c.print(eventLine(e))
			}
			if acceptLoss {
				if wait != 0 {
					return "", usage("--wait and --accept-loss exclude each other")
				}
				if err := c.prompt.confirm(func() string {
					return printable("Make " + args[0] + " the primary, and give up the commits that only the lost one has?")
				}); err != nil {
					return "", err
				}
				sentence, err := client.AcceptLoss(ctx, args[0], see)
				return sentence, explainInterruption(ctx, err, "the failover")
			}
			if err := c.prompt.confirm(func() string { return promotePrompt(ctx, client, args[0], wait > 0) }); err != nil {
				return "", err
			}
			sentence, err := client.Promote(ctx, args[0], wait, see)
			return sentence, explainInterruption(ctx, err, "the switchover")
		}),
	}
	cmd.Flags().DurationVar(&wait, "wait", 0, "wait that long for the transactions that run on the primary, and begin then")
	cmd.Flags().BoolVar(&acceptLoss, "accept-loss", false, "where the primary is lost: take over without commits that only it has")
	return c.confirmable(cmd)
}

func (c *console) failoverCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "failover [on|off]",
		Short: "Switch failover on or off, or say which it is",
		Long: `With failover off the cluster does not replace a lost primary. What is under way goes on,
and promote still works. The setting holds for all members, until it is changed again.`,
		ValidArgs: []string{"on", "off"},
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 && args[0] != "on" && args[0] != "off" {
				return usage("%q, want on or off; promote NODE makes a server the primary", args[0])
			}
			return exactArgs(args[:min(len(args), 1)]...)(cmd, args)
		},
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			if len(args) == 1 {
				return client.SetFailover(ctx, args[0] == "on")
			}
			w, err := client.Watchdog(ctx)
			return "failover is " + w.FailoverText(), err
		}),
	}
}

// addForFlag adds the --for flag, which sets the planned duration of a detach or pause.
func addForFlag(cmd *cobra.Command, expected *time.Duration) {
	cmd.Flags().DurationVar(expected, "for", 0, "how long it should last, such as 2h: it ends by an order only, and later status counts it as a problem (default 1h)")
}

func (c *console) detachCommand() *cobra.Command {
	var expected time.Duration
	cmd := &cobra.Command{
		Use:   "detach NODE",
		Short: "Take a standby out of use, for maintenance",
		Long: `Take a standby out of use until attach: it gets no reads and is no candidate. The server
itself runs on. The primary cannot be detached: promote another server first. Where a failover
waits for a server that is lost, detach gives that up, with all that it alone had.`,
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
		Short: "Let nothing new begin on the primary, on any member, until resume",
		Long: `Have statements and transactions that need the primary wait, on every member. What runs
there goes on, and so do reads on standbys. Clients can connect. A statement that has
waited for hold.timeout is answered 57P03. A failover during a pause works.

The command returns when the pause is in force on all members and says how many transactions
still run on the primary, and through whom; with --wait it returns when none does.`,
		Example: "  pgproxy pause --wait 30s",
		Args:    exactArgs(),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, _ []string) (string, error) {
			if wait < 0 {
				return "", usage("--wait %v is negative", wait)
			}
			sentence, err := client.Pause(ctx, wait, expected, func(running []pcp.Session) error {
				if !c.json() {
					fmt.Fprint(c.notes, "still on the primary:\n"+runningLines(running))
				}
				return nil
			})
			return sentence, explainInterruption(ctx, err, "the pause")
		}),
	}
	cmd.Flags().DurationVar(&wait, "wait", 0, "wait that long for the transactions that run; exit 1 when some still do")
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
		text += "  " + printable(strings.Join(strings.Fields(line), " ")) + "\n"
	}
	return text
}

func (c *console) profileCommand() *cobra.Command {
	var length time.Duration
	cmd := &cobra.Command{
		Use:   "profile FILE",
		Short: "Write what the processor time of the asked member goes into",
		Long: `Watch for some seconds where the pgproxy that is asked spends its processor time, which
costs it a few percent, and write the profile into FILE, for go tool pprof.`,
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
	cmd.Flags().DurationVar(&length, "for", 10*time.Second, "how long to watch")
	return cmd
}

func (c *console) recoverCommand() *cobra.Command {
	inPlace := false
	cmd := &cobra.Command{
		Use:     "recover NODE",
		Aliases: []string{"reinit"},
		Short:   "Rebuild a server as a standby, by a base backup from the primary",
		Long: `Rebuild the server of NODE with pg_basebackup from the primary. The new data directory is
made beside the old one, which is removed only when the new standby streams. The
configuration files of the server are kept. The command shows how far it is and waits for
the end; Ctrl-C ends only the waiting.`,
		Args: exactArgs("NODE"),
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			if err := c.prompt.confirm(func() string { return recoverPrompt(ctx, client, args[0]) }); err != nil {
				return "", err
			}
			bar := c.newBar(args[0])
			sentence, err := client.Recover(ctx, args[0], inPlace, bar.show)
			if err := bar.end(); err != nil {
				return "", err
			}
			return sentence, explainInterruption(ctx, err, "the recovery")
		}),
	}
	cmd.Flags().BoolVar(&inPlace, "in-place", false, "remove the old data first: where there is no room for both, or the directory is a mount point")
	return c.confirmable(cmd)
}

// explainInterruption returns err, unless the wait was interrupted by a signal or a lost connection. In that
// case it returns an error that explains that the operation continues.
func explainInterruption(ctx context.Context, err error, what string) error {
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("interrupted: %s goes on if it had begun; events --follow shows how", what)
	case errors.Is(err, pcp.ErrInterrupted):
		return fmt.Errorf("%w: %s goes on if it had begun; events --follow shows how", err, what)
	}
	return err
}
