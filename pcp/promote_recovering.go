package pcp

import (
	"context"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// recoveringPrimary returns the members' reports if the primary is in a crash recovery that promote can end, and otherwise nil.
func (s *Server) recoveringPrimary(ctx context.Context) cluster.Reports {
	state := s.deps.Cluster.State()
	if !state.FailsOver(s.deps.Managed) || !state.MayInterruptRecovery() || s.deps.Observations()[state.LastPrimary()].Ready {
		return nil
	}
	reports, _ := s.deps.awaitReports(ctx) // The checks of a switchover report the error.
	if cluster.Reports(reports).RecoveringPrimary(state) == nil {
		return nil
	}
	return reports
}

// interruptRecovery replaces a primary that is in crash recovery. The failover stops that server.
func (s *Server) interruptRecovery(ctx context.Context, r *request, o nodeRequest, reports cluster.Reports) error {
	state := s.deps.Cluster.State()
	standby := reports.RunningStandby(state, o.Node)
	if standby == nil {
		return conflict("%s is not a running standby that can be promoted; see pgproxy health", o.Node)
	}
	old, lost, proven := state.LastPrimary(), reports.SlotsLostBy(state, standby), reports.HaveAllCommits(state)
	switch {
	case !proven && !o.AcceptLoss:
		return conflict("%s is in crash recovery, and no standby is known to have every acknowledged commit; wait for it, which loses nothing, "+
			"or run pgproxy promote %s --accept-loss", old, s.bestStandby(state, o.Node))
	case len(lost) > 0 && !o.AcceptLoss && !o.LoseSlots:
		return conflict("%s is in crash recovery, and promoting %s may lose these logical slots: %s; wait for the recovery, or use --lose-slots",
			old, o.Node, slotNames(lost))
	}
	if err := s.sendSlotWarnings(r, o.Node, slotWarnings(lost, nil, o.Node)); err != nil {
		return err
	}
	if !proven {
		if err := s.sendAcceptedLoss(r, o.Node); err != nil {
			return err
		}
	}
	begun, _, err := s.propose(ctx, r, cluster.Command{
		Kind: cluster.KindBegin, Operation: cluster.Failover, Backend: old, Target: o.Node, Override: !proven,
	})
	if err != nil {
		return err
	}
	return s.awaitReplacement(ctx, r, o.Node, state.Epoch, begun.Epoch)
}

// bestStandby returns the standby to advise for --accept-loss. That is named, unless another one has more WAL.
func (s *Server) bestStandby(state *cluster.State, named string) string {
	seen, best := s.deps.Observations(), named
	for _, b := range state.Backends {
		if o := seen[b.Name]; state.UpStandby(b.Name) != nil && b.Agent != "" && !b.Rebuild && o.Ready && o.LSN > seen[best].LSN {
			best = b.Name
		}
	}
	return best
}
