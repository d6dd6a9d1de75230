package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/pcp"
)

// demoAction is a subcommand that acts on a running demo from another terminal. Its do function prints what
// it did and what to expect.
type demoAction struct {
	use   string
	short string
	host  bool // true if the subcommand takes a host name
	do    func(ctx context.Context, c *rig.Cluster, h *rig.Host, out io.Writer) error
}

func demoActions() []*cobra.Command {
	var all []*cobra.Command
	for _, a := range []demoAction{
		{"status", "Show the state of PostgreSQL, pgproxy and the virtual IP on each host", false, demoStatus},
		{"watch", "Write a row through the virtual IP every 50 ms and report any gaps", false, demoWatch},
		{"kill-primary", "Kill the primary's postmaster with SIGKILL", false, onPrimary((*rig.Host).KillServer,
			"killed the postmaster; another server will be promoted, and this one will rejoin as a standby")},
		{"freeze-primary", "Freeze all processes of the primary with SIGSTOP", false, onPrimary((*rig.Host).FreezeServer,
			"froze PostgreSQL; another server will be promoted, and this one will be killed and rejoin as a standby")},
		{"kill-leader", "Kill the leader's pgproxy process with SIGKILL", false, onLeader((*rig.Host).KillMember,
			"killed pgproxy; the other members will take over, and this one will be restarted after "+demoRestartDelay.String())},
		{"freeze-leader", "Freeze the leader's pgproxy process with SIGSTOP", false, onLeader((*rig.Host).FreezeMember,
			"froze pgproxy; the other members will take over; to undo, run: pgproxy demo thaw HOST")},
		{"thaw", "Resume the frozen pgproxy and PostgreSQL of a host with SIGCONT", true, demoThaw},
		{"cut", "Disconnect a host from the network by blocking its switch port", true, demoCut},
		{"heal", "Reconnect a host that pgproxy demo cut has disconnected", true, demoHeal},
		{"wipe", "Kill PostgreSQL on a host and delete its data directory", true, demoWipe},
		{"promote", "Make the server on a host the primary (pgproxy promote)", true, demoPromote},
		{"recover", "Rebuild the server on a host from a new base backup (pgproxy recover)", true, demoRecover},
	} {
		all = append(all, a.command())
	}
	return all
}

func (a demoAction) command() *cobra.Command {
	use := a.use
	if a.host {
		use += " HOST"
	}
	return &cobra.Command{
		Use: use, Short: a.short, Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if a.host != (len(args) == 1) || len(args) > 1 {
				return usageError{fmt.Errorf("usage: pgproxy demo %s", use)}
			}
			c, err := openDemo()
			if err != nil {
				return err
			}
			var h *rig.Host
			if a.host {
				if h = c.Host(args[0]); h == nil {
					return usageError{fmt.Errorf("unknown host %q; the hosts are %s", args[0], hostNames(c))}
				}
			}
			return a.do(cmd.Context(), c, h, cmd.OutOrStdout())
		},
	}
}

func hostNames(c *rig.Cluster) string {
	var names []string
	for _, h := range c.Hosts {
		names = append(names, h.Name)
	}
	return strings.Join(names, ", ")
}

// demoRequestTimeout is the timeout for a request to a host, which may be frozen.
const demoRequestTimeout = time.Second

// onPrimary returns an action that applies f to the primary's host and then prints the message in what.
func onPrimary(f func(*rig.Host) error, what string) func(context.Context, *rig.Cluster, *rig.Host, io.Writer) error {
	return func(ctx context.Context, c *rig.Cluster, _ *rig.Host, out io.Writer) error {
		ctx, cancel := context.WithTimeout(ctx, demoRequestTimeout)
		defer cancel()
		primaries := c.Primaries(ctx)
		if len(primaries) != 1 {
			return fmt.Errorf("there are %d primaries now; see pgproxy demo status", len(primaries))
		}
		return announce(out, primaries[0], f(primaries[0]), what)
	}
}

