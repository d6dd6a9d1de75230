// Package cli implements the operator commands of pgproxy and pgproxy-pcp. It is an ordinary client of
// package pcp.
package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/internal/text/manpage"
	buildversion "github.com/pgproxy/pgproxy/internal/version"
)

// These are the exit statuses of the process.
const (
	exitOK      = 0
	exitFailure = 1
	exitUsage   = 2
)

// Main runs the command line under the given program name and returns the exit status. version is passed to
// buildversion.Text.
func Main(program, version string) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// The first signal cancels ctx. A second signal terminates the process immediately.
	context.AfterFunc(ctx, stop)
	signal.Ignore(syscall.SIGPIPE) // writes to a closed pipe then return EPIPE, which reportError treats as success
	return run(ctx, program, version, os.Args[1:], os.Stdout, os.Stderr)
}

// Takes reports whether the arguments of pgproxy select one of this package's commands.
func Takes(args []string) bool {
	root := newRootCommand("pgproxy", "", io.Discard)
	cmd, _, err := root.Find(args)
	return err == nil && cmd != root
}

// Commands returns the operator commands so that pgproxy can list them in its help. Use Main to run them.
func Commands() []*cobra.Command {
	root := newRootCommand("pgproxy", "", io.Discard)
	all := root.Commands()
	root.RemoveCommand(all...)
	return all
}

// RunPublic is like Main for one query of pgproxy, but sets pcp.Target.Public, and does not handle signals.
func RunPublic(ctx context.Context, version string, args []string, stdout, stderr io.Writer) int {
	return run(ctx, "pgproxy", version, append([]string{"--public"}, args...), stdout, stderr)
}

// run executes one command line and returns the exit status. Unlike Main, it does not handle signals, so
// tests can call it.
func run(ctx context.Context, program, version string, args []string, stdout, stderr io.Writer) int {
	root := newRootCommand(program, version, stdout)
	root.SetArgs(stripNodeFlag(args))
	root.SetOut(stdout)
	root.SetErr(stderr)
	return reportError(program, root.ExecuteContext(ctx), stderr)
}

// reportError prints err on one line, unless it was already printed, and returns the exit status.
func reportError(program string, err error, stderr io.Writer) int {
	if err == nil || errors.Is(err, syscall.EPIPE) { // EPIPE means that the reader, such as head, has finished
		return exitOK
	}
	if _, said := errors.AsType[printedError](err); !said {
		fmt.Fprintf(stderr, "%s: %s\n", program, cleantext.Name(strings.Join(strings.Fields(err.Error()), " ")))
	}
	if _, unknown := errors.AsType[unknownStatusError](err); unknown {
		return exitUnknown
	}
	if _, ok := errors.AsType[usageError](err); ok {
		return exitUsage
	}
	return exitFailure
}

// printedError wraps an error that is already part of the output, so that reportError does not print it
// again.
type printedError struct{ error }

func (e printedError) Unwrap() error { return e.error }

// usageError wraps an error in the command line. It results in exitUsage.
type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }

func usage(format string, args ...any) error { return usageError{fmt.Errorf(format, args...)} }

const rootHelp = `Query and control a running pgproxy cluster.

You can connect to any member. It forwards commands to the leader and collects data from the
other members. Only health, profile, reload, stop and events test apply to the one member that
you connect to.

If the configuration has several clusters, queries cover all of them unless you choose one with
--cluster. Commands that change a cluster then require --cluster.

By default, the commands connect to the member on this host through its Unix socket, which
accepts root and the user that pgproxy runs as. With --host or --port they connect over TLS, and
both sides must have the same secret: either the members' secret (--secret-file,
watchdog.secret_file) or the operator token (--token-file, pcp.token_file). The environment
variables PGPROXY_SOCKET and PGPROXY_HOST set defaults for --socket and --host.

Exit status, unless the help of a command says otherwise:
  0  success
  1  failure; the reason is printed on standard error
  2  invalid command line`

const rootExample = `  pgproxy nodes --watch
  pgproxy promote h2
  pgproxy --host h1 -o json watchdog`

