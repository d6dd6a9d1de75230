package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
)

func newServerCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "server",
		Short: "Work on this host's PostgreSQL server, in any layout",
		Long: `These commands act on the server that /etc/pgproxy/pgproxy.yaml describes, whether it is from Debian's,
PGDG's or Red Hat's packages, or your own build. Run them as root. They work while pgproxy is stopped.`,
		RunE: func(*cobra.Command, []string) error {
			return usageError{errors.New("give one of layout, start, stop and psql; see pgproxy server --help")}
		},
	}
	cmd.AddCommand(onServer(&cobra.Command{
		Use:   "layout",
		Short: "Print the server's paths, unit and users as shell variables",
		Long: `Print the server's paths, unit and users as shell variables. A variable is empty if the server has no
such thing, or if it is unknown.`,
		Example: `  eval "$(sudo pgproxy server layout)"`,
	}, func(ctx context.Context, cmd *cobra.Command, s host.LocalServer) error {
		_, err := fmt.Fprint(cmd.OutOrStdout(), s.Variables(ctx))
		return err
	}), onServer(&cobra.Command{
		Use:   "start",
		Short: "Start the server, and wait until it accepts connections",
		Long: `Start the server in its systemd unit, or else with pg_ctl, and wait until it accepts connections.
The server starts in the role that its files give it. If another host may have become the primary,
start pgproxy instead.

A restored backup with recovery.signal first gets the shared settings. It follows the cluster's
timeline, unless recovery_target_timeline has another value than "latest". The command waits until
that recovery ends or pauses, and prints the time of the last replayed commit.`,
	}, func(ctx context.Context, cmd *cobra.Command, s host.LocalServer) error {
		return s.Start(ctx, cmd.OutOrStdout())
	}), onServer(&cobra.Command{
		Use:   "stop",
		Short: "Stop the server",
		Long: `Stop the server in fast mode, whether systemd or pgproxy has started it. If it is the primary and
pgproxy is running, a failover follows.`,
	}, func(ctx context.Context, _ *cobra.Command, s host.LocalServer) error {
		return s.Stop(ctx)
	}), newPsqlCommand())
	return cmd
}

// onServer makes cmd call run with the local server. The command takes no arguments.
func onServer(cmd *cobra.Command, run func(context.Context, *cobra.Command, host.LocalServer) error) *cobra.Command {
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 {
			return usageError{fmt.Errorf("%s takes no arguments, and acts only on this host", cmd.CommandPath())}
		}
		ctx := (&dialog.Dialog{Stdout: cmd.ErrOrStderr()}).ReportingWaits(cmd.Context())
		s, err := host.FindLocalServer(ctx)
		if err != nil {
			return err
		}
		return run(ctx, cmd, s)
	}
	return cmd
}

func newPsqlCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "psql [ARGUMENT...]",
		Short: "Run psql on the server as its superuser",
		Long: `Run psql as the server's operating system user, in the directory /. It connects through the server's
socket as the superuser, to the database postgres unless you name another with -d. All arguments, such
as -c and -v, go to psql, and the exit status is that of psql.`,
		Example:            `  pgproxy server psql -c 'SELECT pg_is_in_recovery()'`,
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if slices.Equal(args, []string{"--help"}) {
				return cmd.Help()
			}
			s, err := host.FindLocalServer(cmd.Context())
			if err != nil {
				return err
			}
			// Ctrl-C must only cancel psql's query, so this process ignores it. SIGTERM ends both.
			interrupts := make(chan os.Signal, 1)
			signal.Notify(interrupts, os.Interrupt)
			defer signal.Stop(interrupts)
			signal.Reset(syscall.SIGTERM)
			psql := s.Psql(context.WithoutCancel(cmd.Context()), args)
			psql.Stdin, psql.Stdout, psql.Stderr = cmd.InOrStdin(), cmd.OutOrStdout(), cmd.ErrOrStderr()
			err = psql.Run()
			if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() {
				return exitStatus(exit.ExitCode())
			}
			return err
		},
	}
}
