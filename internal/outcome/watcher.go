package outcome

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
)

const (
	// tick is how often the Watcher checks for signs that writes are failing.
	tick = 250 * time.Millisecond
	// slowStatement is how long a statement must wait or run before it triggers a write probe.
	slowStatement = time.Second
	// probeEvery is the minimum interval after a successful probe. retryEvery is the minimum interval after a
	// failed probe.
	probeEvery = 2 * time.Second
	retryEvery = 500 * time.Millisecond
	// recheckEvery is the interval between probes while a statement that began before the last successful
	// probe is still running.
	recheckEvery = 10 * time.Second
	// loginTimeout is how long a probe's login may take before it counts as failed. Under load the login is
	// by far the slowest step.
	loginTimeout = 5 * time.Second
	// abandonAfter is how long a probe may wait before a new one replaces it.
	abandonAfter = 30 * time.Second
)

// Traffic summarizes the statements of this member's clients. The counters never decrease.
type Traffic struct {
	// Oldest and Newest are the start times of the oldest and the newest slow statement, or zero if there is
	// none. A statement is slow if it has been waiting for the primary, or running on it, for the duration
	// passed to Deps.Traffic.
	Oldest, Newest time.Time
	Errors         uint64 // errors from the primary that may indicate that it cannot write
	Refused        uint64 // statements that were refused because the primary was not available
	Writes         uint64 // INSERT, UPDATE and DELETE statements completed
	OnPrimary      uint64 // statements completed on the primary
	Served         uint64 // logins and statements completed
	Arrivals       uint64 // grows when clients from other hosts connect
}

// Deps holds the dependencies of a Watcher.
type Deps struct {
	State func() *cluster.State
	// Leased reports whether the member has a lease, and whether the lease lets it use the primary.
	Leased  func(primary string) (lease, usable bool)
	Traffic func(slow time.Duration) Traffic
	// Suspect reports whether the health checks, the agent or another member give a reason to probe.
	Suspect func(primary string) bool
	// Responds reports whether the primary responds to this member's health checks.
	Responds func(primary string) bool
	// Probe logs in to the primary, writes and commits. It calls reached at the start of each step.
	Probe func(ctx context.Context, primary cluster.Backend, reached func(cluster.WriteStep, cluster.LSN)) error
	// Changed is called when a failure begins or ends. It must not block.
	Changed func()
	// LastWorked is the last time at which the previous process of this member could have served clients, or
	// zero.
	LastWorked time.Time
	Logger     *slog.Logger
}

// Watcher maintains the Outcome of one member.
type Watcher struct {
	deps Deps

	// Only Run uses these fields.
	traffic          Traffic
	lastTick         time.Time // time of the previous tick
	suspicion        time.Time // last time writes were known to work before the open suspicion; zero if none is open
	probe            *probe    // running probe, or nil
	lastProbeEnded   time.Time // when the last probe ended
	lastStatement    time.Time // when the primary last completed a statement of a client
	lastSuccessBegan time.Time // when the last successful probe began
	starting         bool      // the member has not yet had a primary to use

	mu struct {
		sync.Mutex
		committed, served, wrote, arrived time.Time
		probing                           time.Time // when the running probe began, or zero
		assumed                           bool
		failure                           *failure
		step                              cluster.WriteStep // current step of the running probe
		stepBegan                         time.Time
		lsn                               cluster.LSN
	}
}

// failure is a cluster.Failure with timestamps instead of ages.
type failure struct {
	cluster.Failure
	worked, began, probed, stuck, ended time.Time
}

// probe is a running write probe.
type probe struct {
	backend  string
	timeline uint32
	began    time.Time
	cancel   context.CancelFunc
	done     chan error
}

// New returns a Watcher.
func New(deps Deps) *Watcher {
	w := &Watcher{deps: deps, starting: true, lastTick: time.Now()}
	if !deps.LastWorked.IsZero() {
		// LastWorked is a file time without a monotonic reading. Convert it once, so that later clock changes
		// do not affect it.
		worked := w.lastTick.Add(-max(time.Since(deps.LastWorked), 0))
		w.mu.failure = &failure{Failure: cluster.Failure{Step: cluster.StepNoLease}, worked: worked, began: w.lastTick}
	}
	return w
}

