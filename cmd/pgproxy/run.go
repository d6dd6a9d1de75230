package main

import (
	"context"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/logqueue"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
)

// runCommand implements pgproxy run, which runs one member until it is stopped.
type runCommand struct {
	ConfigFile string
	Hangup     <-chan os.Signal // each signal triggers a reload
}

func newRunCobraCommand() *cobra.Command {
	var c runCommand
	cmd := &cobra.Command{
		Use:   "run",
		Short: "Run the proxy",
		Long: `Run pgproxy in the foreground with the given configuration file. The log goes to standard error.

pgproxy reloads the file when it changes, and on SIGHUP. SIGTERM or SIGINT starts a graceful
shutdown, and a second signal ends the process immediately.

The exit status is 0 after a graceful shutdown, and 1 if the configuration is invalid or a fatal
error occurs. Under systemd, it is 78 if another process already runs as this member, or if
another member runs a release that is too old.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			hangup := make(chan os.Signal, 1) // one pending signal is enough to trigger a reload
			signal.Notify(hangup, syscall.SIGHUP)
			defer signal.Stop(hangup)
			c.Hangup = hangup
			return withLogQueue(cmd.ErrOrStderr(), func(log *logqueue.Queue) error {
				err := c.Run(cmd.Context(), log)
				if err != nil { // systemctl status can miss the last log lines of a process that exits immediately
					first, _, _ := strings.Cut(err.Error(), "\n")
					_ = member.NotifySystemd("STATUS=" + first) // the log has the same text
				}
				return err
			})
		},
	}
	cmd.Flags().StringVarP(&c.ConfigFile, "config", "c", "", "path of the configuration file (required)")
	return cmd
}

// Run validates the configuration before it opens any port or connection, and then runs the member. It
// returns nil after a graceful shutdown.
func (c *runCommand) Run(ctx context.Context, log *logqueue.Queue) error {
	f, err := readConfig(c.ConfigFile)
	if err != nil {
		return err
	}
	if len(f.Faults) > 0 {
		return f.Faults
	}
	checkHost(f.File)
	return member.Run(ctx, f, member.Options{Version: version, Log: log, Hangup: c.Hangup})
}
