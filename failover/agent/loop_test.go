package agent

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// idleAgent returns an agent that is not running.
func idleAgent(t *testing.T) *Agent {
	t.Helper()
	cfg := Default()
	cfg.DataDirectory = filepath.Join(t.TempDir(), "data")
	a, err := New(cfg, Deps{
		Backend: "h2", DataDir: t.TempDir(), State: func() *cluster.State { return &cluster.State{} }, Nudge: func() {},
		Bounds: func() Bounds { return Bounds{} }, QuorumUntil: func() time.Time { return time.Now().Add(time.Hour) },
		Logger: slog.New(slog.DiscardHandler), Registerer: prometheus.NewRegistry(),
	})
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// TestReportBeforeRebuild requests a rebuild just after the server has died. It checks that the failed query
// is not reported as a failure of the rebuild, while an error in reading the agent's own files is.
func TestReportBeforeRebuild(t *testing.T) {
	l := newLoop(idleAgent(t))
	unseen, unread := errors.New("connection refused"), errors.New("no such device")
	for _, c := range []struct {
		name     string
		recovery *cluster.Recovery
		rebuilt  uint64
		filesErr error
		want     string
	}{
		{"no recovery", nil, 0, nil, "connection refused"},
		{"ordered", &cluster.Recovery{ID: 7}, 0, nil, ""},
		{"ordered, own files unreadable", &cluster.Recovery{ID: 7}, 0, unread, "no such device"},
		{"rebuilt", &cluster.Recovery{ID: 7}, 7, nil, "connection refused"},
	} {
		l.view.State = &cluster.State{Primary: "h1", Backends: []cluster.Backend{
			{Name: "h1", Status: cluster.StatusUp}, {Name: "h2", Status: cluster.StatusRecovering, Recovery: c.recovery},
		}}
		now := time.Now()
		l.applyInspection(inspection{
			began: now, ended: now, Server: plan.Server{State: cluster.ServerStarting},
			files: plan.Files{Rebuilt: c.rebuilt, Upgrade: plan.UpgradeFiles{Known: c.filesErr == nil}}, filesErr: c.filesErr, err: errors.Join(unseen, c.filesErr),
		})
		l.report()
		if r := l.a.Local(); r.Trouble != c.want {
			t.Errorf("%s: trouble %q, want %q", c.name, r.Trouble, c.want)
		}
	}
}

// TestReportAfterStep checks that an inspection from the time when a rebuild replaced the old server is not
// reported as a failure. The step counts as running until the new server has been inspected.
func TestReportAfterStep(t *testing.T) {
	a := idleAgent(t)
	l := newLoop(a)
	l.view.State = a.deps.State()
	look := func(state cluster.ServerState, err error) {
		now := time.Now()
		l.applyInspection(inspection{began: now, ended: now, Server: plan.Server{State: state}, err: err})
		l.report()
	}
	ctx, cancel := context.WithCancel(t.Context())
	l.task, l.lastAction = &task{step: plan.Step{Action: plan.ActionRebuild}, ctx: ctx, cancel: cancel}, plan.ActionRebuild
	l.task.progress.set(1, "")
	look(cluster.ServerStopped, errors.New("the control file is being replaced"))
	l.taskEnded(nil)
	l.report()
	if r := a.Local(); r.Task != "rebuild" || r.Trouble != "" || r.Server != cluster.ServerBusy {
		t.Errorf("after a rebuild that nobody has looked at: %+v", *r)
	}
	if got := a.Local().Progress; got != 1 {
		t.Errorf("the progress of the finished rebuild is %v, want 1", got)
	}
	look(cluster.ServerStandby, nil)
	if r := a.Local(); r.Task != "" || r.Trouble != "" || r.Server != cluster.ServerStandby {
		t.Errorf("after a look: %+v", *r)
	}
}

// TestReportWhileStopping aborts a switchover just as the old primary is being stopped. It checks that an
// earlier inspection, which found the server running, does not count as a completed restart.
func TestReportWhileStopping(t *testing.T) {
	l := newLoop(idleAgent(t))
	l.view.State = &cluster.State{Former: "h2", Timeline: 1, Operation: &cluster.Operation{
		ID: 5, Kind: cluster.Switchover, Phase: cluster.PhaseRestart, Old: "h2", Target: "h1",
	}}
	look := func() {
		now := time.Now()
		l.applyInspection(inspection{began: now, ended: now, Server: plan.Server{State: cluster.ServerPrimary, Timeline: 1}})
		l.report()
	}
	look()
	if !l.a.Local().Restarted {
		t.Error("it runs, and does not count as started again")
	}
	ctx, cancel := context.WithCancel(t.Context())
	l.task, l.lastAction, l.fresh = &task{step: plan.Step{Action: plan.ActionStopClean}, ctx: ctx, cancel: cancel}, plan.ActionStopClean, false
	l.report()
	if l.a.Local().Restarted {
		t.Error("it is being stopped, and counts as started again")
	}
	l.taskEnded(errors.New("given up"))
	l.report()
	if l.a.Local().Restarted {
		t.Error("nobody has looked at it since it was told to stop, and it counts as started again")
	}
	look()
	if !l.a.Local().Restarted {
		t.Error("it runs on, and does not count as started again")
	}
}

// TestFailedStepsWait checks that a rewind that lacks disk space is retried soon, while steps that load the
// primary back off to a minute.
func TestFailedStepsWait(t *testing.T) {
	l := newLoop(idleAgent(t))
	full := disk.CheckSpace(t.TempDir(), "it", 1<<60)
	for _, c := range []struct {
		action plan.Action
		err    error
		want   time.Duration // delay after the tenth failure
	}{
		{plan.ActionRewind, full, diskSpaceRetryInterval},
		{plan.ActionRewind, errors.New("the connection broke"), time.Minute},
		{plan.ActionRebuild, full, time.Minute},
	} {
		for range 10 {
			l.recordFailure(plan.Step{Action: c.action, For: c.err.Error()}, c.err)
		}
		if wait := time.Until(l.view.Tried[c.action].Again); wait > c.want || wait < c.want/2 {
			t.Errorf("%s: %v: the next attempt is after %v, want %v", c.action, c.err, wait, c.want)
		}
	}
}

// TestWhoStopped checks that a server stays down if an operator stopped it, but not if pgproxy was restarted
// while stopping it for a switchover.
func TestWhoStopped(t *testing.T) {
	running, stopping := plan.Server{State: cluster.ServerPrimary}, plan.Server{State: cluster.ServerPrimary, Stopping: true}
	stopped := plan.Server{State: cluster.ServerStopped, Clean: true}
	for _, c := range []struct {
		name string
		seen []plan.Server
		want plan.StopCause
	}{
		{"it did not run when the agent began", []plan.Server{stopped}, plan.StoppedBeforeAgent},
		{"by an operator", []plan.Server{running, stopping, stopped}, plan.StoppedByOperator},
		{"by an operator, and its control file could not be read at first", []plan.Server{running, {State: cluster.ServerStopped}, stopped}, plan.StoppedByOperator},
		{"about to stop when the agent began", []plan.Server{stopping, stopping, stopped}, plan.StoppedBeforeAgent},
		{"it did not run, and a look had no result", []plan.Server{{State: cluster.ServerUnknown}, stopped}, plan.StoppedBeforeAgent},
		{"it has crashed", []plan.Server{running, {State: cluster.ServerStopped, SystemID: 7}}, plan.StoppedUnknown},
	} {
		l := newLoop(idleAgent(t))
		for _, s := range c.seen {
			now := time.Now()
			l.applyInspection(inspection{began: now, ended: now, Server: s})
		}
		if l.view.Stopped != c.want {
			t.Errorf("%s: %d, want %d", c.name, l.view.Stopped, c.want)
		}
	}
}

// TestFilledByHand checks that a data directory that was created after it was seen missing counts as an
// operator's work. An older one counts as a disk that was mounted late.
func TestFilledByHand(t *testing.T) {
	for made, want := range map[time.Duration]plan.StopCause{time.Minute: plan.StoppedFilled, -time.Hour: plan.StoppedBeforeAgent} {
		l := newLoop(idleAgent(t))
		now := time.Now()
		l.applyInspection(inspection{began: now, ended: now, Server: plan.Server{State: cluster.ServerMissing}})
		half := inspection{began: now.Add(time.Minute), ended: now.Add(time.Minute), dataDirCreated: now.Add(made), Server: plan.Server{State: cluster.ServerStopped}}
		l.applyInspection(half)
		if l.view.Stopped != want {
			t.Errorf("made %v after it was missing: %d, want %d", made, l.view.Stopped, want)
		}
	}
}

// TestWhoStoppedAfterStep checks that a shutdown that a step requested is not attributed to an operator, even
// if the agent observes it late.
func TestWhoStoppedAfterStep(t *testing.T) {
	fenced, stopping := plan.Server{State: cluster.ServerStandby}, plan.Server{State: cluster.ServerStarting, Stopping: true}
	unread := plan.Server{State: cluster.ServerUnknown} // neither files nor processes could be inspected
	stopped := plan.Server{State: cluster.ServerStopped, Clean: true}
	for _, c := range []struct {
		name   string
		action plan.Action
		err    error
		seen   []plan.Server // inspection results after the step
	}{
		{"stopped, and the leader lost before the start", plan.ActionRestartPrimary, &unconfirmedError{errors.New("no leader")}, []plan.Server{stopped}},
		{"given up while the server shuts down", plan.ActionStopClean, errors.New("it has not stopped within 1m0s"), []plan.Server{stopping, stopping, stopped}},
		{"a look without a result", plan.ActionStopClean, nil, []plan.Server{stopped, unread, stopped}},
	} {
		l := newLoop(idleAgent(t))
		look := func(s plan.Server) {
			now := time.Now()
			l.applyInspection(inspection{began: now, ended: now, Server: s})
		}
		look(fenced)
		ctx, cancel := context.WithCancel(t.Context())
		l.task = &task{step: plan.Step{Action: c.action}, ctx: ctx, cancel: cancel}
		l.taskEnded(c.err)
		for _, s := range c.seen {
			look(s)
		}
		if l.view.Stopped != plan.StoppedUnknown {
			t.Errorf("%s: %d, want %d", c.name, l.view.Stopped, plan.StoppedUnknown)
		}
	}
}

// TestRewoundAndIdle checks that a rewound server is rebuilt if it does not stream for a long time. That time
// restarts when the server follows another source, or if there was no primary.
func TestRewoundAndIdle(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*loop)
		want   plan.Action
	}{
		{"nothing has changed", func(*loop) {}, plan.ActionRebuild},
		{"it follows another server since", func(l *loop) {
			ctx, cancel := context.WithCancel(t.Context())
			l.task = &task{step: plan.Step{Action: plan.ActionFollow, Source: "h1"}, ctx: ctx, cancel: cancel}
			l.taskEnded(nil)
		}, plan.ActionNone},
		{"there was no primary", func(l *loop) {
			now := *l.a.deps.State()
			l.a.deps.State = func() *cluster.State { return &cluster.State{Former: "h1", Timeline: 2, Backends: now.Backends} }
			l.advance(t.Context())
			l.a.deps.State = func() *cluster.State { return &now }
		}, plan.ActionNone},
	} {
		l := newLoop(idleAgent(t))
		l.a.deps.State = func() *cluster.State {
			return &cluster.State{Primary: "h1", Timeline: 2, Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2", Status: cluster.StatusUp}}}
		}
		l.view.Managed = true
		look := func() {
			// The inspection has no end time, so the loop starts no step.
			l.applyInspection(inspection{
				began: time.Now(), files: plan.Files{Marker: true}, Server: plan.Server{State: cluster.ServerStandby, Timeline: 2, Follows: "h1"},
			})
			l.advance(t.Context())
		}
		look()
		l.view.NotStreamingSince = time.Now().Add(-2 * plan.StreamAfterRewindTimeout)
		c.change(l)
		look()
		if s := plan.Next(l.view); s.Action != c.want {
			t.Errorf("%s: %s, want %s", c.name, s, c.want)
		}
	}
}

