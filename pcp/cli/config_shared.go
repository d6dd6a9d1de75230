package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/internal/text/textfile"
	"github.com/pgproxy/pgproxy/pcp"
)

// maxInput limits a file that a config command reads, in bytes. The member applies the exact, lower limit.
const maxInput = 1 << 20

var errOnlyOnSocket = errors.New("the whole document is available only through the Unix socket; run the command on a member's host")

func (c *console) configShowCommand() *cobra.Command {
	var document bool
	cmd := &cobra.Command{
		Use:   "show",
		Short: "Show the shared configuration",
		Long: `Show each key of the shared configuration with its value, the files that it overrides, and the
hosts on which it is not in effect yet. All other keys come from each host's own files.

With --host or --port, values that may contain a password are hidden.`,
		Example: "  pgproxy config show --yaml >shared.yaml",
		Args:    exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !document {
				return runQuery(cmd.Context(), c, (*pcp.Client).SharedConfig, sharedTable)
			}
			shared, err := c.sharedDocument(cmd.Context())
			if err != nil {
				return err
			}
			return c.print(*shared.Document)
		},
	}
	cmd.Flags().BoolVar(&document, "yaml", false, "print the document that config apply reads")
	return cmd
}

// sharedDocument returns the shared configuration, whose Document is not nil.
func (c *console) sharedDocument(ctx context.Context) (pcp.SharedConfig, error) {
	shared, err := fetch(ctx, c, (*pcp.Client).SharedConfig)
	if err == nil && shared.Document == nil {
		err = errOnlyOnSocket
	}
	return shared, err
}

func sharedTable(shared pcp.SharedConfig, v view) string {
	var rows [][]string
	footer := ""
	for _, value := range shared.Values {
		if lines := strings.Split(strings.TrimSuffix(value.Value, "\n"), "\n"); strings.HasSuffix(value.Value, "\n") {
			footer += "\n" + value.Key + ":\n"
			for _, line := range lines {
				footer += "  " + cleantext.Name(strings.Join(strings.Fields(line), " ")) + "\n"
			}
			value.Value = "(see below)"
		}
		rows = append(rows, []string{value.Key, cmp.Or(value.Value, "(empty)"), orDash(strings.Join(value.Notes(), "; "))})
	}
	text := "nothing is shared; each host uses its own files\n"
	if len(rows) > 0 {
		text = v.table([]column{{name: "KEY"}, {name: "VALUE", minWidth: 20}, {name: "NOTES"}}, rows)
	}
	return cleantext.Name(strings.Join(append([]string{fmt.Sprint("revision ", shared.Revision)}, shared.Notes()...), "; ")) + "\n\n" + text + footer
}

func (c *console) configSetCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "set KEY=VALUE...",
		Short: "Change keys or PostgreSQL settings on all hosts",
		Long: `Change values on all hosts, including those that are down or join later. KEY is one of:

  a key of pgproxy.yaml   such as pool.size or routes; VALUE is YAML, or @FILE
  postgresql.SETTING      VALUE is written as in postgresql.conf, without the quotes
  client_rules            VALUE is @FILE, with rules that replace auth.hba_file

Every reachable member first checks the values, and one standby tries the PostgreSQL settings. If
that fails, nothing is changed. No server is restarted; the output says if one has to be.
With --dry-run, PostgreSQL only parses the settings, and no server tries them.

The exit status is 1 if nothing was changed because of an error, or if a host has rejected a value.`,
		Example: "  pgproxy config set postgresql.work_mem=64MB pool.size=50\n  pgproxy config set client_rules=@pg_hba.conf",
		Args:    atLeastOne("KEY=VALUE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			change := pcp.ConfigChange{Set: make(map[string]string)}
			for i, arg := range args {
				key, text, ok := strings.Cut(arg, "=")
				if _, again := change.Set[key]; !ok || key == "" || again {
					return usage("argument %d is not KEY=VALUE, or repeats a key", i+1) // the argument may be part of a password
				}
				if file, ok := strings.CutPrefix(text, "@"); ok && !strings.HasPrefix(key, "postgresql.") {
					var err error
					if text, err = readInput(cmd, file); err != nil {
						return err
					}
				}
				change.Set[key] = text
			}
			return c.changeConfig(cmd.Context(), change)
		},
	}
}

func (c *console) configUnsetCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "unset KEY...",
		Short: "Return keys or PostgreSQL settings to each host's own files",
		Long: `Remove keys or whole sections from the shared configuration. Each host then uses its own value
again, which may differ from those of the other hosts.`,
		Example: "  pgproxy config unset postgresql.work_mem",
		Args:    atLeastOne("KEY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.changeConfig(cmd.Context(), pcp.ConfigChange{Unset: args})
		},
	}
}

