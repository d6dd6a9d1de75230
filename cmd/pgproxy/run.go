package main

import (
	"context"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
)

// runCommand runs one member until its context ends.
type runCommand struct {
	ConfigFile string
	Stderr     io.Writer        // of the log
	Hangup     <-chan os.Signal // has the file read again
}

func newRunCobraCommand() *cobra.Command {
	var c runCommand
	cmd := &cobra.Command{
		Use:   "run",
		Short: "Run the proxy",
		RunE: func(cmd *cobra.Command, _ []string) error {
			c.Stderr = cmd.ErrOrStderr()
			hangup := make(chan os.Signal, 1) // one that waits stands for all
			signal.Notify(hangup, syscall.SIGHUP)
			defer signal.Stop(hangup)
			c.Hangup = hangup
			err := c.Run(cmd.Context())
			if err != nil { // systemctl status may lack the last lines of a process that has ended at once
				first, _, _ := strings.Cut(err.Error(), "\n")
				notifySystemd("STATUS=" + first)
			}
			return err
		},
	}
	cmd.Flags().StringVarP(&c.ConfigFile, "config", "c", "", "the configuration file (required)")
	return cmd
}

// Run reads and checks the configuration before it opens anything, and returns
// nil after an orderly stop.
func (c *runCommand) Run(ctx context.Context) error {
	f, err := readConfig(c.ConfigFile)
	if err != nil {
		return err
	}
	if len(f.Faults) > 0 {
		return f.Faults
	}
	checkHost(f.File)
	log, level := newLogger(f.Config.Log, c.Stderr)
	for _, w := range f.Warnings {
		log.Warn(w.Error())
	}
	m, err := newMember(f.Config, log, level)
	if err != nil {
		return err
	}
	m.reloader = newReloader(m, f, c.Hangup)
	return m.run(ctx)
}
