package agent

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// workWatch follows the server's long work for cluster.Local.Work. The main loop says what the work is, and run measures
// it, so that no inspection waits for the measurement.
type workWatch struct {
	server   *local.Server
	expected atomic.Pointer[expectedWork] // never nil
	measured atomic.Pointer[measuredWork] // never nil
}

// expectedWork is what the main loop knows about the work.
type expectedWork struct {
	kind       cluster.WorkKind
	asPrimary  bool
	lacksWAL   bool // the standby has replayed all WAL that it has
	replayTime time.Duration
	slowSince  time.Time     // since when replayTime has been at least cluster.LongReplay, or zero
	task       *taskProgress // set for a rewind or a copy
}

type measuredWork struct {
	cluster.Work
	began, advanced time.Time
	replaying       cluster.LSN // start of the segment that a starting server replays, or 0
}

func newWorkWatch(server *local.Server) *workWatch {
	w := &workWatch{server: server}
	w.expected.Store(new(expectedWork))
	w.measured.Store(&measuredWork{advanced: time.Now()}) // The server may have worked until this agent started.
	return w
}

// report adds the work to the report l.
func (w *workWatch) report(l *cluster.Local) {
	m, e := w.measured.Load(), w.expected.Load()
	if m.Kind != "" && e.kind != "" {
		l.Work = m.Work
		l.Work.For = time.Since(m.began)
	}
	l.Work.Idle, l.ReplayTime = max(time.Since(m.advanced), 1), e.replayTime
	if !e.slowSince.IsZero() {
		l.SlowReplayFor = time.Since(e.slowSince)
	}
}

// run measures the work until ctx ends.
func (w *workWatch) run(ctx context.Context) {
	var (
		first  pgproc.Reading
		detail string
		start  startingServer
	)
	for sleep.For(ctx, pgproc.MeterInterval) {
		m, e := *w.measured.Load(), w.expected.Load()
		if e.kind == "" {
			w.measured.Store(&measuredWork{advanced: m.advanced})
			continue
		}
		r, kind, now := w.server.Progress(), e.kind, time.Now()
		starts := kind == cluster.WorkStart && start.describe(ctx, w.server, r.StartupPID)
		if starts && e.asPrimary && start.WasPrimary() && !start.Clean() {
			kind = cluster.WorkCrashRecovery
		} else if kind == cluster.WorkStart && r.StartupPID == 0 { // A server that has lost its socket also seems to start.
			kind = ""
		}
		if kind != m.Kind {
			m, first = measuredWork{Work: cluster.Work{Kind: kind}, began: now, advanced: now}, r
		}
		if m.Bytes = r.Bytes - first.Bytes; starts && r.Segment != "" {
			m.replaying = datadir.ParseWALFile(r.Segment, start.SegmentSize).Start
			if kind == cluster.WorkCrashRecovery && start.Redo < m.replaying && m.replaying < start.end {
				m.Fraction = float64(m.replaying-start.Redo) / float64(start.end-start.Redo)
			}
		}
		idle := r.Idle()
		if kind == cluster.WorkReplay || kind == cluster.WorkPromotion { // A restartpoint brings neither to an end.
			if idle = time.Since(r.Startup); e.lacksWAL {
				idle = now.Sub(m.advanced)
			}
		}
		if e.task != nil {
			if _, text := e.task.get(); text != detail {
				detail, idle = text, 0
			} else if kind == cluster.WorkCopy { // The old server may still be running.
				idle = now.Sub(m.advanced)
			}
		}
		m.advanced = now.Add(-min(idle, now.Sub(m.advanced)))
		w.measured.Store(&m)
	}
}

// startingServer describes the files that one startup process has found.
type startingServer struct {
	datadir.Control
	pid int
	end cluster.LSN // end of the WAL; 0 if unknown
}

// describe makes s describe the startup process pid, and reports whether it does.
func (s *startingServer) describe(ctx context.Context, server *local.Server, pid int) bool {
	if pid != 0 && pid != s.pid {
		c, err := server.ReadControl(ctx)
		// A clean start that has ended meanwhile leaves the state "in production", which would look like a crash.
		if err != nil || server.Progress().StartupPID != pid {
			return false
		}
		*s = startingServer{Control: c, pid: pid}
		if extent, err := readWALExtent(server.DataDir(), c.Checkpoint); err == nil {
			s.end = extent.High
		}
	}
	return pid != 0
}

// estimateReplay updates the time that a standby needs for its WAL, from the inspection s.
func (l *loop) estimateReplay(s *inspection) {
	end := s.End
	switch {
	case s.State == cluster.ServerHung || s.State == cluster.ServerUnknown: // A busy server can miss an inspection.
		return
	case s.State != cluster.ServerStandby || s.waitsForWAL:
		l.replayRate, l.replayTime = plan.ReplayRate{}, 0
		return
	case s.Replays && s.WAL != nil:
		end = max(end, s.WAL.Low)
	}
	l.replayTime = l.replayRate.Observe(s.ended, s.Replayed, end, s.replayHeld)
}

// expectWork tells the workWatch what the server is doing now.
func (l *loop) expectWork() {
	s, o := &l.last, l.view.State.Operation
	e := &expectedWork{asPrimary: !s.StandbySignal, lacksWAL: s.waitsForWAL, replayTime: l.replayTime}
	if l.replayTime >= cluster.LongReplay {
		e.slowSince = cmp.Or(l.a.work.expected.Load().slowSince, time.Now())
	}
	runs := func(a plan.Action) bool { return l.task != nil && l.task.step.Action == a }
	switch {
	case runs(plan.ActionRewind):
		e.kind, e.task = cluster.WorkRewind, &l.task.progress
	case runs(plan.ActionRebuild) && l.task.progress.task() == "":
		e.kind, e.task = cluster.WorkCopy, &l.task.progress
	case s.State == cluster.ServerStopped:
	case s.Stopping, runs(plan.ActionStopClean):
		e.kind = cluster.WorkShutdown
	case s.State == cluster.ServerStarting && !s.NoHotStandby:
		e.kind = cluster.WorkStart
	case o != nil && o.Candidate == l.view.Backend && s.State != cluster.ServerPrimary:
		e.kind = cluster.WorkPromotion
	case l.a.checkpoints.running():
		e.kind = cluster.WorkCheckpoint
	case l.replayTime >= cluster.LongReplay && !s.replayHeld:
		e.kind = cluster.WorkReplay
	}
	l.a.work.expected.Store(e)
}
