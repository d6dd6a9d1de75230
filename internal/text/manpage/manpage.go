// Package manpage generates a manual page from the help texts of a cobra command tree, and keeps the two alike.
package manpage

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Command returns the `man` subcommand, which prints the manual page of its root command.
func Command() *cobra.Command {
	return &cobra.Command{
		Use:   "man",
		Short: "Print the manual page of all commands",
		Long:  "Print a manual page for man(1) that describes all commands. It has the same content as --help.",
		Example: `  pgproxy man | man -l -
  pgproxy man | sudo install -D -m 644 /dev/stdin /usr/local/share/man/man1/pgproxy.1`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if _, err := io.WriteString(cmd.OutOrStdout(), page(cmd.Root())); err != nil {
				return fmt.Errorf("print manual page: %w", err)
			}
			return nil
		},
	}
}

// page formats the help of root and all its subcommands in man(7) syntax.
func page(root *cobra.Command) string {
	var b strings.Builder
	fmt.Fprintf(&b, ".TH %s 1 \"\" \"%s\"\n.SH NAME\n%s \\- %s\n", strings.ToUpper(root.Name()), roff(root.Version), root.Name(), roff(root.Short))
	fmt.Fprintf(&b, ".SH SYNOPSIS\n.B %s\ncommand [options]\n", root.Name())
	if root.Long != "" {
		fmt.Fprintf(&b, ".SH DESCRIPTION\n%s\n", roff(root.Long))
	}
	options(&b, root)
	b.WriteString(".SH COMMANDS\n")
	for _, cmd := range root.Commands() {
		command(&b, cmd)
	}
	return b.String()
}

// command writes the help of cmd and of its subcommands.
func command(b *strings.Builder, cmd *cobra.Command) {
	if !cmd.IsAvailableCommand() {
		return
	}
	fmt.Fprintf(b, ".SS %s\n", roff(cmd.UseLine()))
	text := cmd.Long
	if text == "" {
		text = cmd.Short + "."
	}
	b.WriteString(roff(text) + "\n")
	if len(cmd.Aliases) > 0 {
		fmt.Fprintf(b, ".PP\nAliases: %s\n", roff(strings.Join(cmd.Aliases, ", ")))
	}
	options(b, cmd)
	if cmd.Example != "" {
		fmt.Fprintf(b, ".PP\n.nf\n%s\n.fi\n", roff(cmd.Example))
	}
	for _, below := range cmd.Commands() {
		command(b, below)
	}
}

// options writes the flags that cmd itself defines.
func options(b *strings.Builder, cmd *cobra.Command) {
	cmd.NonInheritedFlags().VisitAll(func(f *pflag.Flag) {
		name := "--" + f.Name
		if f.Shorthand != "" {
			name = "-" + f.Shorthand + ", " + name
		}
		kind, usage := pflag.UnquoteUsage(f)
		fmt.Fprintf(b, ".TP\n.B %s\n%s\n", roff(strings.TrimSpace(name+" "+kind)), roff(usage))
	})
}

// roff escapes text so that groff(7) does not interpret it as markup. Blank lines become paragraph breaks.
func roff(text string) string {
	text = strings.NewReplacer(`\`, `\e`, "-", `\-`, "\n\n", "\n.PP\n").Replace(text)
	lines := strings.Split(text, "\n")
	for i, l := range lines {
		if l != ".PP" && (strings.HasPrefix(l, ".") || strings.HasPrefix(l, "'")) {
			lines[i] = `\&` + l
		}
	}
	return strings.Join(lines, "\n")
}
