package main

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/upgrade"
)

// upgradeHostCommands returns the subcommands of pgproxy upgrade. Unlike that command, they change the local host.
func upgradeHostCommands() []*cobra.Command {
	var p upgrade.Prepare
	prepare := &cobra.Command{
		Use:   "prepare VERSION",
		Short: "Prepare this host for a major upgrade of PostgreSQL",
		Long: `Create the configuration of a new major version from that of this host's server. Install the new
version and its extensions first. Run the command as root on each host that has a server, and then
run "pgproxy upgrade VERSION" once. The running server is not affected.

The new version gets the server's settings and access rules, with the changes of --set and --unset.
If Debian's configuration changes before the upgrade, run the command again. It then replaces the
new configuration.

The new version must not write to the old WAL archive. Name another location with --set, or give
the command that makes your backup tool accept the new version with --before-archiving.`,
		Example: "  sudo pgproxy upgrade prepare 18 --set archive_command='cp %p /archive/18/%f'",
		Args: func(cmd *cobra.Command, args []string) (err error) {
			if len(args) == 1 {
				p.Version, err = strconv.Atoi(args[0])
			}
			if len(args) != 1 || err != nil {
				return usageError{fmt.Errorf("want one major version, such as 18; see %s --help", cmd.CommandPath())}
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			p.Stdin, p.Stdout = cmd.InOrStdin(), cmd.OutOrStdout()
			return p.Run(cmd.Context())
		},
	}
	flags := prepare.Flags()
	flags.StringArrayVar(&p.Set, "set", nil, "NAME=VALUE: give the new version another value of a setting; can be repeated")
	flags.StringArrayVar(&p.Unset, "unset", nil, "omit a setting, for example one that the new version has removed; can be repeated")
	flags.StringVar(&p.BeforeArchiving, "before-archiving", "", "shell command that must succeed on the new primary before it archives WAL; it runs as the server's user")
	flags.StringVar(&p.DataDirectory, "data-directory", "", "data directory of the new version, on the file system of the old one")
	flags.StringVar(&p.BinDirectory, "bin-directory", "", "directory of the new version's programs, if their path differs from the old one in more than the version")
	p.AddFlags(flags)

	var f upgrade.Finish
	finish := &cobra.Command{
		Use:   "finish",
		Short: "Remove what a major upgrade has left on this host",
		Long: `After an upgrade, write the new paths to pgproxy.yaml, and delete the old version's data directory
and configuration. After a rollback, or to give up a prepared upgrade, delete the new version's
configuration and the directories that were set aside.

Run the command as root on each host. It is refused until this host's server runs and a standby
streams, while a setting names something that it would delete, and until the old version's last WAL
is archived. pgproxy and PostgreSQL keep running.`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			f.Stdin, f.Stdout = cmd.InOrStdin(), cmd.OutOrStdout()
			return f.Run(cmd.Context())
		},
	}
	finish.Flags().BoolVar(&f.LoseWAL, "lose-wal", false, "give up the old version's last WAL if it cannot be archived")
	f.AddFlags(finish.Flags())
	return []*cobra.Command{prepare, finish}
}

// isUpgradeHostCommand reports whether a command line is for one of upgradeHostCommands.
func isUpgradeHostCommand(args []string) bool {
	return len(args) > 1 && args[0] == "upgrade" && (slices.Contains(args, "prepare") || slices.Contains(args, "finish"))
}
