package agent

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/update"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// loop holds the state of the agent's main loop. Only the goroutine of Run accesses it.
type loop struct {
	a    *Agent
	view plan.View

	last          inspection
	fresh         bool // true if the last inspection is recent enough to show the effects of the last step
	inspecting    bool
	queuedWaiters []chan struct{} // Inspect calls that need an inspection that has not begun yet
	activeWaiters []chan struct{} // Inspect calls that wait for the running inspection
	// readyWaiters are the Inspect calls whose inspection is done. They are released once its result is
	// published.
	readyWaiters []chan struct{}

	replayRate plan.ReplayRate
	replayTime time.Duration // see cluster.Local.ReplayTime

	task           *task
	lastProgress   *taskProgress // progress of the last task that has ended
	lastAction     plan.Action   // action of the running task, or else of the last task
	taskEndedAt    time.Time     // when the last task ended
	mayHaveStopped bool          // true if a step may have stopped the server since it was last seen running
	// dataDirMissingAt is when the data directory was last seen to be missing. It is used to detect that
	// someone else has filled the directory, and is reset to zero when a task of the agent ends or the server
	// runs.
	dataDirMissingAt time.Time
	// binaryStamp identifies the postgres binary when the server was last seen running, to detect an update.
	// It is "" after a shutdown that no package manager can have caused, so that a later update starts nothing.
	binaryStamp     string
	noReceiverSince time.Time // since when the standby has had neither primary_conninfo nor a WAL receiver
	// walRemovedOn identifies the primary that has removed WAL that this standby needs. The value comes from
	// primaryOf, so it covers the primary's name and timeline. It is "" if no WAL is known to be missing.
	walRemovedOn       string
	restoreDisabledFor uint64 // ID of the last switchover for which restore_command was disabled
	crashedAt          time.Time
	attachedAt         time.Time // when the loop learned that the backend was no longer detached
	housekeepingAt     time.Time
	housekeepingRuns   bool
	housekeepingErr    string

	inspections      chan inspection
	taskDone         chan error
	housekeepingDone chan housekeepingResult
}

type housekeepingResult struct {
	began        time.Time
	notStreaming time.Time // since when the standby had not streamed, as of the start of the run
	walRemoved   bool
	primary      string
	err          error
}

func newLoop(a *Agent) *loop {
	now := time.Now()
	return &loop{
		a: a,
		view: plan.View{
			Backend: a.deps.Backend, Tried: make(map[plan.Action]plan.Attempt), Stopped: a.files.stopCause(), QuorumUntil: now,
			Managed: a.deps.Managed, HasCommand: len(a.cfg.RebuildCommand) > 0, StallTimeout: a.stallTimeout,
		},
		inspections: make(chan inspection), taskDone: make(chan error), housekeepingDone: make(chan housekeepingResult),
	}
}

// run is the main loop. On each tick and each change, it inspects the server, publishes a report and starts
// the next step.
func (l *loop) run(ctx context.Context) error {
	childCtx, cancel := context.WithCancel(ctx)
	defer l.drain()
	defer cancel()
	tick := time.NewTimer(0)
	defer tick.Stop()
	for {
		// Get the channel before reading State, so that no change is missed.
		changed := l.a.deps.Changed()
		l.advance(childCtx)
		tick.Reset(l.untilNext())
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			l.startInspection(childCtx)
		case <-changed:
		case s := <-l.inspections:
			l.inspecting = false
			l.applyInspection(s)
		case err := <-l.taskDone:
			l.taskEnded(err)
			l.startInspection(childCtx)
		case u := <-l.housekeepingDone:
			l.housekeepingEnded(u)
		case reply := <-l.a.checkpointRequests:
			reply <- l.currentCheckpoints(childCtx)
		case done := <-l.a.inspectRequests:
			l.queuedWaiters = append(l.queuedWaiters, done)
			l.startInspection(childCtx)
		}
	}
}

// drain waits for the loop's goroutines and releases all Inspect calls. A running inspection ends through its
// own timeout.
func (l *loop) drain() {
	for l.inspecting || l.task != nil || l.housekeepingRuns {
		select {
		case <-l.inspections:
			l.inspecting = false
		case <-l.taskDone:
			l.task = nil
		case <-l.housekeepingDone:
			l.housekeepingRuns = false
		}
	}
	for _, done := range slices.Concat(l.queuedWaiters, l.activeWaiters, l.readyWaiters) {
		close(done)
	}
}

