package pcp

import (
	"context"
	"errors"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// cancelRestart ends an operator's run of restarts after its current step. The command that owns the run then fails.
func (s *Server) cancelRestart(ctx context.Context, r *request) error {
	if err := r.decode(&struct{}{}); err != nil {
		return err
	}
	return s.follow(ctx, r, func(state *cluster.State) (bool, error) {
		run := state.Restart
		switch {
		case run == nil || run.AfterUpdate():
			return true, r.out.endUnchanged("no run of pgproxy restart is unfinished")
		case run.Standby != "": // The leader limits this step.
			return false, nil
		}
		_, _, err := s.propose(ctx, r, cluster.Command{Kind: cluster.KindRestart, Off: true, Expect: state.Epoch})
		switch {
		case errors.Is(err, cluster.ErrEpoch):
			return false, nil
		case err != nil:
			return true, err
		case len(run.Due) == 0:
			return true, r.out.end("the restart is canceled")
		}
		return true, r.out.end("the restart is canceled; not restarted: %s", strings.Join(run.Due, ", "))
	})
}

// CancelRestart ends an unfinished run of Restart, whether or not its command is still running. It waits while a standby
// is being restarted.
func (c *Client) CancelRestart(ctx context.Context) (string, error) {
	return c.streamRestart(ctx, "restart/cancel", RestartOptions{}, new(RestartPlan), func(Event) error { return nil })
}
