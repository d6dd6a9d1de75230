package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"
)

// completeTimeout is the longest delay after the user presses Tab.
const completeTimeout = time.Second

// completeNode offers the server names as shell completions for the first argument.
func (c *console) completeNode(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 || c.checkFlags(cmd.Flags().Changed) != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	client, err := c.client()
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), completeTimeout)
	defer cancel()
	nodes, _ := client.Nodes(ctx) // after an error, offer whatever was returned
	var names []string
	for _, n := range nodes {
		names = append(names, n.Name+"\t"+n.Role)
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}
