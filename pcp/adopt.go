package pcp

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// adopt makes a running primary the cluster's primary, although pgproxy would not choose it by itself.
func (s *Server) adopt(ctx context.Context, r *request) error {
	o, err := s.decodeNodeRequest(r)
	if err != nil {
		return err
	}
	reports, err := s.deps.awaitReports(ctx)
	if err != nil {
		return err
	}
	state := s.deps.Cluster.State()
	b := state.Backend(o.Node)
	switch {
	case b == nil:
		return conflict("%s was removed from the configuration", o.Node)
	case s.deps.Patroni && !cluster.Reports(reports).PatroniAbstains(time.Now()):
		return conflict("Patroni determines the primary, unless it is paused and has no leader; see patronictl list")
	case state.FailsOver(s.deps.Managed):
		return s.adoptManaged(ctx, r, b, reports)
	}
	return s.adoptProbed(ctx, r, state, b, reports)
}

// adoptManaged makes the system identifier of b the cluster's, and has the agents rebuild the other servers.
func (s *Server) adoptManaged(ctx context.Context, r *request, b *cluster.Backend, reports cluster.Reports) error {
	l := agentReport(reports, b.Agent, b.Name)
	restored := s.deps.Cluster.State().RestoredPrimary()
	switch {
	case l == nil:
		return conflict("%s has no agent, or its agent does not report to the leader", b.Name)
	case restored != nil && restored.Name == b.Name:
		// The agent does not let this server run as a primary until it is adopted.
	case l.Server != cluster.ServerPrimary:
		return conflict("%s is not running as a primary: its state is %s", b.Name, l.Server)
	}
	_, changed, err := s.propose(ctx, r, cluster.Command{
		Kind: cluster.KindAdoptPrimary, Backend: b.Name, Timeline: l.Timeline, SystemID: l.SystemID, History: l.History, Renew: true,
	})
	if err != nil {
		return err
	}
	return r.out.endWith(Effect{Changed: &changed}, "%s is the primary; the other servers will be rebuilt from it", b.Name)
}

// adoptProbed adopts b with the timeline and system identifier that the probes have found. It refuses while a
// primary on a newer timeline runs, because the leader could move back to that server immediately.
func (s *Server) adoptProbed(ctx context.Context, r *request, state *cluster.State, b *cluster.Backend, reports cluster.Reports) error {
	o, ok := reports.LastReady(b)
	switch {
	case b.Status == cluster.StatusDetached:
		return conflict("%s is detached: run pgproxy attach %[1]s first", b.Name)
	case !ok:
		return conflict("%s does not respond to the health checks; see pgproxy health", b.Name)
	case o.Role != cluster.RolePrimary:
		return conflict("%s is not running as a primary: it is a %s", b.Name, o.Role)
	}
	for i := range state.Backends {
		other := &state.Backends[i]
		switch newer, ok := reports.LastReady(other); {
		case !ok || other.Status == cluster.StatusDetached || b.Name == state.Primary:
		case o.NoPositions != "" && newer.Role == cluster.RolePrimary && newer.SystemID == o.SystemID && !newer.PostmasterAt.Equal(o.PostmasterAt):
			return conflict("%s also runs as a primary: stop or detach it first", other.Name)
		case newer.Supersedes(o):
			return conflict("%s runs as a primary on timeline %d, which is newer than timeline %d of %s: stop or detach %[1]s first", other.Name, newer.Timeline, o.Timeline, b.Name)
		}
	}
	_, changed, err := s.propose(ctx, r, cluster.Command{Kind: cluster.KindAdoptPrimary, Backend: b.Name, Timeline: state.TimelineFor(o), SystemID: o.SystemID, Override: true})
	if err != nil {
		return err
	}
	if !changed {
		return r.out.endUnchanged("%s was already the primary", b.Name)
	}
	return r.out.end("%s is the primary; pgproxy changes no server, so make sure that the standbys follow it", b.Name)
}
