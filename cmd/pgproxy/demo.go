package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
)

// demoProgram is the name of the demo binary and of its package. It is separate so that database hosts do not
// carry the code that creates network namespaces and test servers.
const demoProgram = "pgproxy-demo"

// demoRunsVariable is the environment variable that passes the path of this binary to the demo, which runs it
// on its hosts.
const demoRunsVariable = "PGPROXY_DEMO_RUNS"

func newDemoCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "demo",
		Short: "Run a three-host demo cluster on this machine and inject failures",
		Long: `Run a cluster of three hosts in network namespaces on this machine, each with PostgreSQL and
pgproxy, and one virtual IP. Use it to try out failovers. It needs root. "pgproxy demo --help"
lists the failures that you can inject.

This command runs the separate binary pgproxy-demo, from the package of the same name.`,
		Args:               cobra.ArbitraryArgs,
		DisableFlagParsing: true, // pass all flags through to pgproxy-demo
		ValidArgsFunction:  completeDemo,
		RunE:               func(_ *cobra.Command, args []string) error { return execDemo(args) },
	}
}

// execDemo replaces this process with the demo binary, so that the demo receives signals directly and sets
// the exit status.
func execDemo(args []string) error {
	program, err := findDemo()
	if err != nil {
		return err
	}
	env := os.Environ()
	if self, err := os.Executable(); err == nil {
		env = append(env, demoRunsVariable+"="+self)
	}
	if err := syscall.Exec(program, append([]string{program}, args...), env); err != nil {
		return fmt.Errorf("start %s: %w", program, err)
	}
	return nil
}

// findDemo returns the path of the demo binary. It looks in the directory of this binary, where make and the
// packages install it, and then in PATH.
func findDemo() (string, error) {
	if self, err := os.Executable(); err == nil {
		if program, err := exec.LookPath(filepath.Join(filepath.Dir(self), demoProgram)); err == nil {
			return program, nil
		}
	}
	program, err := exec.LookPath(demoProgram)
	if err != nil {
		return "", fmt.Errorf("the demo is not installed: install the package %[1]s, or put the binary %[1]s next to pgproxy", demoProgram)
	}
	return program, nil
}

// completeDemo runs the demo binary to get the shell completions for `pgproxy demo`.
func completeDemo(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
	program, err := findDemo()
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	ask := append([]string{cobra.ShellCompRequestCmd}, args...)
	out, err := exec.CommandContext(cmd.Context(), program, append(ask, word)...).Output()
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	// The last line of cobra's output is a colon followed by the completion directive.
	offers := strings.Split(strings.TrimSpace(string(out)), "\n")
	last := len(offers) - 1
	directive, err := strconv.Atoi(strings.TrimPrefix(offers[last], ":"))
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return offers[:last], cobra.ShellCompDirective(directive)
}