// untilNext returns the time until the next inspection or the next retry of a failed step.
func (l *loop) untilNext() time.Duration {
	wait := l.interval() - time.Since(l.last.ended)
	switch {
	case l.inspecting:
		// The end of the inspection wakes the loop.
		wait = time.Hour
	case len(l.queuedWaiters) > 0 || !l.fresh && l.task == nil:
		wait = 0
	case !l.noReceiverSince.IsZero() && time.Since(l.noReceiverSince) < 2*receiverGracePeriod:
		wait = receiverGracePeriod
	}
	for _, t := range l.view.Tried {
		if until := time.Until(t.Again); !t.Final && until > 0 {
			wait = min(wait, until)
		}
	}
	return max(wait, time.Millisecond)
}

// interval returns the current time between two inspections.
func (l *loop) interval() time.Duration {
	o := l.a.deps.State().Operation
	switch {
	case o == nil:
		return inspectInterval
	case o.Phase == cluster.PhaseStop && o.Target == l.a.deps.Backend:
		return inspectIntervalAsTarget
	}
	return inspectIntervalInOperation
}

// startInspection starts an inspection unless one is already running.
func (l *loop) startInspection(ctx context.Context) {
	if l.inspecting {
		return
	}
	l.inspecting = true
	l.activeWaiters, l.queuedWaiters = append(l.activeWaiters, l.queuedWaiters...), nil
	go func() { l.inspections <- l.a.inspect(context.WithoutCancel(ctx)) }()
}

// applyInspection updates the view with the result of an inspection.
func (l *loop) applyInspection(s inspection) {
	// The inspection began before the last step ended, so its result is stale.
	if s.began.Before(l.taskEndedAt) {
		l.queuedWaiters, l.activeWaiters = append(l.queuedWaiters, l.activeWaiters...), nil
		return
	}
	l.readyWaiters, l.activeWaiters = append(l.readyWaiters, l.activeWaiters...), nil
	if s.State == cluster.ServerStandby {
		if !s.noReceiver {
			l.noReceiverSince = time.Time{}
		} else if l.noReceiverSince.IsZero() {
			l.noReceiverSince = s.began
		}
		s.ReceiverMayStart = s.noReceiver && s.began.Sub(l.noReceiverSince) < receiverGracePeriod
	} else {
		l.noReceiverSince = time.Time{}
	}
	if s.State == cluster.ServerStandby && s.layout.Segment != 0 && s.pid == l.last.pid && l.last.State == cluster.ServerStandby {
		// The timeline of a running server never decreases.
		if l.last.Timeline > s.Timeline {
			s.Timeline, s.History = l.last.Timeline, l.last.History
		}
	}
	s.Recovering = l.a.work.measured.Load().replaying
	l.estimateReplay(&s)
	l.trackChanges(s)
	l.last, l.fresh = s, true
	if !s.files.Upgrade.Known {
		// The files could not be read. That must not start a finished restore again.
		s.files.Rebuilt, s.files.Replay = l.view.Files.Rebuilt, l.view.Files.Replay
	}
	l.view.Server, l.view.Files = s.Server, s.files
	select {
	case l.a.comparer.inspected <- struct{}{}:
	default:
	}
}

// inconclusive reports whether the inspection could not determine whether the server is running, or how it
// stopped.
func (s *inspection) inconclusive() bool {
	notLooked := s.postmaster == cluster.PostmasterUnknown && (s.State == cluster.ServerUnknown || s.State == cluster.ServerHung)
	return notLooked || s.ControlUnreadable()
}

// shuttingDown reports whether the processes that the inspection found are exiting, and so do not mean that
// the server is running again. For example, the logger process outlives the postmaster.
func (s *inspection) shuttingDown() bool { return s.Stopping || s.postmaster == cluster.PostmasterGone }

