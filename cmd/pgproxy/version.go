package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	buildversion "github.com/pgproxy/pgproxy/internal/version"
	"github.com/pgproxy/pgproxy/proxy"
)

// version is set by the linker (Makefile); empty in other builds.
var version string

// versionCommand prints which pgproxy this is.
type versionCommand struct {
	Stdout io.Writer
}

func newVersionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version, the commit, the Go version, and whether io_uring or epoll is used",
		RunE: func(cmd *cobra.Command, _ []string) error {
			c := versionCommand{Stdout: cmd.OutOrStdout()}
			return c.Run()
		},
	}
}

// Run prints one line, which ends with what `listen.driver: auto` means here.
func (c *versionCommand) Run() error {
	if _, err := fmt.Fprintf(c.Stdout, "%s, %s\n", versionText(), proxy.AutoDriver()); err != nil {
		return fmt.Errorf("print version: %w", err)
	}
	return nil
}

// versionText is what SHOW pool_version answers.
func versionText() string { return buildversion.Text(version) }
