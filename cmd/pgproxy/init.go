package main

import (
	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup"
)

func newInitCommand() *cobra.Command {
	var c setup.Init
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Set up this host as the first host of a new cluster",
		Long: `Make the PostgreSQL server on this host the primary of a new cluster. The server keeps its data.
Run the command as root, on a host with systemd:

    sudo pgproxy init --vip 10.77.0.100/24

The command creates two roles with random passwords, installs the event triggers, adds lines to
pg_hba.conf, and raises the settings that replication needs. It restarts PostgreSQL only if a
setting requires that. It then writes the files in /etc/pgproxy, starts the service, and prints
the commands for the next hosts.

The command shows its plan and asks before it changes anything. After an interruption, run it
again. It refuses a standby, and a host that was set up in another way.

PostgreSQL will accept logins with a password from this host's subnet. If later hosts will be in
other subnets, name those with --allow.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c.Stdin, c.Stdout = cmd.InOrStdin(), cmd.OutOrStdout()
			c.RolesSQL = setupSQL(c.MonitorUser) + replicationSQL(c.ReplicationUser)
			c.TriggerSQL, c.Secret = triggerSQL(c.MonitorUser), newSecret()
			return c.Run(cmd.Context())
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&c.VIP, "vip", "", "virtual IP for clients: an unused address in this host's subnet, such as 10.77.0.100/24")
	flags.StringVar(&c.Name, "name", "", "name of this host in the cluster; the default is the host name without its domain")
	flags.StringVar(&c.Address, "address", "", "IP address at which the other hosts reach this one; the default is the one in the subnet of --vip, or the only one")
	flags.StringVar(&c.Interface, "interface", "", "network interface for the virtual IP; the default is the one in its subnet")
	flags.StringSliceVar(&c.Allow, "allow", nil, "further network of later hosts, such as 10.78.0.0/24; can be repeated")
	flags.BoolVar(&c.Synchronous, "synchronous", false, "let commits wait for a standby, so that a failover loses none (failover.synchronous: on)")
	flags.StringVar(&c.MonitorUser, "monitor-user", "pgproxy", "name of the new monitor role")
	flags.StringVar(&c.ReplicationUser, "replication-user", "repl", "name of the new replication role")
	c.Server.AddFlags(flags)
	c.AddFlags(flags)
	return cmd
}
