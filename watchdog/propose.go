package watchdog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// applyTimeout limits the wait for a Raft log entry to be committed and applied.
const applyTimeout = 5 * time.Second

// proposeRequest carries a command that was encoded with cluster.EncodeCommand.
type proposeRequest struct {
	Command json.RawMessage `json:"command"`
}

// proposeResponse carries the cluster state that resulted from a command.
type proposeResponse struct {
	State json.RawMessage `json:"state"`

	state *cluster.State // State in decoded form; nil if received over the network
}

// Propose sends c to the leader, which applies it after all earlier commands. It waits until this member has
// applied the command too, and returns the resulting state. That state may have only the recent events.
//
// After ErrNoLeader or an error from cluster.Apply, such as cluster.ErrEpoch, nothing has changed. After any
// other error, c may have been applied or may still be applied later.
func (w *Watchdog) Propose(ctx context.Context, c cluster.Command) (cluster.State, error) {
	data, err := cluster.EncodeCommand(c)
	if err != nil {
		return cluster.State{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, w.timers.LeaderSearch()+applyTimeout)
	defer cancel()
	q := proposeRequest{Command: data}
	answer, err := callLeaderWithRetry(ctx, w, "propose", q, func(ctx context.Context, l *leadership) (proposeResponse, error) {
		return l.propose(ctx, q)
	})
	if err != nil {
		return cluster.State{}, fmt.Errorf("propose %s: %w", c.Kind, err)
	}
	if answer.state == nil {
		s, err := cluster.DecodeState(answer.State)
		if err != nil {
			return cluster.State{}, fmt.Errorf("propose %s: %w", c.Kind, err)
		}
		answer.state = &s
	}
	if err := w.waitEpoch(ctx, answer.state.Epoch); err != nil {
		return cluster.State{}, fmt.Errorf("propose %s: %w", c.Kind, err)
	}
	return *answer.state, nil
}

// ProposeLeading is like Propose, but never forwards the command to another member. It is for decisions that
// rest on this leader's own observations, which the next leader may not share. After ErrNotLeader, nothing
// has changed.
func (w *Watchdog) ProposeLeading(ctx context.Context, c cluster.Command) (cluster.State, error) {
	data, err := cluster.EncodeCommand(c)
	if err != nil {
		return cluster.State{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, applyTimeout)
	defer cancel()
	l := w.leader.Load()
	if l == nil {
		return cluster.State{}, fmt.Errorf("propose %s: %w", c.Kind, ErrNotLeader)
	}
	if answersFailure(c, w.State()) {
		l.failsOver.Store(true)
		defer l.failsOver.Store(false)
	}
	answer, err := l.propose(ctx, proposeRequest{Command: data})
	if err != nil {
		return cluster.State{}, fmt.Errorf("propose %s: %w", c.Kind, err)
	}
	return *answer.state, nil
}

// answersFailure reports whether c is a step toward replacing a failed primary, or the holder of a virtual IP.
func answersFailure(c cluster.Command, s *cluster.State) bool {
	return slices.Contains([]cluster.Kind{cluster.KindBegin, cluster.KindAdoptPrimary, cluster.KindClearPrimary, cluster.KindHold}, c.Kind) ||
		c.Kind == cluster.KindOutage && !c.Off || c.Kind == cluster.KindSetStatus && c.Backend == s.Primary
}

// waitEpoch waits until this member has applied a cluster state with at least the given epoch.
func (w *Watchdog) waitEpoch(ctx context.Context, epoch uint64) error {
	for {
		changed := w.changed.Next()
		if w.State().Epoch >= epoch {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("wait for epoch %d: %w", epoch, ctx.Err())
		}
	}
}

// propose appends the command to the Raft log and waits for the result. It first tries the command on the
// current state and returns any error without writing. This keeps unknown commands, which would stop the
// members, out of the Raft log.
func (l *leadership) propose(ctx context.Context, q proposeRequest) (proposeResponse, error) {
	if err := l.w.checkServing(); err != nil {
		return proposeResponse{}, err
	}
	c, err := cluster.DecodeCommand(q.Command)
	if err != nil {
		return proposeResponse{}, err
	}
	if _, err := cluster.Apply(*l.w.State(), c); err != nil {
		return proposeResponse{}, err
	}
	done := make(chan error, 1)
	var result applyResult
	go func() { // this goroutine ends when Raft shuts down, at the latest
		var future raft.ApplyFuture
		err := l.n.write(func() raft.Future {
			future = l.n.raft.Apply(q.Command, applyTimeout)
			return future
		})
		if err == nil {
			result, _ = future.Response().(applyResult)
		}
		done <- err
	}()
	select {
	case <-ctx.Done():
		return proposeResponse{}, fmt.Errorf("write the Raft log: %w", ctx.Err())
	case err = <-done:
	}
	switch {
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return proposeResponse{}, ErrNotLeader // Raft rejected the entry without writing it
	case err != nil:
		return proposeResponse{}, fmt.Errorf("write the Raft log: %w", err)
	case result.err != nil:
		return proposeResponse{}, result.err
	}
	// Followers learn that an entry is committed from the next entry, so send one now.
	go l.n.write(func() raft.Future { return l.n.raft.Barrier(time.Second) })
	s := result.state
	data, err := cluster.EncodeState(*s.WithRecentEvents())
	return proposeResponse{State: data, state: &s}, err
}

// Check lists conditions on the cluster state that must still hold before an agent takes an irreversible step
// on its PostgreSQL server, such as a promotion (S3).
type Check struct {
	// Operation, if not zero, is the ID of the operation that must be in progress.
	Operation uint64 `json:"operation,omitempty"`
	// Phase is the phase that Operation must be in.
	Phase cluster.Phase `json:"phase,omitempty"`
	// Candidate is the standby that Operation must have chosen for promotion, or "" if it must have chosen
	// none. It is checked in every phase, but only if Operation is set.
	Candidate string `json:"candidate,omitempty"`
	// Idle requires that no operation is in progress.
	Idle bool `json:"idle,omitempty"`
	// Primary, if not empty, is the backend that must be the primary. The check also fails once a failover or
	// switchover has begun to revoke the leases on that backend.
	Primary string `json:"primary,omitempty"`
	// Vacant requires that there is no primary, and that Former and Timeline describe the last one.
	Vacant bool `json:"vacant,omitempty"`
	// Former is the backend that must have been the last primary, or "" if there must have been none. It is
	// checked only if Vacant is set.
	Former string `json:"former,omitempty"`
	// Timeline is the timeline that the last primary must have had. It is checked only if Vacant is set.
	Timeline uint32 `json:"timeline,omitempty"`
	// Backend, if not empty, is a backend that must have a rebuild (cluster.Recovery) in progress.
	Backend string `json:"backend,omitempty"`
	// Recovery is the ID that the rebuild of Backend must have.
	Recovery uint64 `json:"recovery,omitempty"`
}

// Confirm asks the leader to verify the conditions in c against its cluster state. The leader first has a
// majority confirm that it is still the leader. A nil result means that c held at some instant during the
// call, and that the call took less than one lease period. The caller must then take the step that depends on
// c immediately.
func (w *Watchdog) Confirm(ctx context.Context, c Check) error {
	asked := w.suspendClock.Now()
	ctx, cancel := context.WithTimeout(ctx, w.timers.Confirmation())
	defer cancel()
	// With a long lease, a lost leader would hold up the agent.
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	defer w.onNewLeader(ctx, w.leaderAddress(), func() { abort(errors.New("the leader has changed")) })()
	_, err := callLeader(ctx, w, "confirm", c, func(ctx context.Context, l *leadership) (struct{}, error) {
		return struct{}{}, l.check(ctx, c)
	})
	switch took := time.Since(asked.Time); {
	case err != nil:
	case took >= w.timers.Confirmation():
		err = fmt.Errorf("the leader's response took %v, which is longer than the lease period, so it is no longer valid", took)
	case w.suspendClock.SuspendedSince(asked, time.Now()):
		err = errors.New("the machine was suspended during the request")
	}
	if err != nil {
		return fmt.Errorf("confirm with the leader: %w", err)
	}
	return nil
}

func (l *leadership) check(ctx context.Context, c Check) error {
	if _, err := l.confirmQuorum(ctx); err != nil {
		return err
	}
	return c.verify(l.w.State())
}

// verify returns an error that describes the first condition of c that does not hold in s.
func (c Check) verify(s *cluster.State) error {
	o := s.Operation
	switch {
	case c.Operation == 0 && !c.Idle && c.Primary == "" && !c.Vacant && c.Backend == "":
		return errors.New("nothing to confirm")
	case c.Operation != 0 && (o == nil || o.ID != c.Operation):
		return fmt.Errorf("operation %d is not under way", c.Operation)
	case c.Operation != 0 && o.Phase != c.Phase:
		return fmt.Errorf("operation %d is in phase %s, not %s", c.Operation, o.Phase, c.Phase)
	case c.Operation != 0 && o.Candidate != c.Candidate:
		// The phase alone is not enough: one operation may try to promote several standbys in turn.
		return fmt.Errorf("operation %d has candidate %q, not %q", c.Operation, o.Candidate, c.Candidate)
	case c.Idle && o != nil:
		return fmt.Errorf("%s is under way", o.Kind.Indefinite())
	case c.Primary != "" && (s.Primary != c.Primary || o.BarrierBegun()):
		return fmt.Errorf("%s is not the primary", c.Primary)
	case c.Vacant && (s.Primary != "" || s.Former != c.Former || s.Timeline != c.Timeline):
		return fmt.Errorf("the cluster state has changed: primary %q, former primary %q, timeline %d", s.Primary, s.Former, s.Timeline)
	}
	if c.Backend == "" {
		return nil
	}
	if b := s.Backend(c.Backend); b == nil || b.Status != cluster.StatusRecovering || b.Recovery == nil || b.Recovery.ID != c.Recovery {
		return fmt.Errorf("recovery %d of %s is not under way", c.Recovery, c.Backend)
	}
	return nil
}
