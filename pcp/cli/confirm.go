package cli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

// confirmer prompts for confirmation before an irreversible command. It prompts only on a terminal, so
// scripts are never blocked.
type confirmer struct {
	in          io.Reader
	out         io.Writer
	interactive bool // true if both in and out are terminals
	yes         bool // true if --yes or --dry-run was given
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

// recoverPrompt returns the confirmation prompt for rebuilding node, or "" if describeRebuild has no description.
func recoverPrompt(ctx context.Context, client *pcp.Client, node string, o pcp.RebuildOptions) string {
	effects, source := describeRebuild(ctx, client, node, o)
	if effects == "" {
		return ""
	}
	return cleantext.Name(effects + " Replace its data with " + source + "?")
}

// describeRebuild says what a rebuild of node deletes and risks, and where the new data comes from. It returns "" if
// node is unknown or the primary, or if the query fails.
func describeRebuild(ctx context.Context, client *pcp.Client, node string, o pcp.RebuildOptions) (effects, source string) {
	nodes, _ := client.Nodes(ctx) // The command itself reports the error.
	i := slices.IndexFunc(nodes, func(n pcp.Node) bool { return n.Name == node && n.Role != "primary" })
	if i < 0 {
		return "", ""
	}
	n := nodes[i]
	if effects = node + " is " + n.Status + "."; n.Status == "up" && n.LagBytes != nil {
		effects = fmt.Sprintf("%s is a healthy standby, %s behind.", node, size(*n.LagBytes))
	}
	if o.InPlace {
		effects += " Its data directory is deleted first."
	} else {
		effects += " Its data directory is deleted when the new copy streams."
	}
	switch others := workingStandbys(nodes, node); {
	case len(others) > 0:
		effects += " These standbys remain: " + strings.Join(others, ", ") + "."
	case o.InPlace:
		effects += " It is the last standby, so only the primary has the data until the rebuild is complete."
	default:
		effects += " It is the last standby."
	}
	health, _ := client.Health(ctx) // Without it, the text only lacks the warning.
	if !o.FromPrimary && slices.ContainsFunc(health, func(h pcp.Health) bool { return h.Name == node && h.Agent != nil && h.Agent.RebuildCommand }) {
		return effects + " A restored backup cannot be promoted until it has replayed the archive, which can take hours.", "agent.rebuild_command"
	}
	return effects, "a new base backup from " + cmp.Or(primaryOf(nodes), "the primary")
}

// workingStandbys returns the names of the standbys that are up, other than except.
func workingStandbys(nodes []pcp.Node, except string) (names []string) {
	for _, n := range nodes {
		if n.Name != except && n.Role == "standby" && n.Status == "up" {
			names = append(names, n.Name)
		}
	}
	return names
}

// primaryOf returns the name of the primary, or "".
func primaryOf(nodes []pcp.Node) string {
	if i := slices.IndexFunc(nodes, func(n pcp.Node) bool { return n.Role == "primary" }); i >= 0 {
		return nodes[i].Name
	}
	return ""
}

// isPrimary reports whether node is the primary, is up, and is not being replaced.
func isPrimary(ctx context.Context, client *pcp.Client, node string) bool {
	nodes, _ := client.Nodes(ctx) // The command itself reports the error.
	w, _ := client.Watchdog(ctx)
	isUp := func(n pcp.Node) bool { return n.Name == node && n.Status == "up" }
	return primaryOf(nodes) == node && slices.ContainsFunc(nodes, isUp) && w.Operation == nil
}

// adoptPrompt returns the confirmation prompt for adopting node.
func adoptPrompt(ctx context.Context, client *pcp.Client, node string) string {
	nodes, _ := client.Nodes(ctx) // Without them, the prompt only lacks the names.
	var others []string
	for _, n := range nodes {
		if n.Name != node {
			others = append(others, n.Name)
		}
	}
	return cleantext.Name(fmt.Sprintf("If pgproxy manages the servers, it will rebuild %s and delete the old data there, so that no standby is left until a rebuild is complete. "+
		"Use the data of %s for the whole cluster?", cmp.Or(strings.Join(others, " and "), "all others"), node))
}

// promotePrompt returns the confirmation prompt for a switchover to node. Unless waits is true, the prompt
// lists the long transactions that the switchover would abort.
func promotePrompt(ctx context.Context, client *pcp.Client, node string, waits bool) string {
	nodes, _ := client.Nodes(ctx) // The command itself reports the error.
	primary := primaryOf(nodes)
	if primary == "" || primary == node {
		return ""
	}
	text := changeLines(ctx, client, node)
	sessions, _ := client.Sessions(ctx) // a partial list is good enough for the prompt
	long := slices.DeleteFunc(sessions, func(s pcp.Session) bool { return s.OnPrimary(primary) < time.Second })
	if len(long) > 0 && !waits {
		text += "These transactions will be aborted unless they finish in time (use --wait 5m to wait for them):\n" + runningLines(long)
	}
	return text + cleantext.Name(fmt.Sprintf("Make %s the primary instead of %s?", node, primary))
}

// changeLines returns a line for each change that clients would see if node became the primary.
func changeLines(ctx context.Context, client *pcp.Client, node string) (text string) {
	changes, _ := client.PlanPromote(ctx, node) // the command itself says so if it cannot compare the servers
	for _, change := range changes {
		text += cleantext.Name(node+": "+change) + "\n"
	}
	return text
}

// acceptedLossLines returns the lines that say what promote --accept-loss would delete, and how to keep it.
func acceptedLossLines(ctx context.Context, client *pcp.Client, node string, o pcp.SwitchoverOptions) (text string) {
	o.DryRun = true
	_, _ = client.Switchover(ctx, node, o, func(e pcp.Event) error { // The command itself reports the error.
		if e.Kind == pcp.KindCommitsEnd {
			text += cleantext.Name(e.Text) + "\n"
		}
		return nil
	})
	return text
}
