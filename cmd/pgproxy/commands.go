package main

import (
	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/manpage"
)

// commands returns what pgproxy can do, in the order of its help.
func commands() []*cobra.Command {
	return []*cobra.Command{
		newRunCobraCommand(),
		newCheckCommand(),
		newImportCommand(),
		newDemoCommand(),
		newSetupSQLCommand(),
		newKeygenCommand(),
		newDiskCommand(),
		newFencePeerCommand(),
		newUnfencePeerCommand(),
		manpage.Command(),
		newVersionCommand(),
	}
}
