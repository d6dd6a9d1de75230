package main

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/leave"
)

func newJoinCommand() *cobra.Command {
	var c setup.Join
	cmd := &cobra.Command{
		Use:   "join ADDRESS --token TOKEN",
		Short: "Add this host to a cluster, with a standby or as a witness",
		Long: `Add this host to the cluster of the member at ADDRESS, which is a host or host:port. Run the
command as root. "pgproxy init" prints the first token, and "pgproxy token" makes another.

The command first checks the version of PostgreSQL, the name and address of this host, the
servers' HBA rules, the disk space, the locales and the preloaded libraries. It then shows its
plan and asks for confirmation. It fetches the configuration and the secrets over TLS, takes over
the primary's settings and HBA rules, starts the service, and copies the primary. It finds this
host's address on each of the cluster's networks, and says which losses the cluster survives.

If the local server already streams from the primary, the command adopts it without a copy. Such
a standby keeps its own settings and HBA rules.

It never deletes a data directory. It stops and renames the unused cluster that PostgreSQL's
package has created, and refuses a cluster that may contain user data. A witness needs no
PostgreSQL. A host with your own build needs only its programs and its user.

To replace a host that is lost, join with its name. After an interruption, run the same command
again. A host outside the subnet of a virtual IP never holds that address.`,
		Example: `  pgproxy join 10.77.0.11 --token TOKEN
  pgproxy join 10.77.0.11 --token TOKEN --witness
  pgproxy join 10.77.0.11 --token TOKEN --name reports --failover-priority 0 --weight 0`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 || args[0] == "" {
				return usageError{errors.New("give the address of one member; see pgproxy join --help")}
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			c.Member = args[0]
			if c.Role.Name == "" {
				host, _ := os.Hostname() // checkJoinFlags rejects an empty name.
				c.Role.Name, _, _ = strings.Cut(host, ".")
			}
			if err := checkJoinFlags(&c, cmd.Flags().Changed); err != nil {
				return usageError{err}
			}
			if c.Token == "-" {
				var err error
				if c.Token, err = readToken(c.Stdin); err != nil {
					return err
				}
			}
			return c.Run(cmd.Context())
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.Token, "token", "", "token from pgproxy init or pgproxy token, or - to read it from standard input")
	f.StringVar(&c.Role.Name, "name", "", "name of this member and its server (default: the host name)")
	f.StringVar(&c.Role.Address, "address", "", "IP address at which the other hosts reach this one (default: the address that leads to the cluster's servers)")
	f.StringVar(&c.Role.Site, "site", "", "name of this host's data center; required if the cluster has sites")
	f.StringVar(&c.Role.VIP, "vip", "", "virtual IP of that site, unless ADDRESS is at the same site")
	f.BoolVar(&c.Role.Witness, "witness", false, "join as a witness, which votes but has no server and no clients")
	f.IntVar(&c.Role.Weight, "weight", 1, "the server's share of the reads (backends[].weight)")
	f.IntVar(&c.Role.FailoverPriority, "failover-priority", 1, "preference for promotion; 0 means never automatically (backends[].failover_priority)")
	f.BoolVar(&c.Role.Synchronous, "synchronous", true, "with --synchronous=false, the server is never a synchronous standby (backends[].synchronous)")
	c.Server.AddFlags(f)
	return withDialog(cmd, &c.Dialog)
}

// readToken returns the first line of stdin.
func readToken(stdin io.Reader) (string, error) {
	lines := bufio.NewScanner(stdin)
	if !lines.Scan() {
		return "", fmt.Errorf("read the token from standard input: %w", cmp.Or(lines.Err(), errors.New("it is empty")))
	}
	return lines.Text(), nil
}

func checkJoinFlags(c *setup.Join, given func(flag string) bool) error {
	for _, flag := range []string{"weight", "failover-priority", "synchronous", "data-directory", "postgresql-conf", "bin-directory", "unit", "os-user", "superuser"} {
		if c.Role.Witness && given(flag) {
			return fmt.Errorf("--%s cannot be combined with --witness, because a witness has no server", flag)
		}
	}
	if c.Role.VIP != "" && (c.Role.Site == "" || c.Role.Witness) {
		return errors.New("--vip needs --site, and cannot be combined with --witness, because a witness holds no virtual IP")
	}
	if c.Token == "" {
		return errors.New("--token is missing; run pgproxy token on a member to get one")
	}
	return c.Role.Validate()
}

func newLeaveCommand() *cobra.Command {
	var c leave.Command
	cmd := &cobra.Command{
		Use:   "leave",
		Short: "Remove this host from its cluster",
		Long: `Remove this host from its cluster. Run the command as root. It shows its plan and asks for
confirmation. After an interruption, run it again.

If this host has the primary, the command first switches over. It moves the virtual IPs away,
detaches and stops the server, removes the member and the server from the cluster, and stops and
disables the service. Clients that are connected to this host must reconnect. Other clients see
no error, except that a switchover ends a transaction that outlasts hold.drain.

The command refuses to remove the last host, or a host without which the members would have no
majority or commits would wait for a synchronous standby forever. Like "pgproxy promote", it refuses
a switchover that would empty unlogged tables or lose logical slots, unless you accept that loss.

It never deletes the data directory. It renames it, so that the server does not start again and
the host can join a cluster with a new token. It deletes the cluster secret, the operator token,
the secret of the cluster's CA, their copies in /etc/pgproxy, and the secret file of "pgproxy form".
The plan names these files.

To remove a host that is lost, run "pgproxy watchdog remove" on another one. If the host returns,
run "pgproxy leave --local" on it.`,
		RunE: func(cmd *cobra.Command, _ []string) error { return c.Run(cmd.Context()) },
	}
	cmd.Flags().BoolVar(&c.Local, "local", false, "change only this host, which the cluster has already removed or has never admitted")
	cmd.Flags().BoolVar(&c.AcceptPause, "accept-pause", false, "proceed even if writes are expected to wait longer than hold.timeout and 30s")
	cmd.Flags().BoolVar(&c.AcceptDefects, "accept-defects", false, "proceed even if a server could not follow the primary or start again")
	cmd.Flags().BoolVar(&c.LoseSlots, "lose-slots", false, "switch over even if logical slots have no ready copy on the new primary")
	cmd.Flags().BoolVar(&c.LoseUnlogged, "lose-unlogged", false, "switch over even if that empties unlogged tables")
	return withDialog(cmd, &c.Dialog)
}