// trackChanges updates the facts that take successive inspections to establish: since when and why the server
// is down, and since when a standby is not streaming.
func (l *loop) trackChanges(s inspection) {
	v := &l.view
	switch {
	case s.State == cluster.ServerMissing && l.task == nil:
		l.dataDirMissingAt = s.began
	case s.State != cluster.ServerStopped:
		l.dataDirMissingAt = time.Time{}
	case !l.dataDirMissingAt.IsZero() && s.dataDirCreated.After(l.dataDirMissingAt) && l.task == nil && !s.files.Left:
		// Someone other than the agent has filled the data directory: its files were created after it was
		// seen to be missing. Older files would only mean that the disk was mounted late.
		l.setStopped(plan.StoppedFilled)
	}
	if s.inconclusive() {
		return
	}
	if !s.Stopping {
		v.StoppingSince = time.Time{}
	} else if v.StoppingSince.IsZero() {
		v.StoppingSince = s.began
	} else if advanced := l.a.work.measured.Load().advanced; advanced.After(v.StoppingSince) {
		v.StoppingSince = advanced
	}
	switch s.State {
	case cluster.ServerPrimary, cluster.ServerStandby, cluster.ServerStarting, cluster.ServerHung, cluster.ServerUnknown:
		// The server is running, so clear the reason why it was stopped. The exception is a server that was
		// already shutting down when the agent started. The previous agent process may have stopped it, so it
		// keeps StoppedBeforeAgent.
		if v.DownSince = (time.Time{}); !s.shuttingDown() || v.Stopped != plan.StoppedBeforeAgent {
			l.setStopped(plan.StoppedUnknown)
		}
		l.binaryStamp, v.CrashedAgain = s.binaryStamp, false
		// The server is running, so no earlier step has stopped it. That does not follow while a step is
		// running or the server is shutting down, because the agent may be stopping it right now.
		if l.task == nil && !s.shuttingDown() {
			l.mayHaveStopped = false
		}
	case cluster.ServerStopped, cluster.ServerMissing, cluster.ServerBusy:
		v.Updated = l.binaryStamp != "" && s.binaryStamp != l.binaryStamp && !update.PackageManagerRunning()
		if v.DownSince.IsZero() {
			v.DownSince = s.began
			switch {
			case v.Stopped == plan.StoppedBeforeAgent || l.mayHaveStopped || l.task != nil || s.State != cluster.ServerStopped:
			case s.Clean && l.last.began.Before(l.attachedAt): // The shutdown may have preceded the attach.
			case s.Clean:
				l.setStopped(plan.StoppedByOperator)
			default:
				v.CrashedAgain, l.crashedAt = s.began.Sub(l.crashedAt) < cluster.CrashWindow, s.began
			}
		}
		// No package has stopped the server, so a later update must not start it.
		if v.Stopped == plan.StoppedByOperator && l.binaryStamp != "" && !update.PackageManagerRunning() && l.a.binaryStamp() == l.binaryStamp {
			l.binaryStamp = ""
		}
	}
	switch {
	case s.State != cluster.ServerStandby || s.Streaming:
		v.NotStreamingSince = time.Time{}
	case v.NotStreamingSince.IsZero() || s.End != l.last.End || s.Replayed != l.last.Replayed:
		// Start timing how long the standby has not streamed. Start again whenever its WAL or replay advances, for
		// example from the archive.
		v.NotStreamingSince = s.began
	}
}

// setStopped records why the server is not running. It also calls saveStopCause, so that a cause such as a
// manual shutdown survives a restart of pgproxy but not a reboot.
func (l *loop) setStopped(cause plan.StopCause) {
	if l.view.Stopped == cause {
		return
	}
	l.view.Stopped = cause
	l.a.stopCause.Store(uint32(cause))
	// Write in the background, because the disk may hang.
	l.a.background.Go(l.a.saveStopCause)
}

// applyState puts the current cluster state into the view, and resets the parts of the view that depended on
// the previous state.
func (l *loop) applyState(now *cluster.State) {
	v := &l.view
	was := v.State
	v.State = now
	if was != nil && was.Restore != nil && now.Restore == nil {
		// pgproxy restore has stopped the server and may have replaced its files, like a step of the agent.
		l.taskEndedAt, l.fresh, l.mayHaveStopped = time.Now(), false, true
	}
	if was != nil && was.Restore != nil {
		l.dataDirMissingAt = time.Time{}
		l.setStopped(plan.StoppedBeforeAgent)
	}
	if was == nil || was == now {
		return
	}
	isDetached := func(s *cluster.State) bool {
		b := s.Backend(v.Backend)
		return b != nil && b.Status == cluster.StatusDetached
	}
	if isDetached(was) && !isDetached(now) {
		// An operator has attached the backend again. Forget the manual shutdown, so that the agent may start
		// the server.
		if l.attachedAt = time.Now(); v.Stopped == plan.StoppedByOperator {
			l.setStopped(plan.StoppedUnknown)
		}
	}
	if primaryOf(was) != primaryOf(now) {
		// The primary has changed, so start over with timing how long the standby has not streamed.
		v.NotStreamingSince = time.Time{}
	}
}

