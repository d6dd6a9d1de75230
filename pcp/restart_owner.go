package pcp

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// A run of pgproxy restart has one owner: the request that has begun it. The owner's member reports the run's ID, so the
// ownership ends with the request or the member, and leaves nothing to clean up.

// RestartRun returns the value of cluster.Report.RestartRun.
func (s *Server) RestartRun() uint64 { return s.restartRun.Load() }

// errRestartEnded is the error of a request whose run has been canceled or superseded.
var errRestartEnded = conflict("the restart was canceled, or another pgproxy restart has taken over")

// errOtherRestart refuses a second run. phrase is a result of planned.View.RunningRestart.
func errOtherRestart(phrase string) error {
	return conflict("another pgproxy restart %s; wait for it, or end it with pgproxy restart --cancel", phrase)
}

// begin records the run, unless another one has begun since the request arrived.
func (run *restartRun) begin(ctx context.Context) (err error) {
	const attempts = 10
	for range attempts {
		state := run.s.deps.Cluster.State()
		if err := run.checkOwner(state); err != nil {
			return err
		}
		run.s.restartRun.Store(state.Epoch + 1) // the ID that the run gets
		var next cluster.State
		if next, _, err = run.s.propose(ctx, run.r, cluster.Command{Kind: cluster.KindRestart, Backend: run.options.Node, Due: run.due, Expect: state.Epoch}); err == nil {
			run.id = next.Restart.ID
			return nil
		}
		if !errors.Is(err, cluster.ErrEpoch) {
			break
		}
		_ = outlastElection(ctx, time.Second, func() bool { return run.s.deps.Cluster.State().Epoch > state.Epoch })
	}
	return err
}

// checkOwner returns an error if another request has begun a run since this one arrived, or if its own run has ended.
func (run *restartRun) checkOwner(state *cluster.State) error {
	byOperator := func(e cluster.Event) bool { return e.Kind == cluster.EventRestartBegins && !e.Cause.Is(cause.Updated) }
	switch {
	case run.id == 0 && slices.ContainsFunc(eventsAfter(state, run.since), byOperator):
		return errOtherRestart("has just begun")
	case run.id != 0 && state.Epoch >= run.id && (state.Restart == nil || state.Restart.ID != run.id):
		return errRestartEnded
	}
	return nil
}

// cancelRestart ends an operator's run of restarts after its current step. The command that owns the run then fails.
func (s *Server) cancelRestart(ctx context.Context, r *request) error {
	if err := r.decode(&struct{}{}); err != nil {
		return err
	}
	return s.follow(ctx, r, func(state *cluster.State) (bool, error) {
		run := state.Restart
		switch none := run == nil || run.AfterUpdate(); {
		case none && s.restarting.Load():
			return true, conflict("a pgproxy restart on %s is still making its plan; interrupt that command, or cancel it when it has begun", s.deps.Member)
		case none:
			return true, r.out.endUnchanged("no run of pgproxy restart is unfinished")
		case run.Standby != "", state.Operation != nil && state.Operation.Kind == cluster.Switchover: // The leader limits these steps.
			return false, nil
		}
		_, _, err := s.propose(ctx, r, cluster.Command{Kind: cluster.KindRestart, Off: true, Forced: true, Expect: state.Epoch})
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

// CancelRestart ends an unfinished run of Restart, whether or not its command is still running. It waits while a server
// is being restarted.
func (c *Client) CancelRestart(ctx context.Context) (string, error) {
	return c.streamRestart(ctx, "restart/cancel", RestartOptions{}, new(RestartPlan), func(Event) error { return nil })
}