// newRootCommand returns the root command with all subcommands, which share one console.
func newRootCommand(program, version string, stdout io.Writer) *cobra.Command {
	c := &console{out: stdout}
	root := &cobra.Command{
		Use:           program,
		Version:       buildversion.Text(version),
		Short:         "Query and control a running pgproxy",
		Long:          rootHelp,
		Example:       rootExample,
		SilenceErrors: true, // reportError prints errors
		SilenceUsage:  true,
		Args:          cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				if err := cmd.Help(); err != nil {
					return fmt.Errorf("print help: %w", err)
				}
				return usage("no command given; see %s --help", program)
			}
			if ours := OurWord(args[0]); ours != "" {
				return usage("unknown command %q; pgproxy equivalent: %s", args[0], ours)
			}
			if near := cmd.SuggestionsFor(args[0]); len(near) > 0 {
				return usage("unknown command %q; did you mean %s?", args[0], near[0])
			}
			return usage("unknown command %q; see %s --help", args[0], program)
		},
	}
	root.SetVersionTemplate("{{.Version}}\n")
	root.SuggestionsMinimumDistance = 2
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		// Users of pgpool-II's tools and psql type -p and -U out of habit.
		if strings.Contains(err.Error(), "'p'") || strings.Contains(err.Error(), "'U'") {
			return usage("%w; use --host and --port to select a member; no user name is needed", err)
		}
		return usage("%w; see %s --help", err, cmd.CommandPath())
	})
	manpage.PlainSwitches(root)
	c.flags(root)
	root.AddCommand(c.queryCommands()...)
	root.AddCommand(c.controlCommands()...)
	for _, cmd := range root.Commands() {
		if word := pgpoolAliases[cmd.Name()]; word != "" {
			cmd.Aliases = append(cmd.Aliases, word, pgpoolPrefix+word)
		}
		switch cmd.Name() {
		case "adopt", "attach", "detach", "promote", "recover", "restart", "events":
			cmd.ValidArgsFunction = c.completeNode
		case "failover", "profile": // keep the default completion: on or off, and a file name
		default:
			cmd.ValidArgsFunction = cobra.NoFileCompletions
		}
	}
	if program != "pgproxy" { // pgproxy has its own version command
		root.AddCommand(&cobra.Command{
			Use:   "version",
			Short: "Print the version, the commit and the Go version",
			Long:  `Print the version of this binary, the commit that it was built from, and the Go version.`,
			Args:  exactArgs(),
			RunE:  func(*cobra.Command, []string) error { return c.print(root.Version + "\n") },
		})
	}
	return root
}

// foreignCommands maps commands of PgBouncer, pgpool-II and Patroni to a hint about the pgproxy equivalent.
var foreignCommands = map[string]string{
	"show": "separate commands, such as pools or sessions", "clients": "sessions", "servers": "nodes", "databases": "pools",
	"stats": "pools", "lists": "pools", "wait": "pause --wait 30s", "enable": "failover on", "disable": "failover off",
	"members": "watchdog", "leader": "status", "cluster": "status", "info": "status", "log": "events", "topology": "nodes", "reconnect": "kill SESSION",
	"node_count": "nodes", "proc_count": "sessions", "pool_status": "check, which compares the file with the active configuration",
	"invalidate_query_cache": "none, because there is no query cache", "log_rotate": "none, because the log goes to standard error",
}

// OurWord returns a hint about the pgproxy equivalent of a PgBouncer, pgpool-II or Patroni command, or "" if
// there is no hint.
func OurWord(theirs string) string {
	return foreignCommands[strings.TrimPrefix(strings.ToLower(theirs), pgpoolPrefix)]
}

// exactArgs returns a validator that requires one argument for each name. It reports a mismatch as a
// usageError.
func exactArgs(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) < len(names):
			return usage("%s is missing; see %s --help", names[len(args)], cmd.CommandPath())
		case len(args) > len(names):
			return usage("unexpected argument %q; see %s --help", args[len(names)], cmd.CommandPath())
		}
		return nil
	}
}
