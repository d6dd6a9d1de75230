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
	"github.com/pgproxy/pgproxy/internal/libpq"
	"github.com/pgproxy/pgproxy/pcp/console"
)

// These are the exit statuses of the process.
const (
	exitOK      = 0
	exitFailure = 1
	exitUsage   = 2
)

func main() {
	libpq.ForgetEnvironment()
	if console.Takes(os.Args[1:]) {
		os.Exit(console.Main("pgproxy", version))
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
		Use:           "pgproxy",
		Short:         "A PostgreSQL proxy that knows the cluster behind it",
		SilenceErrors: true, // report prints errors
		SilenceUsage:  true,
		Args:          cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				if err := cmd.Help(); err != nil {
					return fmt.Errorf("print help: %w", err)
				}
				return usageError{errors.New("no command; pgproxy --help lists them")}
			}
			err := fmt.Errorf("unknown command %q; pgproxy --help lists them", args[0])
			if ours := console.OurWord(args[0]); ours != "" {
				err = fmt.Errorf("unknown command %q; here it is %s", args[0], ours)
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
	const service, operator = "service", "operator"
	root.AddGroup(&cobra.Group{ID: service, Title: "The service:"}, &cobra.Group{ID: operator, Title: "Ask a running pgproxy, and give it orders:"})
	for _, cmd := range commands() {
		if cmd.GroupID = service; cmd.Args == nil {
			cmd.Args = noArgs
		}
		root.AddCommand(cmd)
	}
	for _, cmd := range console.Commands() {
		cmd.GroupID = operator
		root.AddCommand(cmd)
	}
	return root
}

// noArgs is the argument validator for commands that accept only flags.
func noArgs(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return usageError{fmt.Errorf("unexpected argument %q; see %s --help", args[0], cmd.CommandPath())}
	}
	return nil
}
