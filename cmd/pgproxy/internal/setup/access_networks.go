package setup

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/configs"
)

// This file tells the operator which networks a plan admits.

const noOtherHost = "WARNING: these rules admit no client on another host; name the networks of your clients with --clients"

// subnets returns the networks of this host that have room for another host.
func subnets(networks []network) (all []string) {
	for _, n := range networks {
		if text := n.prefix.Masked().String(); n.prefix.Addr().IsGlobalUnicast() && !n.prefix.IsSingleIP() && !slices.Contains(all, text) {
			all = append(all, text)
		}
	}
	return all
}

// describeNetworks returns a list of networks from the configuration as text.
func describeNetworks(list string) string {
	if slices.Contains(strings.Fields(list), "all") {
		return "ANY ADDRESS"
	}
	return strings.Join(strings.Fields(list), ", ")
}

// builtInNotes describes the clients that the built-in rules admit.
func builtInNotes(networks []network, cfg *configs.Config) []string {
	open := describeNetworks(strings.Join(subnets(networks), " ") + " " + string(cfg.Auth.Networks))
	notes := []string{
		"every role with a password will be able to log in to every database from " + cmp.Or(open, "this host") + ", and from the networks of later members",
		"superusers and roles with REPLICATION are admitted only from 127.0.0.0/8; to restrict the others, set auth.hba_file",
	}
	if open == "" {
		return append(notes, noOtherHost)
	}
	return append(notes, "clients in other networks need --clients, or later pgproxy config set auth.networks")
}

// statusNotes describes the readers of the status port.
func statusNotes(cfg *configs.Config) []string {
	if cfg.Metrics.Listen == "" {
		return nil
	}
	networks, _ := localNetworks() // Without them, the note names fewer networks.
	open := describeNetworks(strings.Join(subnets(networks), " ") + " " + string(cfg.Metrics.Networks))
	return []string{"the status page and the metrics (" + cfg.Metrics.Listen + ") will answer " + cmp.Or(open, "only this host") + "; metrics.networks adds others"}
}

// joinNotes describes what a joining host opens.
func joinNotes(networks []network) []string {
	own := subnets(networks)
	if len(own) == 0 {
		return nil
	}
	return []string{"On all members, the status page and pgproxy's built-in client rules will admit this host's networks: " + strings.Join(own, ", ") + "."}
}
