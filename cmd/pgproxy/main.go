// Command pgproxy is a PostgreSQL proxy with connection pooling, load balancing and failover. Clients connect
// to one address. Writes go to the primary, and reads are balanced across the standbys.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/text/manpage"
	"github.com/pgproxy/pgproxy/pcp/cli"
	"github.com/pgproxy/pgproxy/watchdog"
)

// These are the exit statuses of the process.
const (
	exitOK      = 0
	exitFailure = 1
	exitUsage   = 2
	// exitNoRetry keeps systemd from retrying the start of a cloned member until the original restarts, or that of an
	// upgraded member until the others stop.
	exitNoRetry = 78
)

func main() {
	libpq.ForgetEnvironment()
	if cli.Takes(os.Args[1:]) && !isUpgradeHostCommand(os.Args[1:]) {
		os.Exit(cli.Main("pgproxy", version))
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// The first signal starts a graceful shutdown. A second signal terminates the process immediately.
	context.AfterFunc(ctx, stop)
	os.Exit(run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}

// run executes one command line and returns the exit status. Tests may call it concurrently.
func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	root := newRootCommand()
	root.SetArgs(args)
	root.SetIn(stdin)
	root.SetOut(stdout)
	root.SetErr(stderr)
	return report(root.ExecuteContext(ctx), stderr)
}

// report prints err and returns the corresponding exit status.
func report(err error, stderr io.Writer) int {
	if err == nil {
		return exitOK
	}
	if status, ok := errors.AsType[exitStatus](err); ok {
		return int(status)
	}
	if faults, ok := errors.AsType[configs.Faults](err); ok {
		fmt.Fprintln(stderr, faults)
		return exitFailure
	}
	fmt.Fprintf(stderr, "pgproxy: %v\n", err)
	if _, ok := errors.AsType[usageError](err); ok {
		return exitUsage
	}
	needsOperator := errors.Is(err, watchdog.ErrDuplicate) || errors.Is(err, watchdog.ErrEarlierRelease)
	if underSystemd := os.Getenv("NOTIFY_SOCKET") != ""; underSystemd && needsOperator {
		return exitNoRetry
	}
	return exitFailure
}

// usageError wraps an error in the command line. It results in exitUsage.
type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }

// exitStatus is an error that makes the process exit with the given status without printing a message.
type exitStatus int

// Error implements error.
func (e exitStatus) Error() string { return fmt.Sprintf("exit status %d", int(e)) }

func newRootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "pgproxy",
		Short: "A PostgreSQL proxy with pooling, load balancing and failover",
		Long: `pgproxy is a PostgreSQL proxy with connection pooling, load balancing and automatic failover.
To begin, run "pgproxy init" on the host of your PostgreSQL server.

The operator commands, such as status and promote, query and control a running cluster. By default,
they connect to the member on this host through its Unix socket, which accepts root and the user
that pgproxy runs as. With --host or --port they connect over TLS, and both sides must have the
same secret: either the members' secret (--secret-file, watchdog.secret_file) or the operator token
(--token-file, pcp.token_file). The environment variables PGPROXY_SOCKET and PGPROXY_HOST set
defaults for --socket and --host. With -o json they print JSON, in which "changed" says whether a
command has changed something.

You can connect to any member. It forwards commands to the leader and collects data from the
other members. Only health, profile, reload and stop apply to the one member that you connect
to.

If the configuration has several clusters, queries cover all of them unless you choose one with
--cluster. Commands that change a cluster then require --cluster.

Exit status, unless the help of a command says otherwise:
  0  success
  1  failure; the reason is printed on standard error
  2  invalid command line`,
		SilenceErrors: true, // report prints errors
		SilenceUsage:  true,
		Args:          cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				if err := cmd.Help(); err != nil {
					return fmt.Errorf("print help: %w", err)
				}
				return usageError{errors.New("no command given; see pgproxy --help")}
			}
			err := fmt.Errorf("unknown command %q; see pgproxy --help", args[0])
			if ours := cli.OurWord(args[0]); ours != "" {
				err = fmt.Errorf("unknown command %q; pgproxy equivalent: %s", args[0], ours)
			} else if near := cmd.SuggestionsFor(args[0]); len(near) > 0 {
				err = fmt.Errorf("unknown command %q; did you mean %s?", args[0], near[0])
			}
			return usageError{err}
		},
	}
	root.Version = versionText()
	root.SetVersionTemplate("{{.Version}}\n")
	root.SuggestionsMinimumDistance = 2
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return usageError{fmt.Errorf("%w; see %s --help", err, cmd.CommandPath())}
	})
	for _, cmd := range commands() {
		if cmd.Args == nil {
			cmd.Args = noArgs
		}
		root.AddCommand(cmd)
	}
	for _, cmd := range cli.Commands() {
		if cmd.Name() == "upgrade" {
			cmd.AddCommand(upgradeHostCommands()...)
		}
		root.AddCommand(cmd)
	}
	groupByTask(root)
	manpage.PlainSwitches(root)
	return root
}

// noArgs is the argument validator for commands that accept only flags.
func noArgs(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return usageError{fmt.Errorf("unexpected argument %q; see %s --help", args[0], cmd.CommandPath())}
	}
	return nil
}