// Outcome returns the current observation.
func (w *Watcher) Outcome() *cluster.Outcome {
	w.mu.Lock()
	defer w.mu.Unlock()
	o := &cluster.Outcome{Committed: age(w.mu.committed), Assumed: w.mu.assumed, Probing: age(w.mu.probing), Served: age(w.mu.served), Wrote: age(w.mu.wrote)}
	o.Arrived = age(w.mu.arrived)
	if f := w.mu.failure; f != nil {
		c := f.Failure
		c.Worked, c.Began, c.Probed, c.Stuck, c.Ended = age(f.worked), age(f.began), age(f.probed), age(f.stuck), age(f.ended)
		o.Failure = &c
	}
	return o
}

// age returns how long ago t was, which is at least a nanosecond. It returns 0 for the zero time.
func age(t time.Time) time.Duration {
	if t.IsZero() {
		return 0
	}
	return max(time.Since(t), 1)
}

// Run observes the member's writes until ctx is done.
func (w *Watcher) Run(ctx context.Context) error {
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	defer w.abandon()
	for {
		var done <-chan error
		if w.probe != nil {
			done = w.probe.done
		}
		select {
		case <-ctx.Done():
			return nil
		case err := <-done:
			w.probeEnded(err)
		case <-ticker.C:
			w.check(ctx)
		}
	}
}

// check runs on every tick. It looks for signs that writes are failing, and then starts a probe or checks the
// running probe for a timeout.
func (w *Watcher) check(ctx context.Context) {
	state, before := w.deps.State(), w.traffic
	w.traffic = w.deps.Traffic(slowStatement)
	defer func() { w.lastTick = time.Now() }()
	w.noteTraffic(before)
	if step := w.blocked(state); step != "" {
		w.abandon()
		if state.LastPrimary() != "" && !w.starting { // a cluster that is being set up has no outage
			w.suspect(w.lastTick)
			w.fail(time.Now(), func(f *failure) { f.block(step) })
		} else if !w.starting && step == cluster.StepNoPrimary { // it has become a standby cluster
			w.suspicion = time.Time{}
			w.endFailure()
		}
		return
	}
	if w.starting {
		w.starting = false
		w.endFailure()
	}
	w.gatherSuspicions(state, before)
	switch {
	case state.Paused != nil: // an operator may be working on the server
		w.abandon()
		w.checkPause(state.Paused, w.traffic.Refused != before.Refused)
	case w.probe != nil:
		w.checkProbeTimeout(state)
	case w.failing() && time.Since(w.lastProbeEnded) >= retryEvery, !w.suspicion.IsZero() && time.Since(w.lastProbeEnded) >= probeEvery:
		w.beginProbe(ctx, state)
	}
}

