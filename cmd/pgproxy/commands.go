package main

import (
	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/manpage"
)

// commands returns the subcommands that this package provides. The operator commands come from package
// console.
func commands() []*cobra.Command {
	return []*cobra.Command{
		newInitCommand(),
		newRunCobraCommand(),
		newCheckCommand(),
		newImportCommand(),
		newDemoCommand(),
		newSetupSQLCommand(),
		newKeygenCommand(),
		newJoinCommand(),
		newLeaveCommand(),
		newServerCommand(),
		newRestoreCommand(),
		newDiskCommand(),
		newFencePeerCommand(),
		newUnfencePeerCommand(),
		manpage.Command(),
		newVersionCommand(),
	}
}
