package console

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/pcp"
)

// confirmer prompts for confirmation before an irreversible command. It prompts only on a terminal, so
// scripts are never blocked.
type confirmer struct {
	in          io.Reader
	out         io.Writer
	interactive bool // true if both in and out are terminals
	yes         bool // true if --yes was given
}

// errNotConfirmed is returned if the operator declines the prompt.
var errNotConfirmed = errors.New("nothing was changed")

// confirmable adds the --yes flag to cmd and returns cmd.
func (c *console) confirmable(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolVarP(&c.prompt.yes, "yes", "y", false, "skip the confirmation prompt, which appears only on a terminal")
	return cmd
}

// newConfirmer returns a confirmer that is interactive if both in and out are terminals.
func newConfirmer(in io.Reader, out io.Writer, yes bool) confirmer {
	i, _ := in.(*os.File)
	o, _ := out.(*os.File)
	return confirmer{in: in, out: out, interactive: terminalWidth(i) > 0 && terminalWidth(o) > 0, yes: yes}
}

// asks reports whether confirm would show a prompt.
func (a *confirmer) asks() bool { return !a.yes && a.interactive }

// confirm shows the prompt that question returns, and returns errNotConfirmed unless the operator agrees. It
// skips an empty prompt, which means that the command itself will report an error.
func (a *confirmer) confirm(question func() string) error {
	if !a.asks() {
		return nil
	}
	text := question()
	if text == "" {
		return nil
	}
	fmt.Fprint(a.out, text+" [y/N] ")
	answer, _ := bufio.NewReader(a.in).ReadString('\n') // a read error leaves an empty reply, which means no
	switch strings.ToLower(strings.TrimSpace(answer)) {
	case "y", "yes":
		return nil
	}
	return errNotConfirmed
}

// recoverPrompt returns the confirmation prompt for rebuilding node. It returns "" if node is unknown or the
// primary, or if the query fails.
func recoverPrompt(ctx context.Context, client *pcp.Client, node string, fromPrimary bool) string {
	nodes, err := client.Nodes(ctx)
	if err != nil {
		return ""
	}
	primary, is := "the primary", ""
	for _, n := range nodes {
		switch {
		case n.Role == "primary" && n.Name == node:
			return ""
		case n.Role == "primary":
			primary = n.Name
		case n.Name != node:
		case n.Status == "up" && n.LagBytes != nil:
			is = fmt.Sprintf("a healthy standby, %s behind", size(*n.LagBytes))
		default:
			is = n.Status
		}
	}
	if is == "" {
		return ""
	}
	health, _ := client.Health(ctx) // Without it, the prompt only lacks the warning.
	if !fromPrimary && slices.ContainsFunc(health, func(h pcp.Health) bool { return h.Name == node && h.Agent != nil && h.Agent.RebuildCommand }) {
		return printable(fmt.Sprintf("%s is %s. A restored backup cannot be promoted until it has replayed the archive, which can take hours. Replace its data with agent.rebuild_command?", node, is))
	}
	return printable(fmt.Sprintf("%s is %s. Replace its data with a new base backup from %s?", node, is, primary))
}

// promotePrompt returns the confirmation prompt for a switchover to node. Unless waits is true, the prompt
// lists the long transactions that the switchover would abort.
func promotePrompt(ctx context.Context, client *pcp.Client, node string, waits bool) string {
	nodes, err := client.Nodes(ctx)
	if err != nil {
		return ""
	}
	primary := ""
	for _, n := range nodes {
		if n.Role == "primary" {
			primary = n.Name
		}
	}
	if primary == "" || primary == node {
		return ""
	}
	text := changeLines(ctx, client, node)
	sessions, _ := client.Sessions(ctx) // a partial list is good enough for the prompt
	long := slices.DeleteFunc(sessions, func(s pcp.Session) bool { return s.OnPrimary(primary) < time.Second })
	if len(long) > 0 && !waits {
		text += "These transactions will be aborted unless they finish in time (use --wait 5m to wait for them):\n" + runningLines(long)
	}
	return text + printable(fmt.Sprintf("Make %s the primary instead of %s?", node, primary))
}

// changeLines returns a line for each change that clients would see if node became the primary.
func changeLines(ctx context.Context, client *pcp.Client, node string) (text string) {
	changes, _ := client.PlanPromote(ctx, node) // the command itself says so if it cannot compare the servers
	for _, change := range changes {
		text += printable(node+": "+change) + "\n"
	}
	return text
}