func (c *console) configApplyCommand() *cobra.Command {
	var merge bool
	cmd := &cobra.Command{
		Use:   "apply FILE",
		Short: "Replace the shared configuration with a file",
		Long: `Replace the whole shared configuration with FILE, or with the standard input if FILE is "-". Keys
that the file lacks are removed, unless you add --merge. The file has the syntax of pgproxy.yaml,
with the additional section postgresql and the key client_rules. "pgproxy config show --yaml"
prints such a file.

The checks and the exit status are those of "pgproxy config set". If the values are already
shared, the command succeeds and says that nothing was changed.`,
		Args: exactArgs("FILE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			text, err := readInput(cmd, args[0])
			if err != nil {
				return err
			}
			if strings.TrimSpace(text) == "" { // probably the output of a failed command
				return fmt.Errorf("%s is empty; to remove all shared values, apply a file that contains {}", args[0])
			}
			if merge { // A member of release 1.5.0 understands this request too.
				return c.changeConfig(cmd.Context(), pcp.ConfigChange{Set: map[string]string{"": text}})
			}
			return c.changeConfig(cmd.Context(), pcp.ConfigChange{Document: &text})
		},
	}
	cmd.Flags().BoolVar(&merge, "merge", false, "change only the keys that the file has, as config set does")
	return cmd
}

func (c *console) configEditCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "edit",
		Short: "Edit the shared configuration",
		Long: `Open the shared configuration in $VISUAL, $EDITOR or vi, and apply the result as "pgproxy config
apply" does. The command fails if another operator has made a change meanwhile. After a failure,
it keeps the edited file and prints its name.`,
		Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error { return c.editConfig(cmd) },
	}
}

// editHeader begins the file that config edit opens.
const editHeader = `# The shared configuration has the syntax of pgproxy.yaml, and the section postgresql. For example:
#   postgresql: {work_mem: 64MB}
#   pool: {size: 50}
`

func (c *console) editConfig(cmd *cobra.Command) error {
	shared, err := c.sharedDocument(cmd.Context())
	if err != nil {
		return err
	}
	file, err := os.CreateTemp("", "pgproxy-*.yaml")
	if err != nil {
		return fmt.Errorf("create a file for the editor: %w", err)
	}
	_, err = file.WriteString(editHeader + *shared.Document)
	if err = errors.Join(err, file.Close()); err == nil {
		editor := exec.Command("/bin/sh", "-c", cmp.Or(os.Getenv("VISUAL"), os.Getenv("EDITOR"), "vi")+` "$1"`, "sh", file.Name())
		editor.Stdin, editor.Stdout, editor.Stderr = cmd.InOrStdin(), c.out, c.notes
		err = editor.Run()
	}
	if err != nil {
		return errors.Join(fmt.Errorf("run the editor: %w; nothing was changed", err), os.Remove(file.Name()))
	}
	text, err := readInput(cmd, file.Name())
	if err == nil && strings.TrimSpace(text) == "" {
		err = errors.New("the file is empty; nothing was changed")
	}
	if err == nil {
		err = c.changeConfig(cmd.Context(), pcp.ConfigChange{Document: &text, Revision: &shared.Revision})
	}
	if err != nil {
		return fmt.Errorf("%w; the edited file is %s", err, file.Name())
	}
	return os.Remove(file.Name())
}

// changeConfig sends a change, and prints its warnings and its result.
func (c *console) changeConfig(ctx context.Context, change pcp.ConfigChange) error {
	if c.cluster != "" && c.cluster != pcp.MainCluster {
		return usage("the shared configuration applies to the top-level sections, which all clusters inherit; omit --cluster")
	}
	client, err := c.client()
	if err != nil {
		return err
	}
	defer client.Close()
	change.DryRun = c.dryRun
	sentence, err := client.ChangeConfig(ctx, change, func(e pcp.Event) error {
		c.note("warning: " + e.Text)
		return nil
	})
	if err != nil && (ctx.Err() != nil || errors.Is(err, pcp.ErrInterrupted)) {
		return errors.New("interrupted: the change reaches all hosts or none; see pgproxy config show")
	}
	if err != nil {
		return err
	}
	return c.printResult(sentence)
}

// readInput returns the text of a file, or of the standard input if name is "-".
func readInput(cmd *cobra.Command, name string) (string, error) {
	var data []byte
	var err error
	if name == "-" {
		data, err = io.ReadAll(io.LimitReader(cmd.InOrStdin(), maxInput))
	} else {
		data, err = inputlimit.ReadFile(name, maxInput)
	}
	if err != nil {
		return "", fmt.Errorf("read %s: %w", name, err)
	}
	return textfile.Decode(data), nil
}

func atLeastOne(what string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return exactArgs(what)(cmd, args)
		}
		return nil
	}
}
