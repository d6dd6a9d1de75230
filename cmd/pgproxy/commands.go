package main

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/text/manpage"
)

// commands returns the subcommands that this package provides. The operator commands come from package
// console.
func commands() []*cobra.Command {
	return []*cobra.Command{
		newInitCommand(),
		newRunCobraCommand(),
		newCheckCommand(),
		newReportCommand(),
		newImportCommand(),
		newDemoCommand(),
		newSetupSQLCommand(),
		newKeygenCommand(),
		newCACommand(),
		newJoinCommand(),
		newFormCommand(),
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

// tasks lists the groups of the help text, in the order in which a new user needs them, and their commands.
var tasks = []struct{ title, commands string }{
	{"Set up a cluster:", "init join form status token ca"},
	{"Look at the cluster:", "nodes watchdog health events history sessions pools routing slots report"},
	{"Make planned changes:", "config promote restart detach attach vip pause resume failover kill upgrade leave"},
	{"Repair the cluster:", "recover restore adopt takeover"},
	{"Work on one host:", "server check reload stop profile"},
	{"Set up by hand, or migrate:", "import setup-sql keygen run"},
	{"Run DRBD:", "disk fence-peer unfence-peer"},
	{"Learn about this program:", "demo man version"},
}

// groupByTask makes the help of root list its commands as tasks does.
func groupByTask(root *cobra.Command) {
	all := slices.Clone(root.Commands())
	for _, task := range tasks {
		root.AddGroup(&cobra.Group{ID: task.title, Title: task.title})
		for name := range strings.FieldsSeq(task.commands) {
			all[slices.IndexFunc(all, func(cmd *cobra.Command) bool { return cmd.Name() == name })].GroupID = task.title
		}
	}
	root.SetHelpCommandGroupID(tasks[len(tasks)-1].title)
	root.SetCompletionCommandGroupID(tasks[len(tasks)-1].title)
}
