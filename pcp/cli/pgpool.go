package cli

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/pcp"
)

// pgpoolPrefix is the common prefix of the names of pgpool-II's pcp_* tools.
const pgpoolPrefix = "pcp_"

// pgpoolAliases maps a command to the name of the equivalent pgpool-II tool, without pgpoolPrefix.
var pgpoolAliases = map[string]string{
	"nodes": "node_info", "health": "health_check_stats", "sessions": "proc_info", "watchdog": "watchdog_info",
	"attach": "attach_node", "detach": "detach_node", "promote": "promote_node", "recover": "recovery_node",
	"reload": "reload_config", "stop": "stop_pgpool",
}

// isPgpoolAlias reports whether word is one of pgpoolAliases, with or without pgpoolPrefix.
func isPgpoolAlias(word string) bool {
	word = strings.TrimPrefix(word, pgpoolPrefix)
	for _, theirs := range pgpoolAliases {
		if word == theirs {
			return true
		}
	}
	return false
}

// stripNodeFlag removes -n and --node-id from a command line that uses a pgpool-II alias, so that the node
// number becomes a positional argument.
func stripNodeFlag(args []string) []string {
	if !slices.ContainsFunc(args, isPgpoolAlias) {
		return args
	}
	args = slices.DeleteFunc(slices.Clone(args), func(a string) bool { return a == "-n" || a == "--node-id" })
	for i, a := range args {
		args[i] = strings.TrimPrefix(a, "--node-id=")
	}
	return args
}

// findNode returns the backend with the given name or, as in pgpool-II, with the given index.
func findNode(ctx context.Context, client *pcp.Client, id string) (pcp.Node, error) {
	nodes, err := client.Nodes(ctx)
	if err != nil {
		return pcp.Node{}, err
	}
	i := slices.IndexFunc(nodes, func(n pcp.Node) bool { return n.Name == id })
	if number, err := strconv.Atoi(id); i < 0 && err == nil && number >= 0 && number < len(nodes) {
		i = number
	}
	if i < 0 {
		return pcp.Node{}, usage("unknown node %q; use a number from 0 to %d, or a name from pgproxy nodes", id, len(nodes)-1)
	}
	return nodes[i], nil
}
