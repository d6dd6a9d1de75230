package agent

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// loop is what Run owns. Only its goroutine touches it.
type loop struct {
	a    *Agent
	view View

	last          inspection
	fresh         bool // last was begun after the last step ended
	inspecting    bool
	queuedWaiters []chan struct{} // wait for an inspection that begins later
	activeWaiters []chan struct{} // wait for the inspection under way
	// answered wait until what was seen is reported.
	readyWaiters []chan struct{}

	task               *task
	lastAction         Action    // of the task, or of the last one until the server has been looked at again
	taskEndedAt        time.Time // of the last task
	mayHaveStopped     bool      // a step may have stopped the server since it was last seen running
	dataDirMissingAt   time.Time // when there was no data directory, and no step has made one since; zero: there was
	binaryStamp        string    // stands for the server's program when it was last seen running
	noReceiverSince    time.Time // since when the standby has been without a walreceiver
	walRemovedOn       string    // purpose: the primary and timeline that no longer have the log
	restoreDisabledFor uint64    // the switchover for which the standby has been told to do without its archive
	crashedAt          time.Time // when the server last crashed
	housekeepingAt     time.Time
	housekeepingRuns   bool
	housekeepingErr    string

	inspections      chan inspection
	taskDone         chan error
	housekeepingDone chan housekeepingResult
}

type housekeepingResult struct {
	began        time.Time
	notStreaming time.Time // View.NotStreamingSince then
	walRemoved   bool
	primary      string
	err          error
}

func newLoop(a *Agent) *loop {
	now := time.Now()
	return &loop{
		a: a,
		view: View{
			Backend: a.deps.Backend, Tried: make(map[Action]Attempt), Stopped: a.files.stopCause(), QuorumUntil: now,
			Managed: a.deps.Managed,
		},
		inspections: make(chan inspection), taskDone: make(chan error), housekeepingDone: make(chan housekeepingResult),
	}
}

// run inspects, reports and steps on a tick and whenever something has changed.
func (l *loop) run(ctx context.Context) error {
	childCtx, cancel := context.WithCancel(ctx)
	defer l.drain()
	defer cancel()
	tick := time.NewTimer(0)
	defer tick.Stop()
	for {
		changed := l.a.deps.Changed() // taken before State is read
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
		case done := <-l.a.inspectRequests:
			l.queuedWaiters = append(l.queuedWaiters, done)
			l.startInspection(childCtx)
		}
	}
}

// drain awaits the goroutines of the loop. An inspection ends by its own timeout.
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

