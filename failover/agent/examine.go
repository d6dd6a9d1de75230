package agent

import (
	"context"
	"errors"

	"github.com/pgproxy/pgproxy/failover/agent/internal/commits"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// examine looks for commits in the WAL that the cluster lacks, and leaves the result in t.
func (a *Agent) examine(ctx context.Context, t *task) error {
	a.preventPrimaryStart()
	wal, err := a.stoppedWAL(ctx, t.step.Surplus.Timeline)
	if err != nil {
		return err
	}
	e := plan.Examined{Of: t.step.Surplus}
	e.Commits, e.Span, err = wal.Span(ctx, e.Of.From, e.Of.Limit)
	switch {
	case errors.Is(err, commits.ErrGone):
		e.Gone = true
	case errors.Is(err, commits.ErrDamaged):
		a.log.Warn("cannot read all the WAL that the cluster lacks", "err", err)
		e.Damaged = true
	case err != nil:
		return err
	}
	t.examined = e
	return nil
}

// stoppedWAL returns the WAL that the server's files hold. It needs no running server. It ignores the timelines after
// the given one and that of the control file, whose segments restore_command may have fetched.
func (a *Agent) stoppedWAL(ctx context.Context, timeline uint32) (commits.WAL, error) {
	control, err := a.server.ReadControl(ctx)
	if err != nil {
		return commits.WAL{}, err
	}
	own, err := readWALExtentUpTo(a.server.DataDir(), max(timeline, control.NewestTimeline()), control.Checkpoint)
	if err != nil {
		return commits.WAL{}, err
	}
	return commits.WAL{
		Command: a.server.Command, DataDir: a.server.DataDir(), Segment: control.SegmentSize,
		Timeline: own.Timeline, History: own.History, End: own.High, Flushed: control.Flushed(),
	}, nil
}

// primaryWAL returns the WAL that the last inspection has found flushed, if the server runs as a primary.
func (a *Agent) primaryWAL() (commits.WAL, bool) {
	l := a.local.Load()
	wal := commits.WAL{
		Command: a.server.Command, DataDir: *a.inspectedDir.Load(), Segment: a.server.Layout().Segment,
		Timeline: l.Timeline, History: l.History, End: l.End,
	}
	return wal, l.Server == cluster.ServerPrimary && wal.Segment != 0
}