// noteTraffic records what clients have completed since the previous tick.
func (w *Watcher) noteTraffic(before Traffic) {
	if w.traffic.OnPrimary != before.OnPrimary {
		w.lastStatement = w.lastTick
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.traffic.Writes != before.Writes {
		w.mu.wrote = w.lastTick
	}
	if w.traffic.Served != before.Served {
		w.mu.served = w.lastTick
	}
	if w.traffic.Arrivals != before.Arrivals {
		w.mu.arrived = w.lastTick
	}
}

// checkPause counts a pause as a failure after it has caused the member to refuse a client, unless the
// operator gave a duration for the pause.
func (w *Watcher) checkPause(pause *cluster.Pause, refused bool) {
	if pause.Until.IsZero() && refused {
		// the client has already waited before it was refused
		w.fail(time.Now().Add(-timing.OutageAfter), func(f *failure) { f.block(cluster.StepPaused) })
	} else if f := w.Outcome().Failing(); f != nil && (f.Step != cluster.StepPaused || !pause.Until.IsZero()) {
		w.endFailure()
	}
}

// blocked returns why the member must not use the primary, or "" if it may.
func (w *Watcher) blocked(s *cluster.State) cluster.WriteStep {
	lease, usable := w.deps.Leased(s.Primary)
	b := s.Backend(s.Primary)
	switch {
	case !lease:
		return cluster.StepNoLease
	case s.Paused != nil:
	case b == nil || !usable || b.Status == cluster.StatusDown || s.PrimaryBlock() == cluster.BlockAll:
		return cluster.StepNoPrimary
	}
	return ""
}

// gatherSuspicions opens a suspicion if anything since the previous tick suggests that writes may be failing.
func (w *Watcher) gatherSuspicions(s *cluster.State, before Traffic) {
	t, committed := w.traffic, w.lastSuccessBegan
	switch {
	case t.Oldest.After(committed):
		w.suspect(t.Oldest)
	case t.Newest.After(committed):
		w.suspect(committed)
	case !t.Oldest.IsZero() && time.Since(committed) >= recheckEvery,
		t.Errors != before.Errors, t.Refused != before.Refused, s.Outage != nil, w.deps.Suspect(s.Primary):
		w.suspect(w.lastTick)
	}
}

// suspect opens a suspicion, which triggers a write probe, unless one is already open. worked is the last
// time at which writes were known to work.
func (w *Watcher) suspect(worked time.Time) {
	if w.suspicion.IsZero() {
		w.suspicion = worked
	}
}

func (w *Watcher) beginProbe(ctx context.Context, s *cluster.State) {
	ctx, cancel := context.WithCancel(ctx)
	p := &probe{backend: s.Primary, timeline: s.Timeline, began: time.Now(), cancel: cancel, done: make(chan error, 1)}
	w.setProbe(p)
	w.reached(cluster.StepLogin, 0)
	primary := *s.Backend(s.Primary)
	go func() { p.done <- w.deps.Probe(ctx, primary, w.reached) }()
}

// setProbe records the running probe. p is nil if no probe is running.
func (w *Watcher) setProbe(p *probe) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.probe, w.mu.probing = p, (time.Time{}); p != nil {
		w.mu.probing = p.began
	}
}

// reached records that the running probe has begun a step.
func (w *Watcher) reached(step cluster.WriteStep, lsn cluster.LSN) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.step, w.mu.stepBegan, w.mu.lsn = step, time.Now(), lsn
}

// abandon cancels the running probe, if there is one, and ignores its result.
func (w *Watcher) abandon() {
	if w.probe != nil {
		w.probe.cancel()
		<-w.probe.done
		w.setProbe(nil)
	}
}

// checkProbeTimeout counts the running probe as failed if one of its steps takes too long. The probe normally
// keeps waiting, because a waiting commit cannot be rolled back, and its completion marks the end of the
// failure.
func (w *Watcher) checkProbeTimeout(s *cluster.State) {
	p := w.probe
	if p.backend != s.Primary || p.timeline != s.Timeline {
		w.abandon()
		return
	}
	w.mu.Lock()
	step, waited := w.mu.step, time.Since(w.mu.stepBegan)
	w.mu.Unlock()
	responds := w.deps.Responds(p.backend)
	if waited < timing.OutageAfter || step == cluster.StepLogin && responds && waited < loginTimeout {
		return
	}
	if w.recordResult(p, context.DeadlineExceeded); !responds || waited >= abandonAfter || !w.failing() {
		w.abandon() // TCP would be slow to notice that a cut link is back
		w.lastProbeEnded = time.Now()
	}
}

func (w *Watcher) probeEnded(err error) {
	p := w.probe
	p.cancel()
	w.setProbe(nil)
	w.lastProbeEnded = time.Now()
	// otherwise the member closed the connection itself
	if s := w.deps.State(); err == nil || w.blocked(s) == "" && s.Paused == nil && s.Primary == p.backend {
		w.recordResult(p, err)
	}
}

