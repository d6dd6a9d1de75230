package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/pcp"
)

func (c *console) createCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "create [NAME=ADDRESS]...",
		Short: "Found the cluster again after its state was reset",
		Long: `Found the cluster again after data_dir was emptied on all hosts, as for a restore. Start pgproxy
on all hosts, and run the command once, on the primary's host. Name each member that this host's
file does not list, with its watchdog address, as in h2=10.77.0.12:9000. The running members of the
file are added too. If the cluster already exists, the command only adds the missing members.

No host may still run pgproxy with the old cluster state, or two primaries can result. The command
checks the hosts that it can reach. Without a terminal it requires --yes.`,
		RunE: c.runCommand(func(ctx context.Context, client *pcp.Client, args []string) (string, error) {
			members := map[string]string{}
			for _, arg := range args {
				name, address, ok := strings.Cut(arg, "=")
				if !ok {
					return "", fmt.Errorf("%q is not NAME=ADDRESS, such as h2=10.77.0.12:9000", arg)
				}
				members[name] = address
			}
			if err := c.prompt.require("A host that runs with the old cluster state can result in two primaries.\nHas every host been reset or switched off?"); err != nil {
				return "", err
			}
			return client.CreateCluster(ctx, members)
		}),
	}
	cmd.Flags().BoolVarP(&c.prompt.yes, "yes", "y", false, "confirm that no host runs with the old cluster state")
	return cmd
}