// advance makes one decision of the main loop. It updates the input of Next, publishes the agent's report,
// and then starts the next step or cancels the running one if necessary.
func (l *loop) advance(ctx context.Context) {
	v := &l.view
	// The second argument is the longest expected time between two calls: the inspection interval, plus an
	// inspection of at most twice the timeout, plus a margin.
	v.SetNow(time.Now(), inspectInterval+3*l.a.cfg.Timeout)
	l.applyState(l.a.deps.State())
	bounds := l.a.deps.Bounds()
	v.FenceAfter, v.StartWait, v.RestartWait = bounds.timers().FenceAfter(), bounds.StartWait, bounds.RestartWait
	v.PrimaryOf = l.a.server.Layout().PrimaryOf
	v.LostWAL = l.a.comparer.current().Ahead != ""
	if l.a.deps.Disk != nil {
		v.Disk = plan.DiskView{Shared: true, Usable: l.a.deps.Disk()}
	}
	if until := l.a.deps.QuorumUntil(); until.After(v.QuorumUntil) {
		v.QuorumUntil = until
	}
	v.Server.LogGone = l.walRemovedOn != "" && l.walRemovedOn == primaryOf(v.State)
	v.Replay.Observe(v, l.task != nil)
	l.expectWork()
	l.report()
	for _, done := range l.readyWaiters {
		close(done)
	}
	l.readyWaiters = nil
	if l.last.ended.IsZero() || l.last.filesErr != nil || l.last.volumeErr != nil {
		return
	}
	if o := v.State.Operation; o != nil && o.Kind.Planned() && o.ID != l.restoreDisabledFor && l.last.connected && l.last.Restores {
		l.restoreDisabledFor = o.ID
		l.a.background.Go(func() { l.a.disableRestoreForSwitchover(ctx) })
	}
	s := plan.Next(*v)
	if l.task != nil {
		// A rebuild can take hours. If the old server's slots were not advanced meanwhile, they would retain
		// WAL on the disk that the rebuild needs.
		if l.task.step.Action == plan.ActionRebuild {
			l.maybeStartHousekeeping(ctx)
		}
		l.preempt(s)
		return
	}
	if !l.fresh || l.staysDown() {
		return
	}
	// Housekeeping saves the server's paths and configuration files, which a switch of the version replaces.
	if s.Action != plan.ActionSwitchVersion {
		l.maybeStartHousekeeping(ctx)
	} else if l.housekeepingRuns {
		return
	}
	if s.Action != plan.ActionNone {
		l.beginTask(ctx, s)
	}
}

// primaryOf returns a string that identifies the primary and the timeline in the cluster state s.
func primaryOf(s *cluster.State) string {
	return plan.Step{Source: s.Primary, Operation: uint64(s.Timeline)}.String()
}

// preempt cancels the running task if s, the step that is needed now, is more urgent and the task can safely
// be interrupted.
func (l *loop) preempt(s plan.Step) {
	cancel := l.task.step.Action.YieldsTo(s.Action)
	if l.task.step.Action == plan.ActionConvert { // A conversion ends only when the cluster state no longer calls for it.
		cancel = !stillWanted(l.task, l.view.State, l.view.Backend)
	}
	if cancel {
		l.task.cancel()
	}
}

func (l *loop) beginTask(ctx context.Context, s plan.Step) {
	ctx, cancel := context.WithCancel(ctx)
	t := &task{step: s, state: l.view.State, timeline: l.view.Server.Timeline, ctx: ctx, cancel: cancel}
	t.stoppedAsPrimary = l.view.Server.WasPrimary && l.view.Server.Clean && !l.view.Server.Backup
	t.progress.set(0, s.Why)
	l.task, l.lastAction, l.fresh = t, s.Action, false
	if t := l.view.Tried[s.Action]; t.For != s.For {
		l.a.log.Info(s.String(), "epoch", l.view.State.Epoch)
	}
	go func() { l.taskDone <- l.a.runStep(ctx, t) }()
	l.report()
}