// recordResult records the success or failure of a probe.
func (w *Watcher) recordResult(p *probe, err error) {
	w.mu.Lock()
	step, stepBegan, lsn := w.mu.step, w.mu.stepBegan, w.mu.lsn
	w.mu.Unlock()
	refusal, refused := errors.AsType[*pgconn.PgError](err)
	hangs := !refused && (errors.Is(err, context.DeadlineExceeded) || pgconn.Timeout(err))
	// A server that is too busy to accept another session has no outage as long as it serves its existing
	// sessions.
	busy := step == cluster.StepLogin && (hangs || refused && refusal.Code == pgerrcode.TooManyConnections)
	if busy && time.Since(w.lastStatement) < timing.OutageAfter || err == nil || errors.Is(err, cluster.ErrNoVerdict) {
		w.suspicion, w.lastSuccessBegan = time.Time{}, p.began
		w.mu.Lock()
		w.mu.committed, w.mu.assumed = time.Now(), err != nil
		w.mu.Unlock()
		w.endFailure()
		return
	}
	w.suspect(p.began)
	first := w.fail(p.began, func(f *failure) {
		if f.Backend != p.backend || f.Timeline != p.timeline {
			f.Failure, f.probed, f.stuck = cluster.Failure{Backend: p.backend, Timeline: p.timeline}, p.began, time.Time{}
		}
		// A server that has crashed because of a disk error only refuses logins afterwards, so a failed login
		// does not clear Storage.
		f.Storage = refused && storageError(refusal) || f.Storage && (step == cluster.StepLogin || !hangs && !refused)
		f.Step, f.Hangs, f.LSN, f.Certificate = step, hangs, lsn, certfile.Rejected(err)
		if !hangs || step == cluster.StepLogin {
			f.stuck = time.Time{}
		} else if f.stuck.IsZero() {
			f.stuck = stepBegan
		}
		if refused {
			f.SQLState = refusal.Code
		}
	})
	if first {
		w.deps.Logger.Warn("the write probe has failed", "backend", p.backend, "step", step, "err", err)
	}
}

// storageError reports whether an error means that the server cannot write its own files. PostgreSQL reports
// a read-only file system as insufficient_privilege, so the source file of the error is used to distinguish
// it from a real permission error.
func storageError(e *pgconn.PgError) bool {
	if e.Code == pgerrcode.InsufficientPrivilege {
		return e.File != "aclchk.c" && e.File != "postinit.c" && e.File != "guc.c"
	}
	return e.Code == pgerrcode.DiskFull || pgerrcode.IsSystemError(e.Code) || pgerrcode.IsInternalError(e.Code)
}

// block records that the member cannot run a probe. The results of earlier probes are kept while the member
// only lacks a lease, so that they survive a change of the leader.
func (f *failure) block(step cluster.WriteStep) {
	if step != cluster.StepNoLease {
		f.Failure, f.probed = cluster.Failure{SQLState: f.SQLState}, time.Time{}
	}
	f.Step, f.stuck = step, time.Time{}
}

// fail starts a failure if none is in progress, and applies update to it. It reports whether the step or the
// SQLSTATE has changed.
func (w *Watcher) fail(began time.Time, update func(*failure)) (changed bool) {
	w.mu.Lock()
	f := w.mu.failure
	if f == nil || !f.ended.IsZero() {
		f = &failure{worked: w.suspicion, began: began}
		w.mu.failure = f
	}
	step, code := f.Step, f.SQLState
	update(f)
	changed = step != f.Step || code != f.SQLState
	w.mu.Unlock()
	if changed {
		w.deps.Changed()
	}
	return changed
}

// endFailure ends the current failure, if there is one.
func (w *Watcher) endFailure() {
	failing := w.failing()
	w.mu.Lock()
	probed := failing && !w.mu.failure.probed.IsZero()
	if failing {
		w.mu.failure.ended = time.Now()
	}
	w.mu.Unlock()
	if probed {
		w.deps.Logger.Info("the write probe succeeds again")
	}
	if failing {
		w.deps.Changed()
	}
}

func (w *Watcher) failing() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.failure != nil && w.mu.failure.ended.IsZero()
}
