package main

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pgproxy/pgproxy/internal/testing/build"
	"github.com/pgproxy/pgproxy/test/document"
)

const commandReferenceIntroduction = "# Command reference\n\n<!-- Generated from the help texts by `make docs`. -->\n\n" +
	"This page lists all commands, with the same text as `--help` and the man page. The binary `pgproxy-pcp` contains\n" +
	"only the commands that connect to a running member. For tasks that take several commands, see\n" +
	"[Administration](administration.md). For the commands that clients send as SQL, see\n" +
	"[SHOW commands](monitoring.md#show-commands).\n"

// TestCommandReferencePage checks that the manual's command reference matches the help texts.
func TestCommandReferencePage(t *testing.T) {
	root := newRootCommand()
	for _, cmd := range root.Commands() {
		if cmd.GroupID == "" {
			t.Errorf("the command %s is in no group of the help, want an entry in tasks", cmd.Name())
		}
	}
	var index, sections strings.Builder
	for _, group := range root.Groups() {
		fmt.Fprintf(&index, "\n%s\n\n| command | purpose |\n|---|---|\n", group.Title)
		for _, cmd := range root.Commands() {
			if cmd.GroupID == group.ID && cmd.IsAvailableCommand() {
				fmt.Fprintf(&index, "| [%s](#pgproxy-%[1]s) | %s |\n", cmd.Name(), cmd.Short)
				describeCommand(&sections, cmd)
			}
		}
	}
	page := commandReferenceIntroduction + index.String() + commonOptions(t, root) + sections.String()
	for _, want := range []string{"\n## pgproxy promote\n", "`--accept-loss`", "--token-file string", "invalid command line", "\n## pgproxy watchdog add\n"} {
		if !strings.Contains(page, want) {
			t.Errorf("the generated page does not contain %q", want)
		}
	}
	if err := document.Check("../../docs/commands.md", page); err != nil {
		t.Error(err)
	}
}

// commonOptions returns the section with the exit statuses, and the options that all operator commands inherit.
func commonOptions(t *testing.T, root *cobra.Command) string {
	// root only lists the operator commands, so their common options come from a program that runs them.
	program, err := build.Program(t.Context(), t.TempDir(), "pgproxy-pcp", build.Options{Static: true})
	if err != nil {
		t.Fatal(err)
	}
	help, err := exec.CommandContext(t.Context(), program, "status", "--help").Output()
	if err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	b.WriteString("\n## Common options and exit status\n\n")
	_, usage, _ := strings.Cut(root.Long, "\n\n") // The first paragraph describes the product.
	writeHelpText(&b, usage)
	_, options, _ := strings.Cut(string(help), "\nGlobal Flags:\n")
	return b.String() + "The operator commands have these options:\n\n```\n" + options + "```\n"
}

// writeHelpText writes a help text as Markdown paragraphs.
func writeHelpText(b *strings.Builder, help string) {
	for paragraph := range strings.SplitSeq(help, "\n\n") {
		if strings.HasPrefix(paragraph, " ") || strings.Contains(paragraph, "\n ") { // It has a layout of its own.
			paragraph = "```\n" + paragraph + "\n```"
		}
		b.WriteString(paragraph + "\n\n")
	}
}

// describeCommand writes the Markdown sections of cmd and its subcommands.
func describeCommand(b *strings.Builder, cmd *cobra.Command) {
	text := cmd.Long
	if text == "" {
		text = cmd.Short + "."
	}
	fmt.Fprintf(b, "\n## %s\n\n    %s\n\n", cmd.CommandPath(), cmd.UseLine())
	writeHelpText(b, text)
	if len(cmd.Aliases) > 0 {
		fmt.Fprintf(b, "Aliases: `%s`.\n\n", strings.Join(cmd.Aliases, "`, `"))
	}
	if flags := cmd.NonInheritedFlags(); flags.HasAvailableFlags() {
		b.WriteString("| option | meaning |\n|---|---|\n")
		flags.VisitAll(func(f *pflag.Flag) { describeFlag(b, f) })
		b.WriteString("\n")
	}
	if cmd.Example != "" {
		fmt.Fprintf(b, "Examples:\n\n```\n%s\n```\n\n", cmd.Example)
	}
	written := strings.TrimSuffix(b.String(), "\n")
	b.Reset()
	b.WriteString(written)
	for _, sub := range cmd.Commands() {
		if sub.IsAvailableCommand() {
			describeCommand(b, sub)
		}
	}
}

// describeFlag writes the table row of a flag.
func describeFlag(b *strings.Builder, f *pflag.Flag) {
	if f.Hidden {
		return
	}
	value, usage := pflag.UnquoteUsage(f)
	name := "`" + strings.TrimSpace("--"+f.Name+" "+value) + "`"
	if f.Shorthand != "" {
		name = "`-" + f.Shorthand + "`, " + name
	}
	switch f.DefValue {
	case "", "false", "0", "0s", "[]":
	default:
		usage += " (default `" + f.DefValue + "`)"
	}
	fmt.Fprintf(b, "| %s | %s |\n", name, strings.ReplaceAll(usage, "|", `\|`))
}
