package setup

import (
	"context"
	"fmt"
	"slices"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/watchdog"
)

// currentCluster asks the local member for the fields that survival reads. The token may have expired long ago.
func (j *joining) currentCluster(ctx context.Context) (*invite.Preview, error) {
	cfg, err := host.ReadConfig(host.ConfigFile)
	if err != nil {
		return nil, err
	}
	rules, err := host.FailoverInEffect(host.ConfigFile)
	if err != nil {
		return nil, err
	}
	local, err := host.LocalMember()
	if err != nil {
		return nil, err
	}
	defer local.Close()
	status, err := local.Cluster(pcp.MainCluster).Status(ctx)
	if err != nil {
		return nil, err
	}
	p := &invite.Preview{FailoverMode: string(rules.Mode), TwoHosts: cfg.Watchdog.TwoHosts, Strict: rules.Synchronous == "strict", Sites: map[string]string{}}
	for _, m := range status.Watchdog.Members {
		if p.Members = append(p.Members, invite.Member{Name: m.Name, Witness: m.Witness, State: m.State}); m.Site != "" {
			p.Sites[m.Name] = m.Site
		}
	}
	for _, n := range status.Nodes {
		p.Backends = append(p.Backends, invite.Backend{Name: n.Name, Agent: n.Name}) // Init and join name a server after its member.
	}
	p.AnySite, p.Needs.SyncNames = rules.ConfirmsAtAnySite(), j.syncNames
	if i := slices.IndexFunc(status.Nodes, host.IsOperatorsChoice); i >= 0 && !rules.Synchronous.Required() {
		p.Needs.SyncNames = status.Nodes[i].Name
	}
	return p, nil
}

// survival describes which loss of a host the cluster survives once the named host has joined, and at what price.
func survival(p *invite.Preview, name string, witness bool) string {
	members, servers, witnesses := 1, 0, 0
	if witness {
		witnesses++
	} else {
		servers++
	}
	for _, m := range p.Members {
		if m.Name == name || m.State == string(watchdog.StateNoMember) {
			continue
		}
		members++
		if m.Witness {
			witnesses++
		} else if slices.ContainsFunc(p.Backends, func(b invite.Backend) bool { return b.Agent == m.Name }) {
			servers++
		}
	}
	const third = " Add a third host or a witness to survive the loss of any host."
	switch {
	case p.FailoverMode != "managed":
		return ""
	case p.Needs.SyncNames != "":
		return "The primary has its own synchronous_standby_names, so commits wait while a standby that it requires is lost.\n" +
			"Remove that setting on all servers to let pgproxy manage synchronous replication."
	case members > 2 && servers < 2:
		return "The cluster has only one server, so the loss of its host stops writes."
	case members > 2 && p.Strict && servers == 2:
		return "The cluster fails over when a host is lost, but commits then wait until it returns, because failover.synchronous is strict."
	case members > 2 && len(p.Sites) > 0:
		text := fmt.Sprintf("With %d members, the cluster survives the loss of any %d of its hosts. pgproxy status shows what the loss of a site would cost.", members, (members-1)/2)
		if p.AnySite {
			text += "\nThe loss of the primary's site waits for an operator, unless commits are stored at another site. To require that, at the price of\n" +
				"a round trip between the sites for each commit, run: sudo pgproxy config set failover.synchronous_site=other"
		}
		return text
	case members > 2:
		return fmt.Sprintf("With %d members, the cluster survives the loss of any %d of its hosts, as long as a server remains.", members, (members-1)/2)
	case witnesses > 0:
		return "With one server and a witness, the loss of either host stops writes. Add a host with a standby."
	case p.TwoHosts == watchdog.TwoHostsWait:
		return "With two hosts and two_hosts: wait, the loss of EITHER host stops writes until you run pgproxy takeover on the other." + third
	case p.Strict:
		return "With two hosts and failover.synchronous: strict, commits wait while either host is lost." + third
	case p.TwoHosts == watchdog.TwoHostsFence:
		return "With two hosts and two_hosts: fence, the cluster survives the loss of either host, once its fence device has switched it off.\n" +
			"The price is that a broken link between the hosts also switches one of them off."
	}
	return "With two hosts and two_hosts: primary_continues, the cluster survives the loss of the standby's host, and a crash of either server.\n" +
		"The price is that after the loss of the primary's host, writes stop until you run pgproxy takeover --accept-loss on the other,\n" +
		"because the standby cannot know whether the primary has continued without it." + third
}
