package pcp

import (
	"context"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
)

func (s *Server) nodes(ctx context.Context, r *request) error {
	if r.flag("watch") {
		return s.watchNodes(ctx, r)
	}
	return r.out.value(s.currentNodes(ctx, r.cutOff))
}

// currentNodes returns the backends as this member sees them. For a host that keeps the passive copy of a
// DRBD disk, it adds the state of that copy, and for a rebuild its stage. Both come from the agents' reports, so they are missing if
// this member has lost its majority (cut is not nil).
func (s *Server) currentNodes(ctx context.Context, cut *CutOff) []Node {
	rows, state := s.deps.nodes(cut), s.deps.Cluster.State()
	recovering := func(n Node) bool { return n.Status == cluster.StatusRecovering.String() }
	if state.Disk == nil && !slices.ContainsFunc(rows, recovering) || cut != nil {
		return rows
	}
	reports, _ := s.deps.reports(ctx) // without reports, both are omitted
	addDiskStates(rows, state, reports)
	snapshot := diagnosis.Snapshot{State: state, Reports: reports}
	for i, n := range rows {
		if b := state.Backend(n.Name); b != nil && recovering(n) {
			rows[i].Task = snapshot.Task(b)
		}
	}
	return rows
}

// addDiskStates sets ReplicationState for each host that keeps the passive copy of a DRBD disk.
func addDiskStates(rows []Node, state *cluster.State, reports map[string]cluster.Reported) {
	if state.Disk == nil {
		return
	}
	holder := diskReport(reports, state.Backend(state.Disk.Holder))
	for i := range rows {
		if !state.Passive(rows[i].Name) {
			continue
		}
		if own := diskReport(reports, state.Backend(rows[i].Name)); own != nil {
			rows[i].ReplicationState = own.String()
		} else if holder != nil && !holder.Connected {
			rows[i].ReplicationState = holder.String()
		}
	}
}

// diskReport returns the DRBD disk state that the agent of b reports, or nil if there is none.
func diskReport(reports map[string]cluster.Reported, b *cluster.Backend) *cluster.LocalDisk {
	if b == nil {
		return nil
	}
	if l := agentReport(reports, b.Agent, b.Name); l != nil {
		return l.Disk
	}
	return nil
}

// watchdog responds with the members and problems. If the leader does not respond, the information from the
// members' reports is omitted.
func (s *Server) watchdog(ctx context.Context, r *request) error {
	return r.out.value(s.deps.Status(ctx).Watchdog)
}

func (s *Server) health(ctx context.Context, r *request) error {
	reports, _ := s.deps.reports(ctx) // without reports, the agents' details are omitted
	observed := s.deps.Observations()
	state := s.deps.Cluster.State()
	all := make([]Health, 0, len(state.Backends))
	for _, n := range s.deps.nodes(r.cutOff) {
		var agent string
		if b := state.Backend(n.Name); b != nil { // the rows may come from a later state
			agent = b.Agent
		}
		all = append(all, healthOf(n, observed[n.Name], s.deps.Checks(n.Name), agentReport(reports, agent, n.Name), agent))
	}
	return r.out.value(all)
}

// agentReport returns the report of the given agent about backend, or nil if there is none.
func agentReport(reports map[string]cluster.Reported, agent, backend string) *cluster.Local {
	r, ok := reports[agent]
	if !ok || r.Local == nil || r.Local.Backend != backend {
		return nil
	}
	return r.Local
}

// oneLine collapses all white space in s, so that text from a peer cannot span several lines.
func oneLine(s string) string { return strings.Join(strings.Fields(s), " ") }
