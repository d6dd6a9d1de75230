package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	buildversion "github.com/pgproxy/pgproxy/internal/version"
	"github.com/pgproxy/pgproxy/proxy"
)

// version is set by the linker in Makefile builds. It is empty otherwise.
var version string

// versionCommand implements pgproxy version.
type versionCommand struct {
	Stdout io.Writer
}

func newVersionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version, the commit, the Go version and the I/O driver",
		Long: `Print the version of this binary, the commit that it was built from, the Go version, and the I/O
driver (io_uring or epoll) that "listen.driver: auto" selects on this host.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c := versionCommand{Stdout: cmd.OutOrStdout()}
			return c.Run()
		},
	}
}

// Run prints the version, followed by the I/O driver that `listen.driver: auto` selects on this host.
func (c *versionCommand) Run() error {
	if _, err := fmt.Fprintf(c.Stdout, "%s, %s\n", versionText(), proxy.AutoDriver()); err != nil {
		return fmt.Errorf("print version: %w", err)
	}
	return nil
}

// versionText returns the version string, which SHOW pool_version also returns.
func versionText() string { return buildversion.Text(version) }
