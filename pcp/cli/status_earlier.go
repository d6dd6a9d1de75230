package cli

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/pcp"
)

// This file builds the status for a member of an earlier release, which does not diagnose the cluster itself. It is
// frozen: new rules belong in package diagnosis.

// earlierStatus queries the servers, the members, the health checks and the history. If nodes is not nil, it is used
// instead of querying the servers.
func earlierStatus(ctx context.Context, client *pcp.Client, nodes []pcp.Node) (s pcp.Status, err error) {
	if s.Nodes, s.Tasks = nodes, make(map[string]string); nodes == nil {
		s.Nodes, err = client.Nodes(ctx)
	}
	if cut, ok := errors.AsType[*pcp.CutOff](err); ok {
		s.Watchdog, _ = client.Watchdog(ctx) // use the member's last known membership, even though it may be stale
		s.CutOff, s.Problems = cut, s.Watchdog.Problems
		return s, nil
	}
	if err != nil {
		return s, err
	}
	if s.Watchdog, err = client.Watchdog(ctx); err != nil {
		return s, err
	}
	health, err := client.Health(ctx)
	if err != nil {
		return s, err
	}
	for _, h := range health {
		if task := taskOf(h, nodeNamed(s.Nodes, h.Name).Since); task != "" {
			s.Tasks[h.Name] = task
		}
	}
	s.History, _ = client.History(ctx) // the first releases have no history
	s.Problems = findProblems(s, health)
	return s, nil
}

// nodeNamed returns the named server, or the zero value if there is none.
func nodeNamed(nodes []pcp.Node, name string) pcp.Node {
	if i := slices.IndexFunc(nodes, func(n pcp.Node) bool { return n.Name == name }); i >= 0 {
		return nodes[i]
	}
	return pcp.Node{}
}

// startingGrace is how long after it was marked down a server that is running again is shown as "starting"
// instead of as a problem.
const startingGrace = 30 * time.Second

// taskOf returns the automatic activity on a server, such as an agent task or "starting", or "" if there is
// none. since is the time of the server's last status change.
func taskOf(h pcp.Health, since time.Time) string {
	a := h.Agent
	switch {
	case a == nil:
		return ""
	case a.Task != "":
		return taskAndProgress(a)
	case h.Status != "down":
		return ""
	case a.Server == "starting", (a.Server == "standby" || a.Server == "primary") && time.Since(since) < startingGrace:
		return "starting"
	}
	return ""
}

// operationGrace is how long a failover or switchover may take before status reports it as a problem.
const operationGrace = time.Minute

// findProblems returns the problems that the member lists, followed by those that it leaves to the command line.
func findProblems(s pcp.Status, health []pcp.Health) []pcp.Problem {
	all := slices.Clone(s.Watchdog.Problems)
	explained := make(map[string]bool) // servers whose status or agent error is already covered by a listed problem
	for _, p := range all {
		if p.Kind == "recovery_waits" || p.Kind == "agent_locked_out" || p.Kind == "not_adopted" {
			explained[p.Node] = true
		}
	}
	hasPrimary := slices.ContainsFunc(s.Nodes, func(n pcp.Node) bool { return n.Role == "primary" })
	operation := s.Watchdog.Operation
	switch {
	case operation != nil && time.Since(operation.Since) > operationGrace:
		all = append(all, pcp.Problem{Kind: "operation_late", Text: "the " + operation.Kind + " is taking longer than expected; see pgproxy events"})
	case operation == nil && !hasPrimary && !s.Watchdog.NoBackends:
		all = append(all, pcp.Problem{Kind: "no_primary", Text: "there is no primary"})
	}
	for _, h := range health {
		if s.Tasks[h.Name] != "" || explained[h.Name] || operation != nil && operation.From == h.Name {
			continue // an agent task or the current operation is handling this server
		}
		if operation != nil && operation.To == h.Name && h.Status == "waiting" && time.Since(operation.Since) <= operationGrace {
			continue // this host is taking over the DRBD disk
		}
		n := nodeNamed(s.Nodes, h.Name)
		p := pcp.Problem{Node: h.Name, Text: cmp.Or(n.Reason, n.Why)} // the first release sends only Why
		switch a := h.Agent; {
		case a != nil && a.Trouble != "":
			p.Kind, p.Text = "agent", pcp.Brief(a.Trouble)
		case h.Status == "quarantine" && !h.Alive:
			p.Kind, p.Text = "node_quarantined", strings.TrimSuffix("this member cannot reach the server: "+pcp.Brief(h.Error), ": ")
		case h.Status == "quarantine":
			p.Kind, p.Text = "node_quarantined", "the server is quarantined and an operator must inspect it; see pgproxy events"
		case h.Status == "down" && h.Ready && p.Text != "":
			p.Kind = "node_down"
		case h.Status == "down":
			p.Kind, p.Text = "node_down", strings.TrimSuffix("the server is down: "+cmp.Or(p.Text, pcp.Brief(h.Error)), ": ")
		case h.Status == "up" && p.Text != "" && s.Watchdog.Problems == nil:
			// The first releases send no list of problems.
			if p.Kind = "node_trouble"; n.OnlySlow() {
				p.Kind = "node_slow"
			}
		default:
			continue
		}
		all = append(all, p)
	}
	for _, m := range s.Watchdog.Members {
		switch {
		case m.State == "lost":
			all = append(all, pcp.Problem{Kind: "member_lost", Member: m.Name, Text: "the leader has no contact with this member"})
		case m.Differs != "":
			all = append(all, pcp.Problem{Kind: "configuration", Member: m.Name, Text: m.Differs})
		}
	}
	return all
}