// taskEnded records the result of the task that has just ended.
func (l *loop) taskEnded(err error) {
	s := l.task.step
	cancelled := l.task.ctx.Err() != nil
	if s.Action == plan.ActionExamine && err == nil {
		l.view.Examined = l.task.examined
	}
	l.task.cancel()
	l.task, l.lastProgress = nil, &l.task.progress
	if _, ok := errors.AsType[*unconfirmedError](err); ok && !s.Action.ConfirmsAfterStop() {
		// The leader did not confirm the step, so it changed nothing and the last inspection is still valid.
		// Requiring a new inspection would delay the retry, because inspecting a hung server takes longer
		// than contacting the leader again.
		l.fresh = true
		l.a.metrics.count(s.Action, err)
		l.recordFailure(s, err)
		return
	}
	l.taskEndedAt, l.fresh, l.dataDirMissingAt = time.Now(), false, time.Time{}
	if s.Action.MayStopServer() {
		l.mayHaveStopped = true
	}
	if s.Action.RestartsReplay() {
		l.view.Replay = plan.ReplayWatch{}
	}
	l.noReceiverSince, l.housekeepingAt, l.walRemovedOn = time.Time{}, time.Time{}, ""
	// The step may have pointed the standby at another server, so start over with timing how long it has not
	// streamed.
	l.view.NotStreamingSince = time.Time{}
	if s.Action == plan.ActionDetach && err == nil {
		// The detach step has already seen the WAL receiver exit, so the time without a receiver counts from
		// now and not from the next inspection.
		l.noReceiverSince = l.taskEndedAt
	}
	l.a.metrics.count(s.Action, err)
	if s.Action == plan.ActionRestartStandby || s.Action == plan.ActionStopClean {
		l.a.problems.forget()
	}
	if s.Restart != 0 {
		// A requested restart is tried only once.
		if l.view.Restart = (cluster.RestartResult{Request: s.Restart}); err != nil {
			l.view.Restart.Failed = err.Error()
		}
	}
	if err == nil {
		delete(l.view.Tried, s.Action)
		if s.Action == plan.ActionCheckpoint {
			// An inspection cannot detect the checkpoint. Record it as a final attempt, so that Next does not
			// request it again.
			l.view.Tried[s.Action] = plan.Attempt{For: s.For, Final: true}
		}
		return
	}
	if cancelled {
		return
	}
	if _, ok := errors.AsType[*unusableError](err); ok {
		l.a.log.Warn("the rebuild falls back to pg_basebackup", "reason", err)
		l.view.Unusable = plan.Unusable{Recovery: s.Recovery, Why: err.Error()}
		return
	}
	l.recordFailure(s, err)
}

// recordFailure records a failed attempt at step s and sets the time of the next attempt.
func (l *loop) recordFailure(s plan.Step, err error) {
	t := l.view.Tried[s.Action]
	if t.For != s.For {
		t = plan.Attempt{For: s.For}
	}
	previousErr := t.Err
	t.Err = err.Error()
	wait := unconfirmedRetry
	// A step that the leader did not confirm does not count as an attempt.
	if _, ok := errors.AsType[*unconfirmedError](err); !ok {
		t.Count++
		wait = min(time.Second<<min(t.Count-1, 6), time.Minute)
	}
	if _, ok := errors.AsType[*disk.SpaceError](err); ok && s.Action == plan.ActionRewind {
		wait = min(wait, diskSpaceRetryInterval)
	}
	_, t.Final = errors.AsType[*finalError](err)
	t.Again = time.Now().Add(wait)
	l.view.Tried[s.Action] = t
	if previousErr != t.Err {
		l.a.log.Warn(s.Action.String()+" has failed", "err", err, "final", t.Final, "times", t.Count)
	}
}

// maybeStartHousekeeping starts a housekeeping run if one is due and none is running.
func (l *loop) maybeStartHousekeeping(ctx context.Context) {
	if l.housekeepingRuns || time.Since(l.housekeepingAt) < housekeepingInterval {
		return
	}
	s, u, slotsOnly := l.last, l.beginHousekeeping(), l.task != nil
	go func() {
		u.walRemoved, u.err = l.a.housekeeping(ctx, s, u.notStreaming, slotsOnly)
		l.housekeepingDone <- u
	}()
}