// untilNext returns when the loop has to inspect the server, or to try something again, by itself.
func (l *loop) untilNext() time.Duration {
	wait := l.interval() - time.Since(l.last.ended)
	switch {
	case l.inspecting:
		wait = time.Hour // its end wakes the loop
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

// interval is how often the server is looked at.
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

// startInspection begins an inspection unless one is under way.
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
	if s.began.Before(l.taskEndedAt) { // from before the last step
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
		// A running server's timeline never goes back.
		if l.last.Timeline > s.Timeline {
			s.Timeline, s.History = l.last.Timeline, l.last.History
		}
	}
	l.trackChanges(s)
	l.last, l.fresh = s, true
	l.view.Server, l.view.Files = s.Server, s.files
}

// unseen reports whether a look could not tell whether the server runs, or how it has ended.
func (s *inspection) inconclusive() bool {
	notLooked := s.postmaster == cluster.PostmasterUnknown && (s.State == cluster.ServerUnknown || s.State == cluster.ServerHung)
	return notLooked || s.controlUnreadable()
}

// ending reports that the processes that a look has found are on their way out: they are no sign that the server runs again. A
// logger outlives its postmaster.
func (s *inspection) shuttingDown() bool { return s.Stopping || s.postmaster == cluster.PostmasterGone }

// trackChanges derives what only successive inspections tell: since when the server is
// down or does not stream.
func (l *loop) trackChanges(s inspection) {
	v := &l.view
	switch {
	case s.State == cluster.ServerMissing && l.task == nil:
		l.dataDirMissingAt = s.began
	case s.State != cluster.ServerStopped:
		l.dataDirMissingAt = time.Time{}
	case !l.dataDirMissingAt.IsZero() && s.dataDirCreated.After(l.dataDirMissingAt) && l.task == nil && !s.files.Left: // else its disk was not mounted
		l.setStopped(StoppedFilled)
	}
	if s.inconclusive() {
		return
	}
	if !s.Stopping {
		v.StoppingSince = time.Time{}
	} else if v.StoppingSince.IsZero() {
		v.StoppingSince = s.began
	}
	switch s.State {
	case cluster.ServerPrimary, cluster.ServerStandby, cluster.ServerStarting, cluster.ServerHung, cluster.ServerUnknown:
		// One that was ending when the agent began may have been told so by the agent before it.
		if v.DownSince = (time.Time{}); !s.shuttingDown() || v.Stopped != StoppedBeforeAgent {
			l.setStopped(StoppedUnknown)
		}
		l.binaryStamp, v.CrashedAgain = s.binaryStamp, false
		if l.task == nil && !s.shuttingDown() { // else a step may have told it to
			l.mayHaveStopped = false
		}
	case cluster.ServerStopped, cluster.ServerMissing, cluster.ServerBusy:
		v.Updated = l.binaryStamp != "" && s.binaryStamp != l.binaryStamp && !packageManagerRunning()
		if v.DownSince.IsZero() {
			v.DownSince = s.began
			switch {
			case v.Stopped == StoppedBeforeAgent || l.mayHaveStopped || l.task != nil || s.State != cluster.ServerStopped:
			case s.Clean:
				l.setStopped(StoppedByOperator)
			default:
				v.CrashedAgain, l.crashedAt = s.began.Sub(l.crashedAt) < cluster.CrashWindow, s.began
			}
		}
	}
	switch {
	case s.State != cluster.ServerStandby || s.Streaming:
		v.NotStreamingSince = time.Time{}
	case v.NotStreamingSince.IsZero() || s.End != l.last.End: // from an archive it gets on, too
		v.NotStreamingSince = s.began
	}
}

// setStopped notes why the server does not run, also for the next agent of this boot.
func (l *loop) setStopped(cause StopCause) {
	if l.view.Stopped == cause {
		return
	}
	l.view.Stopped = cause
	l.a.stopCause.Store(uint32(cause))
	l.a.background.Go(l.a.saveStopCause) // its disk may hang
}

// takeState takes over the cluster's state and forgets what an earlier one had made so.
func (l *loop) applyState(now *cluster.State) {
	v := &l.view
	was := v.State
	v.State = now
	if was == nil || was == now {
		return
	}
	isDetached := func(s *cluster.State) bool {
		b := s.Backend(v.Backend)
		return b != nil && b.Status == cluster.StatusDetached
	}
	if isDetached(was) && !isDetached(now) && v.Stopped == StoppedByOperator {
		l.setStopped(StoppedUnknown) // attached: it is ours again
	}
	if primaryOf(was) != primaryOf(now) {
		v.NotStreamingSince = time.Time{} // it could not, or from another server
	}
}

// advance looks at all there is and begins the next step.
func (l *loop) advance(ctx context.Context) {
	v := &l.view
	v.setNow(time.Now(), inspectInterval+3*l.a.cfg.Timeout) // an inspection takes two timeouts at most
	l.applyState(l.a.deps.State())
	bounds := l.a.deps.Bounds()
	v.FenceAfter, v.StartWait, v.RestartWait = bounds.FenceAfter, bounds.StartWait, bounds.RestartWait
	v.PrimaryOf = l.a.savedLayout.Load().PrimaryOf
	if l.a.deps.Disk != nil {
		v.Disk = DiskView{Shared: true, Usable: l.a.deps.Disk()}
	}
	if until := l.a.deps.QuorumUntil(); until.After(v.QuorumUntil) {
		v.QuorumUntil = until
	}
	v.Server.LogGone = l.walRemovedOn != "" && l.walRemovedOn == primaryOf(v.State)
	l.report()
	for _, done := range l.readyWaiters {
		close(done)
	}
	l.readyWaiters = nil
	if l.last.ended.IsZero() || l.last.filesErr != nil {
		return
	}
	if o := v.State.Operation; o != nil && o.Kind == cluster.Switchover && o.ID != l.restoreDisabledFor && l.last.connected && l.last.Restores {
		l.restoreDisabledFor = o.ID
		l.a.background.Go(func() { l.a.disableRestoreForSwitchover(ctx) })
	}
	s := Next(*v)
	if l.task != nil {
		if l.task.step.Action == ActionRebuild { // for hours, and the old server's slots keep log on the disk that it needs
			l.maybeStartHousekeeping(ctx)
		}
		l.preempt(s)
		return
	}
	if !l.fresh {
		return
	}
	l.maybeStartHousekeeping(ctx)
	if s.Action != ActionNone {
		l.beginTask(ctx, s)
	}
}

// primaryOf names the primary and its timeline.
func primaryOf(s *cluster.State) string {
	return Step{Source: s.Primary, Operation: uint64(s.Timeline)}.String()
}

// preempt gives up a step that can wait, or has lost its purpose, for one that
// cannot wait.
func (l *loop) preempt(s Step) {
	switch l.task.step.Action {
	case ActionRebuild, ActionRewind, ActionStartStandby, ActionRestartStandby, ActionFollow, ActionDetach, ActionCheckpoint, ActionCleanUp:
	case ActionStopClean:
		if s.Action == ActionRestartPrimary { // the leader waits no longer for it
			l.task.cancel()
		}
		return
	case ActionNone, ActionStartPrimary, ActionRestartPrimary, ActionStopHard, ActionKill, ActionEndSenders, ActionPromote, ActionFence:
		return // short, or not to be left half done
	}
	switch s.Action {
	case ActionKill, ActionPromote, ActionStopClean, ActionStopHard, ActionDetach:
		if s.Action != l.task.step.Action {
			l.task.cancel()
		}
	case ActionNone, ActionStartPrimary, ActionStartStandby, ActionRestartPrimary, ActionRestartStandby, ActionEndSenders, ActionCheckpoint, ActionFollow,
		ActionRewind, ActionRebuild, ActionFence, ActionCleanUp:
	}
}

func (l *loop) beginTask(ctx context.Context, s Step) {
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

// taskEnded notes how a step ended.
func (l *loop) taskEnded(err error) {
	s := l.task.step
	cancelled := l.task.ctx.Err() != nil
	l.task.cancel()
	l.task = nil
	if _, ok := errors.AsType[*unconfirmedError](err); ok && !confirmsAfterStop(s.Action) {
		// Nothing was done: what was seen, and is being seen, is still so. (A server that
		// hangs takes longer to look at than the leader to be asked again.)
		l.fresh = true
		l.a.metrics.count(s.Action, err)
		l.recordFailure(s, err)
		return
	}
	l.taskEndedAt, l.fresh, l.dataDirMissingAt = time.Now(), false, time.Time{}
	if mayStopServer(s.Action) {
		l.mayHaveStopped = true
	}
	l.noReceiverSince, l.housekeepingAt, l.walRemovedOn = time.Time{}, time.Time{}, ""
	l.view.NotStreamingSince = time.Time{} // it may follow another server now
	if s.Action == ActionDetach && err == nil {
		l.noReceiverSince = l.taskEndedAt // it has seen the walreceiver gone
	}
	l.a.metrics.count(s.Action, err)
	if err == nil {
		delete(l.view.Tried, s.Action)
		if s.Action == ActionCheckpoint {
			l.view.Tried[s.Action] = Attempt{For: s.For, Final: true} // it leaves no other trace
		}
		return
	}
	if cancelled {
		return
	}
	l.recordFailure(s, err)
}

// failed notes a failed attempt and when there may be another.
func (l *loop) recordFailure(s Step, err error) {
	t := l.view.Tried[s.Action]
	if t.For != s.For {
		t = Attempt{For: s.For}
	}
	previousErr := t.Err
	t.Err = err.Error()
	wait := leaseLength / 4
	if _, ok := errors.AsType[*unconfirmedError](err); !ok { // else nothing was tried
		t.Count++
		wait = min(time.Second<<min(t.Count-1, 6), time.Minute)
	}
	if _, ok := errors.AsType[*diskSpaceError](err); ok && s.Action == ActionRewind {
		wait = min(wait, diskSpaceRetryInterval)
	}
	_, t.Final = errors.AsType[*finalError](err)
	t.Again = time.Now().Add(wait)
	l.view.Tried[s.Action] = t
	if previousErr != t.Err {
		l.a.log.Warn(s.Action.String()+" has failed", "err", err, "final", t.Final, "times", t.Count)
	}
}

// confirmedAgain reports whether a step asks the leader once more when it may have stopped the server.
func confirmsAfterStop(a Action) bool {
	return a == ActionRestartPrimary || a == ActionRewind || a == ActionRebuild
}

// stops reports whether a step may leave the server stopped, or restarted.
func mayStopServer(a Action) bool {
	switch a {
	case ActionStartPrimary, ActionStartStandby, ActionRestartPrimary, ActionRestartStandby, ActionStopClean, ActionStopHard, ActionKill,
		ActionRewind, ActionRebuild, ActionFence:
		return true
	case ActionNone, ActionEndSenders, ActionCheckpoint, ActionDetach, ActionPromote, ActionFollow, ActionCleanUp:
	}
	return false
}

// maybeUpkeep begins an upkeep when it is time for one.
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
	// Since then a step may have copied the server, or it has got the log from an archive.
	if u.walRemoved && u.began.After(l.taskEndedAt) && u.notStreaming.Equal(l.view.NotStreamingSince) {
		l.walRemovedOn = u.primary
	}
	text := ""
	if u.err != nil {
		text = u.err.Error()
	}
	if text != "" && text != l.housekeepingErr {
		l.a.log.Warn("keep up slots and configuration", "err", u.err)
	}
	l.housekeepingErr = text
}

// report publishes what the leader is told, and tells that there is news.
func (l *loop) report() {
	r := &localReport{Local: Report(l.view), at: l.last.ended}
	if r.at.IsZero() {
		r.at = time.Now()
	}
	r.Postmaster = l.last.postmaster
	if r.Trouble == "" {
		r.Trouble = l.last.errorText(r.Recovery != 0 && !r.Rebuilt)
	}
	if !l.upstreamStable() {
		r.Detached = false
	}
	if l.task != nil {
		r.progress = &l.task.progress
	}
	if l.task != nil || !l.fresh && l.lastAction != ActionNone {
		r.Task, r.Trouble = l.lastAction.String(), ""
		if mayStopServer(l.lastAction) {
			r.Restarted = false // what was seen may be from before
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

// upstreamStable reports whether what was seen of the standby's source is still so: since then no
// step has given it another, nor is one about to. (Its log would grow beyond the End
// that is reported, S5.)
func (l *loop) upstreamStable() bool {
	if l.task == nil {
		return l.fresh
	}
	switch l.task.step.Action {
	case ActionRebuild, ActionDetach, ActionCheckpoint, ActionCleanUp:
		return true
	case ActionNone, ActionStartPrimary, ActionStartStandby, ActionRestartPrimary, ActionRestartStandby, ActionStopClean, ActionStopHard, ActionKill,
		ActionEndSenders, ActionPromote, ActionFollow, ActionRewind, ActionFence:
	}
	return false
}

// changesDecision reports whether the leader could decide differently after the change.
func changesDecision(before, after *cluster.Local) bool {
	x, y := *before, *after
	for _, l := range []*cluster.Local{&x, &y} {
		l.Age, l.Progress, l.Detail, l.Streamed = 0, 0, "", 0
		if l.Operation == 0 && (l.Server == cluster.ServerPrimary || l.Server == cluster.ServerStandby) {
			l.End = 0 // grows all the time
		}
	}
	return !reflect.DeepEqual(x, y)
}
