package main

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
)

func newInitCommand() *cobra.Command {
	var c setup.Init
	var update, pooler, undo bool
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Set up this host as the first host of a new cluster, or only the pooler",
		Long: `Make the PostgreSQL server on this host the primary of a new cluster. The server keeps its data.
Run the command as root, on a host with systemd:

    sudo pgproxy init --vip 10.77.0.100/24

Clients get the same access through pgproxy as on the server. The command derives pgproxy's
rules for clients from pg_hba.conf, and offers TLS. Its plan names
each rule that cannot be carried over. If pg_hba.conf is the package's default, every role with a
password, except superusers and roles with REPLICATION, can log in through pgproxy from the
networks of the members' hosts. With either rules, --clients admits those roles from further networks.

The command creates two roles with random passwords, installs the event triggers, adds a block for
the members to pg_hba.conf, and raises the settings that replication needs. It restarts PostgreSQL
only if a setting requires that, and then leaves the server under pgproxy instead of its package's
unit. It writes the files in /etc/pgproxy, starts the service, and prints the commands for the next
hosts.

Clients get the server's certificate. If the server has none, or only the package's self-signed
one, they get one from a new CA of the cluster, which pgproxy ca prints. A server without TLS gets
TLS too, so that replication is encrypted.

The command shows its plan and asks before it changes anything. After an interruption, run it
again. It refuses a standby, a virtual IP that is in use, a host that was set up in another way,
and a host on which the service of another cluster manager is enabled or active.

Later hosts can join from this host's subnet and from those in --allow. They inherit the keys in
--config.

With --pooler, the command only puts pgproxy in front of the server, and manages no server. It
creates one role and the event triggers, derives the rules for clients, and offers TLS if the server
does. It changes none of the server's files and settings, and admits no client that the server would
refuse, except for those in --clients. Adding --undo removes the pooler again.

If "pgproxy status" notes that an earlier release has set up the cluster, run the command with
--update on each host that has a server.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			switch {
			case update:
				return runUpdate(cmd, &c.Dialog)
			case pooler:
				return runPooler(cmd, &c, undo)
			case undo:
				return usageError{errors.New("--undo needs --pooler; a host of a cluster uses pgproxy leave")}
			}
			completeInit(&c)
			c.Secret = newSecret()
			return c.Run(cmd.Context())
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&update, "update", false, "give this host of a cluster from an earlier pgproxy init the server's rules, TLS and the systemd drop-ins")
	flags.BoolVar(&pooler, "pooler", false, "set up only the pooler, in front of this host's server")
	flags.BoolVar(&undo, "undo", false, "with --pooler, remove what that command has set up")
	flags.StringVar(&c.Site, "site", "", "name of this host's data center, if the cluster will span several")
	flags.StringVar(&c.Address, "address", "", "IP address at which the other hosts reach this one; the default is the one in the subnet of --vip, or the only one")
	flags.StringVar(&c.Interface, "interface", "", "network interface for the virtual IP; the default is the one in its subnet")
	addInitFlags(flags, &c)
	return withDialog(cmd, &c.Dialog)
}

// addInitFlags defines the flags that pgproxy init and form share.
func addInitFlags(flags *pflag.FlagSet, c *setup.Init) {
	flags.StringArrayVar(&c.VIPs, "vip", nil, "virtual IP for clients: an unused address in this host's subnet, such as 10.77.0.100/24; can be repeated")
	flags.StringVarP(&c.ConfigFile, "config", "c", "", "file with further keys for pgproxy.yaml")
	flags.StringVar(&c.Name, "name", "", "name of this host in the cluster; the default is the host name without its domain")
	flags.StringSliceVar(&c.Allow, "allow", nil, "further network of later hosts, such as 10.78.0.0/24; can be repeated")
	flags.StringSliceVar(&c.Clients, "clients", nil, "further network of clients, such as 10.2.0.0/16, or all (auth.networks); can be repeated")
	flags.BoolVar(&c.Synchronous, "synchronous", false, "set failover.synchronous: on; the default, auto, also lets commits wait for a standby once one has joined")
	flags.StringVar(&c.MonitorUser, "monitor-user", "pgproxy", "name of the new monitor role")
	flags.StringVar(&c.ReplicationUser, "replication-user", "repl", "name of the new replication role")
	c.Server.AddFlags(flags)
}

// completeInit derives the fields that depend on those flags.
func completeInit(c *setup.Init) {
	c.VIPs = slices.DeleteFunc(c.VIPs, func(address string) bool { return address == "" })
	c.RolesSQL = setupSQL(c.MonitorUser) + replicationSQL(c.ReplicationUser)
	c.TriggerSQL = triggerSQL(c.MonitorUser)
}

// runPooler runs pgproxy init --pooler.
func runPooler(cmd *cobra.Command, c *setup.Init, undo bool) error {
	for _, name := range []string{"vip", "site", "address", "interface", "allow", "synchronous", "replication-user"} {
		if cmd.Flags().Changed(name) {
			return usageError{fmt.Errorf("--%s is for a cluster, and cannot be combined with --pooler; --clients admits further clients", name)}
		}
	}
	c.ReplicationUser, c.RolesSQL, c.TriggerSQL = "", setupSQL(c.MonitorUser), triggerSQL(c.MonitorUser)
	if undo {
		return setup.Pooler{Init: c}.Undo(cmd.Context())
	}
	return setup.Pooler{Init: c}.Run(cmd.Context())
}

// runUpdate runs pgproxy init --update, which takes everything else from pgproxy.yaml.
func runUpdate(cmd *cobra.Command, d *dialog.Dialog) (err error) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if !slices.Contains([]string{"update", "yes", "dry-run", "output"}, f.Name) {
			err = usageError{fmt.Errorf("--%s cannot be combined with --update", f.Name)}
		}
	})
	if err != nil {
		return err
	}
	return (&setup.Update{Dialog: d}).Run(cmd.Context())
}