// onLeader returns an action that applies f to the leader's host and then prints the message in what.
func onLeader(f func(*rig.Host) error, what string) func(context.Context, *rig.Cluster, *rig.Host, io.Writer) error {
	return func(ctx context.Context, c *rig.Cluster, _ *rig.Host, out io.Writer) error {
		leader := c.Leader(ctx)
		if leader == nil {
			return errors.New("there is currently no leader; see pgproxy demo status")
		}
		return announce(out, leader, f(leader), what)
	}
}

func announce(out io.Writer, h *rig.Host, err error, what string) error {
	if err != nil {
		return err
	}
	if _, err := fmt.Fprintf(out, "%s: %s\n", h.Name, what); err != nil {
		return fmt.Errorf("print result: %w", err)
	}
	return nil
}

func demoThaw(_ context.Context, _ *rig.Cluster, h *rig.Host, out io.Writer) error {
	err := h.ThawServer()
	if len(h.MemberProcesses()) > 0 {
		err = errors.Join(err, h.ThawMember())
	}
	return announce(out, h, err, "resumed the frozen processes")
}

func demoCut(_ context.Context, _ *rig.Cluster, h *rig.Host, out io.Writer) error {
	return announce(out, h, h.Net.Cut(), "disconnected from the network; the other hosts will take over; to undo, run: pgproxy demo heal "+h.Name)
}

func demoHeal(_ context.Context, _ *rig.Cluster, h *rig.Host, out io.Writer) error {
	return announce(out, h, h.Net.Heal(), "reconnected to the network; its server will rejoin the cluster")
}

func demoWipe(_ context.Context, _ *rig.Cluster, h *rig.Host, out io.Writer) error {
	return announce(out, h, h.DeleteData(), "deleted the data directory; to rebuild it, run: pgproxy demo recover "+h.Name)
}

// sendCommand runs an operator command on the first member that responds.
func sendCommand(ctx context.Context, c *rig.Cluster, command func(*pcp.Client) (string, error)) (result string, err error) {
	// Try the leader first, because the other members would only forward the command to it.
	hosts := slices.Clone(c.Hosts)
	if leader := c.Leader(ctx); leader != nil {
		hosts = append([]*rig.Host{leader}, hosts...)
	}
	for _, h := range hosts {
		client, clientErr := pcp.NewClient(pcp.Target{Socket: h.PCPSocket()})
		if clientErr != nil {
			return "", fmt.Errorf("connect to pgproxy on %s: %w", h.Name, clientErr)
		}
		asking, cancel := context.WithTimeout(ctx, demoRequestTimeout)
		_, err = client.Watchdog(asking)
		cancel()
		if err != nil {
			client.Close()
			continue
		}
		result, err = command(client)
		client.Close()
		return result, err
	}
	return "", fmt.Errorf("no pgproxy responds: %w", err)
}

func demoPromote(ctx context.Context, c *rig.Cluster, h *rig.Host, out io.Writer) error {
	said, err := sendCommand(ctx, c, func(client *pcp.Client) (string, error) {
		return client.Promote(ctx, h.Name, 0, func(e pcp.Event) error {
			_, err := fmt.Fprintln(out, e.Text)
			return err
		})
	})
	return announce(out, h, err, said)
}

func demoRecover(ctx context.Context, c *rig.Cluster, h *rig.Host, out io.Writer) error {
	said, err := sendCommand(ctx, c, func(client *pcp.Client) (string, error) {
		return client.Recover(ctx, h.Name, false, func(p pcp.Progress) error {
			done := ""
			if p.Progress != nil {
				done = fmt.Sprintf("%.0f%% ", 100**p.Progress)
			}
			_, err := fmt.Fprintf(out, "%s %s%s\n", p.Task, done, p.Detail)
			return err
		})
	})
	return announce(out, h, err, said)
}
