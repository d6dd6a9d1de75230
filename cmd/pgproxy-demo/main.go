// Command pgproxy-demo runs a three-host cluster of PostgreSQL and pgproxy on one machine and injects
// failures into it. `pgproxy demo` starts it.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/text/manpage"
	buildversion "github.com/pgproxy/pgproxy/internal/version"
)

// These are the exit statuses of the process.
const (
	exitOK      = 0
	exitFailure = 1
	exitUsage   = 2
)

// version is set by the linker in Makefile builds. It is empty otherwise.
var version string

func main() {
	libpq.ForgetEnvironment()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// The first signal starts a graceful shutdown. A second signal is no longer handled here.
	context.AfterFunc(ctx, stop)
	os.Exit(run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}

// run executes one command line and returns the exit status. Tests call it directly.
func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	root := newDemoCommand()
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

func (s exitStatus) Error() string { return fmt.Sprintf("exit status %d", int(s)) }

func newDemoCommand() *cobra.Command {
	var c demoCommand
	root := &cobra.Command{
		Use: "pgproxy-demo",
		// Show the command as users type it and as the manual documents it.
		Annotations: map[string]string{cobra.CommandDisplayNameAnnotation: "pgproxy demo"},
		Short:       "Run a three-host demo cluster on this machine and inject failures",
		Long: `Run a cluster of three hosts in network namespaces on this machine, each with PostgreSQL and
pgproxy, and one virtual IP for clients. The demo needs root. It runs until you press Ctrl-C,
and then removes everything that it created.

Run the subcommands in a second terminal to inject failures into the running demo or to inspect
it.

With --exec, the exit status is that of the given command.`,
		Version:       buildversion.Text(version),
		SilenceErrors: true, // report prints errors
		SilenceUsage:  true,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return usageError{fmt.Errorf("unexpected argument %q; see %s --help", args[0], cmd.CommandPath())}
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			c.Stdin, c.Stdout, c.Stderr = cmd.InOrStdin(), cmd.OutOrStdout(), cmd.ErrOrStderr()
			return c.Run(cmd.Context())
		},
	}
	root.CompletionOptions.HiddenDefaultCmd = true // pgproxy completion also covers the demo
	root.SetVersionTemplate("{{.Version}}\n")
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return usageError{fmt.Errorf("%w; see %s --help", err, cmd.CommandPath())}
	})
	root.Flags().StringVar(&c.Exec, "exec", "", "run this shell command with PGHOST, PGPORT, PGUSER, PGPASSWORD, PGDATABASE and PGPROXY_SOCKET set, then stop the demo and exit with the command's status")
	root.AddCommand(demoActions()...)
	man := manpage.Command()
	man.Hidden = true // only used to build the package's manual page
	root.AddCommand(man)
	manpage.PlainSwitches(root)
	return root
}

// proxyProgram returns the pgproxy binary for the hosts. It prefers the binary that started the demo, then
// one in the directory of this binary, then one in PATH.
func proxyProgram() (string, error) {
	if program := os.Getenv("PGPROXY_DEMO_RUNS"); program != "" {
		return program, nil
	}
	if self, err := os.Executable(); err == nil {
		if program, err := exec.LookPath(filepath.Join(filepath.Dir(self), "pgproxy")); err == nil {
			return program, nil
		}
	}
	program, err := exec.LookPath("pgproxy")
	if err != nil {
		return "", fmt.Errorf("find the pgproxy binary for the demo: %w", err)
	}
	return program, nil
}
