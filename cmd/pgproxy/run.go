package main

import (
	"context"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
)

// runCommand implements pgproxy run, which runs one member until it is stopped.
type runCommand struct {
	ConfigFile string
	Stderr     io.Writer        // destination of the pgproxy log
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
error occurs.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c.Stderr = cmd.ErrOrStderr()
			hangup := make(chan os.Signal, 1) // one pending signal is enough to trigger a reload
			signal.Notify(hangup, syscall.SIGHUP)
			defer signal.Stop(hangup)
			c.Hangup = hangup
			err := c.Run(cmd.Context())
			if err != nil { // systemctl status can miss the last log lines of a process that exits immediately
				first, _, _ := strings.Cut(err.Error(), "\n")
				member.NotifySystemd("STATUS=" + first)
			}
			return err
		},
	}
	cmd.Flags().StringVarP(&c.ConfigFile, "config", "c", "", "path of the configuration file (required)")
	return cmd
}

// Run validates the configuration before it opens any port or connection, and then runs the member. It
// returns nil after a graceful shutdown.
func (c *runCommand) Run(ctx context.Context) error {
	f, err := readConfig(c.ConfigFile)
	if err != nil {
		return err
	}
	if len(f.Faults) > 0 {
		return f.Faults
	}
	checkHost(f.File)
	return member.Run(ctx, f, member.Options{Version: version, Log: c.Stderr, Hangup: c.Hangup})
}