func (l *loop) beginHousekeeping() housekeepingResult {
	l.housekeepingRuns, l.housekeepingAt = true, time.Now()
	return housekeepingResult{began: l.housekeepingAt, notStreaming: l.view.NotStreamingSince, primary: primaryOf(l.view.State)}
}

func (l *loop) housekeepingEnded(u housekeepingResult) {
	l.housekeepingRuns = false
	l.walRemovedOn = ""
	// Accept the finding that the primary has removed needed WAL only if it is still current. Since
	// housekeeping began, a step may have rebuilt the server, or the standby may have restored the WAL from
	// the archive.
	if u.walRemoved && u.began.After(l.taskEndedAt) && u.notStreaming.Equal(l.view.NotStreamingSince) {
		l.walRemovedOn = u.primary
	}
	text := ""
	if u.err != nil {
		text = u.err.Error()
	}
	if text != "" && text != l.housekeepingErr {
		l.a.log.Warn("could not update replication slots or check the server", "err", u.err)
	}
	l.housekeepingErr = text
}

// report publishes the report for the leader, and calls Nudge if the change matters to the leader.
func (l *loop) report() {
	r := &localReport{Local: plan.Report(l.view), at: l.last.ended}
	if r.at.IsZero() {
		r.at = time.Now()
	}
	r.Postmaster, r.OnlyInPlace = l.last.postmaster, l.last.onlyInPlace
	r.RestoreNext, r.SignalFile = l.last.restoreNext, l.last.signalFile
	if l.last.replaced {
		r.Update = new(cluster.Update)
	}
	if err := l.last.volumeErr; err != nil {
		r.Trouble, r.WantsRebuild = err.Error(), ""
	} else if r.Trouble == "" {
		r.Trouble = l.last.errorText(r.Recovery != 0 && (!r.Rebuilt || r.Replaying))
	}
	if r.Task == cluster.TaskReplay && r.Server == cluster.ServerStandby && l.last.err != nil {
		r.Detail += ": " + l.last.err.Error()
	}
	if !l.upstreamStable() {
		r.Detached = false
	}
	if l.task != nil {
		r.progress, r.Failing = &l.task.progress, cmp.Or(l.view.Failing(l.task.step), r.Failing)
		// Admit no consumer before the promotion has dropped the copies that it must not use.
		if l.task.step.Action == plan.ActionPromote {
			if slots := l.task.state.Operation.Slots; slots != nil && len(slots.Lose) > 0 {
				r.Promoted = false
			}
		}
	}
	if l.task != nil || !l.fresh && l.lastAction != plan.ActionNone {
		r.Task, r.Trouble, r.progress = l.lastAction.String(), "", cmp.Or(r.progress, l.lastProgress)
		// To Next, a rewind that is still running looks like an interrupted one.
		r.WantsRebuild = ""
		if l.lastAction.MayStopServer() {
			// The step may stop the server, and the last inspection may predate it. So do not report a
			// completed restart, and report a server that is down as busy.
			r.Restarted = false
			if !r.Stopped && (r.Server == cluster.ServerStopped || r.Server == cluster.ServerMissing) {
				r.Server = cluster.ServerBusy
			}
		}
	}
	before := l.a.local.Swap(r)
	if changesDecision(&before.Local, &r.Local) {
		l.a.deps.Nudge()
	}
}

// upstreamStable reports whether the standby still has the replication settings that the last inspection saw,
// and no running step will change them. Otherwise the agent must not report the standby as detached. It could
// receive WAL beyond its reported end, which a failover relies on to choose the new primary (S5).
func (l *loop) upstreamStable() bool {
	if l.task == nil {
		return l.fresh
	}
	return l.task.step.Action.KeepsUpstream()
}

// changesDecision reports whether the difference between two reports could change a decision of the leader.
func changesDecision(before, after *cluster.Local) bool {
	x, y := *before, *after
	for _, l := range []*cluster.Local{&x, &y} {
		l.Age, l.Progress, l.Detail, l.Streamed, l.Replayed, l.WAL, l.Promotion = 0, 0, "", 0, 0, nil, cluster.Promoted{}
		if l.Operation == 0 && (l.Server == cluster.ServerPrimary || l.Server == cluster.ServerStandby) {
			// Ignore the WAL position of a running server outside a failover or switchover, because it
			// advances constantly.
			l.End = 0
		}
	}
	return !reflect.DeepEqual(x, y)
}