// TestLogGoneBefore checks that a finding of removed WAL is ignored if the standby has restored the WAL from
// the archive, or was rebuilt, while the check was running.
func TestLogGoneBefore(t *testing.T) {
	for _, c := range []struct {
		name  string
		since func(*loop)
		end   cluster.LSN
		want  plan.Action
	}{
		{"nothing has changed", func(*loop) {}, 100, plan.ActionRebuild},
		{"it got on", func(*loop) {}, 200, plan.ActionNone},
		{"a step has ended", func(l *loop) {
			ctx, cancel := context.WithCancel(t.Context())
			l.task = &task{step: plan.Step{Action: plan.ActionRebuild}, ctx: ctx, cancel: cancel}
			l.taskEnded(nil)
		}, 100, plan.ActionNone},
	} {
		l := newLoop(idleAgent(t))
		l.a.deps.State = func() *cluster.State {
			return &cluster.State{Primary: "h1", Timeline: 2, Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2", Status: cluster.StatusUp}}}
		}
		l.view.Managed = true
		look := func(end cluster.LSN) {
			l.applyInspection(inspection{began: time.Now(), Server: plan.Server{State: cluster.ServerStandby, Timeline: 2, End: end, Follows: "h1"}})
			l.advance(t.Context())
		}
		look(100)
		u := l.beginHousekeeping()
		c.since(l)
		look(c.end)
		u.walRemoved = true
		l.housekeepingEnded(u)
		l.advance(t.Context())
		if s := plan.Next(l.view); s.Action != c.want {
			t.Errorf("%s: %s, want %s", c.name, s, c.want)
		}
	}
}

// TestAttachedAgain checks that the agent takes over again when a backend is attached whose server an
// operator stopped while it was detached.
func TestAttachedAgain(t *testing.T) {
	l := newLoop(idleAgent(t))
	status := cluster.StatusDetached
	l.a.deps.State = func() *cluster.State {
		return &cluster.State{Backends: []cluster.Backend{{Name: "h2", Status: status}}}
	}
	for _, s := range []plan.Server{{State: cluster.ServerStandby}, {State: cluster.ServerStopped, Clean: true}} {
		l.applyInspection(inspection{began: time.Now(), Server: s})
		l.advance(t.Context())
	}
	if l.view.Stopped != plan.StoppedByOperator {
		t.Errorf("detached: %d, want %d", l.view.Stopped, plan.StoppedByOperator)
	}
	status = cluster.StatusUp
	l.advance(t.Context())
	if l.view.Stopped != plan.StoppedUnknown {
		t.Errorf("attached: %d, want %d", l.view.Stopped, plan.StoppedUnknown)
	}
}

// TestAttachedBeforeStopIsSeen attaches a backend before an inspection has shown that its server was stopped, as a script does.
func TestAttachedBeforeStopIsSeen(t *testing.T) {
	l := newLoop(idleAgent(t))
	inspect := func(s plan.Server) { l.applyInspection(inspection{began: time.Now(), Server: s}) }
	running, stopped := plan.Server{State: cluster.ServerStandby}, plan.Server{State: cluster.ServerStopped, Clean: true}
	inspect(running)
	for _, status := range []cluster.Status{cluster.StatusDetached, cluster.StatusWaiting} {
		l.applyState(&cluster.State{Backends: []cluster.Backend{{Name: "h2", Status: status}}})
	}
	if inspect(stopped); l.view.Stopped != plan.StoppedUnknown {
		t.Errorf("stopped before the attach: %d, want %d", l.view.Stopped, plan.StoppedUnknown)
	}
	inspect(running)
	if inspect(stopped); l.view.Stopped != plan.StoppedByOperator {
		t.Errorf("stopped after the attach: %d, want %d", l.view.Stopped, plan.StoppedByOperator)
	}
}

// TestPromotionUnconfirmed checks that a promotion that lacks confirmation, because the leader has failed, is
// not reported as failed. Otherwise the next leader would abandon the candidate and have it rebuilt.
func TestPromotionUnconfirmed(t *testing.T) {
	l := newLoop(idleAgent(t))
	l.view.State = &cluster.State{
		Former: "h1", Timeline: 1, Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2", Status: cluster.StatusUp}},
		Operation: &cluster.Operation{ID: 5, Kind: cluster.Failover, Phase: cluster.PhasePromote, Old: "h1", Candidate: "h2"},
	}
	l.view.Managed = true
	l.view.Server = plan.Server{State: cluster.ServerStandby, Timeline: 1}
	try := func(err error) string {
		l.view.Now = time.Now().Add(time.Hour)
		s := plan.Next(l.view)
		if s.Action != plan.ActionPromote {
			t.Fatalf("next is %v", s)
		}
		l.recordFailure(s, err)
		return plan.Report(l.view).Failed
	}
	for range 10 {
		if failed := try(&unconfirmedError{errors.New("no leader")}); failed != "" {
			t.Fatalf("without a leader it reports %q", failed)
		}
	}
	for range plan.PromoteTries - 1 {
		if failed := try(errors.New("permission denied")); failed != "" {
			t.Fatalf("too early it reports %q", failed)
		}
	}
	if failed := try(errors.New("permission denied")); failed == "" {
		t.Error("it does not report that it cannot be promoted")
	}
}

// TestSecondCrash checks which server exits count as a second crash within a minute.
func TestSecondCrash(t *testing.T) {
	running, crashed := plan.Server{State: cluster.ServerPrimary}, plan.Server{State: cluster.ServerStopped, SystemID: 7}
	clean := plan.Server{State: cluster.ServerStopped, Clean: true}
	for _, c := range []struct {
		seen  []plan.Server
		every time.Duration
		want  bool
	}{
		{[]plan.Server{running, crashed, crashed}, time.Second, false},
		{[]plan.Server{running, crashed, running, crashed}, time.Second, true},
		{[]plan.Server{running, crashed, running, crashed, running}, time.Second, false},
		{[]plan.Server{running, crashed, running, crashed}, cluster.CrashWindow / 2, false},
		{[]plan.Server{running, clean, running, crashed}, time.Second, false},
		{[]plan.Server{crashed, running, crashed}, time.Second, false},
	} {
		l, now := newLoop(idleAgent(t)), time.Now()
		for _, s := range c.seen {
			now = now.Add(c.every)
			l.applyInspection(inspection{began: now, ended: now, Server: s})
		}
		if l.view.CrashedAgain != c.want {
			t.Errorf("%+v, one every %v: crashed again %t", c.seen, c.every, l.view.CrashedAgain)
		}
	}
}
