package failover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
)

// tick is how often the leader calls Decide while the cluster is not entirely healthy, because a timeout may
// then expire at any moment.
const tick = 100 * time.Millisecond

// probeRequestTimeout limits how long the leader waits for the members to perform a requested probe.
const probeRequestTimeout = 5 * time.Second

// Watchdog provides the replicated cluster state and the leader's knowledge of the members.
type Watchdog interface {
	State() *cluster.State
	Changed() <-chan struct{} // closed at the next change of the State
	Propose(context.Context, cluster.Command) (cluster.State, error)

	// Leading reports whether this member is the leader, and since when.
	Leading() (term uint64, since time.Time, ok bool)
	LeaderChanged() <-chan struct{}
	// Reports returns the latest report of each member, including this one, that was received during the
	// current leadership.
	Reports() map[string]cluster.Reported
	ReportsChanged() <-chan struct{}
	Voters() []string
	// BarrierPassed reports whether no member can use the old primary of o anymore (S2). If a member still
	// can, wait is the maximum remaining time.
	BarrierPassed(o *cluster.Operation) (done bool, wait time.Duration)
	// ProbeAll makes every voter probe a backend immediately. It returns when each request has succeeded or
	// failed.
	ProbeAll(ctx context.Context, backend string)
	// ProbeLogin makes one member test a new login to a backend.
	ProbeLogin(ctx context.Context, member, backend string)
}

// Settings holds the values that the Reconciler needs from other sections of the configuration.
type Settings struct {
	Self     string         // name of this member
	Backends []cluster.Spec // backends in the configuration file, and those that other hosts have published
	// HostsEpoch is the State.HostsEpoch that Backends is based on.
	HostsEpoch uint64
	// Config is the fingerprint of this member's configuration file, as sent in Report.Config.
	Config            string
	Retries           int           // health.retries
	Interval, Timeout time.Duration // health.interval, health.timeout
	Drain             time.Duration // hold.drain
	Lease             time.Duration // watchdog.lease
}

// startupGrace is how long after its start the Reconciler suppresses warnings that there is no primary. The
// backends may not have been probed yet.
const startupGrace = 2 * time.Second

// Reconciler calls Decide and proposes the resulting commands while this member is the leader.
type Reconciler struct {
	active   atomic.Pointer[activeConfig]
	watchdog Watchdog
	log      *slog.Logger
	metrics  *metrics
	began    time.Time // when Run started
	// last is the most recent State that the Reconciler has seen. The field known is up to date with it.
	last    *cluster.State
	known   Known
	logins  map[string]loginTurn // last login test, by backend name
	waiting logthrottle.Throttle
	refused logthrottle.Throttle

	probeRequests sync.WaitGroup
	mu            struct {
		sync.Mutex
		probing map[string]bool // backends for which a ProbeAll call is in progress
	}
}

// activeConfig is the configuration in effect. It is immutable.
type activeConfig struct {
	cfg      Config
	settings Settings
}

// Configure replaces the configuration. The change takes effect with the next decision.
func (r *Reconciler) Configure(cfg Config, settings Settings) {
	r.active.Store(&activeConfig{cfg: cfg, settings: settings})
}

// New returns a Reconciler.
func New(cfg Config, settings Settings, watchdog Watchdog, log *slog.Logger, reg prometheus.Registerer) (*Reconciler, error) {
	m, err := newMetrics(reg)
	if err != nil {
		return nil, err
	}
	r := &Reconciler{watchdog: watchdog, log: log, metrics: m, last: &cluster.State{}, logins: make(map[string]loginTurn)}
	r.mu.probing = make(map[string]bool)
	r.Configure(cfg, settings)
	return r, nil
}

// Run reconciles the cluster state until ctx is done.
func (r *Reconciler) Run(ctx context.Context) error {
	r.began = time.Now()
	defer r.probeRequests.Wait()
	t := time.NewTimer(0)
	defer t.Stop()
	for {
		// Get the channels before reading the state, so that a concurrent change triggers another iteration.
		state, reports, leader := r.watchdog.Changed(), r.watchdog.ReportsChanged(), r.watchdog.LeaderChanged()
		r.learn()
		var ticks <-chan time.Time
		if _, since, ok := r.watchdog.Leading(); ok {
			t.Reset(r.reconcile(ctx, since))
			ticks = t.C
		}
		select {
		case <-ctx.Done():
			return nil
		case <-ticks:
		case <-state:
		case <-reports:
		case <-leader:
		}
	}
}

// learn updates the metrics and the Reconciler's memory of when things changed (r.known), if there is a new
// State.
func (r *Reconciler) learn() {
	if now := r.watchdog.State(); now != r.last {
		r.metrics.countSilences(r.last, now, r.began)
		r.known, r.last = r.known.Learn(r.last, now, time.Now()), now
		r.metrics.observe(now)
	}
}

// reconcile calls Decide once and proposes its commands. It returns how long to wait before the next call if
// nothing changes.
func (r *Reconciler) reconcile(ctx context.Context, since time.Time) time.Duration {
	in := r.input(since)
	d := Decide(in)
	r.known = r.known.Decided(d, in.Now)
	switch {
	case in.Now.Sub(r.began) < startupGrace:
		// Do not warn yet, because not all backends have been probed.
	case d.Waiting == "":
		r.waiting.Reset()
	default:
		if n := r.waiting.Count(d.Waiting); n > 0 {
			r.log.Warn("the leader is waiting before it can act", "why", d.Waiting, "times", n)
		}
	}
	for _, b := range d.Probe {
		r.probeAll(ctx, b)
	}
	r.requestLogins(ctx, &in)
	for _, c := range d.Commands {
		before := r.watchdog.State()
		after, err := r.watchdog.Propose(ctx, c)
		if errors.Is(err, cluster.ErrEpoch) || ctx.Err() != nil {
			return tick // the decision was based on an outdated State, or Run is stopping
		}
		if err != nil {
			if n := r.refused.Count(err.Error()); n > 0 {
				r.log.Error("cannot change the cluster state", "command", c.String(), "err", err, "times", n)
			}
			return tick
		}
		r.log.Log(ctx, logLevel(c), fmt.Sprintf("cluster: %s", c), "epoch", after.Epoch)
		r.metrics.count(before, c)
	}
	return in.recheckAfter(d)
}

// recheckAfter returns how long the decision d stays valid if no report or state changes. In a healthy
// cluster, that is the time until the first member would count as unreachable.
func (in *Input) recheckAfter(d Decision) time.Duration {
	acts := len(d.Commands) > 0 || len(d.Probe) > 0 || in.State.Operation != nil
	degraded := d.Waiting != "" || in.State.Outage != nil || len(d.Stalled) > 0
	if acts || degraded {
		return tick
	}
	for _, r := range in.Reports {
		if r.Outcome.Failing() != nil || len(r.Unreached) > 0 || len(r.Silences) > 0 {
			return tick
		}
	}
	for i := range in.State.Backends {
		if b := &in.State.Backends[i]; b.Status != cluster.StatusUp || in.State.Problem(b.Name) != nil {
			return tick
		}
	}
	until := in.goneAt(in.Self)
	for _, member := range slices.AppendSeq(slices.Clone(in.Voters), maps.Keys(in.Reports)) {
		if at := in.goneAt(member); at.Before(until) {
			until = at
		}
	}
	// A member is already unreachable. What happens next depends on timeouts, so check again soon.
	if !until.After(in.Now) {
		return tick
	}
	return until.Sub(in.Now)
}

func (r *Reconciler) input(since time.Time) Input {
	active, now, reports := r.active.Load(), time.Now(), r.watchdog.Reports()
	cfg, settings := active.cfg, active.settings
	r.known = r.known.Hear(r.last, reports, since, now)
	in := Input{
		Now: now, Since: since, Known: r.known, Self: settings.Self,
		State: r.last, Reports: reports, Voters: r.watchdog.Voters(),
		Backends: settings.Backends, HostsEpoch: settings.HostsEpoch, Config: settings.Config, Rule: cfg.Rule(), LogicalSlots: cfg.LogicalSlots,
		Mode: cfg.Mode, Retries: settings.Retries, Interval: settings.Interval, Timeout: settings.Timeout, Lease: settings.Lease,
		StartWait: cfg.StartWait, RestartWait: cfg.RestartWait, PromoteWait: cfg.PromoteWait,
		StopWait: cfg.StopWait, DiskWait: cfg.DiskWait, HungAfter: cfg.HungAfter, Drain: settings.Drain, Tolerance: cfg.Tolerance,
		MaxLoss: time.Duration(cfg.MaxLoss),
	}
	if o := in.State.Operation; o.BarrierBegun() {
		in.BarrierPassed, _ = r.watchdog.BarrierPassed(o)
	}
	return in
}

// requestLogins asks a member to test a login to each backend for which a login test is due.
func (r *Reconciler) requestLogins(ctx context.Context, in *Input) {
	for i := range in.State.Backends {
		b := &in.State.Backends[i]
		turn, due := r.logins[b.Name].next(in, b)
		if !due {
			continue
		}
		r.logins[b.Name] = turn
		r.probeRequests.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, probeRequestTimeout)
			defer cancel()
			r.watchdog.ProbeLogin(ctx, turn.member, b.Name)
		})
	}
}

// probeAll asks all members to probe a backend, unless such a request is already in progress.
func (r *Reconciler) probeAll(ctx context.Context, backend string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.probing[backend] {
		return
	}
	r.mu.probing[backend] = true
	r.probeRequests.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, probeRequestTimeout)
		defer cancel()
		r.watchdog.ProbeAll(ctx, backend)
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.mu.probing, backend)
	})
}

// logLevel returns the level at which a command is logged.
func logLevel(c cluster.Command) slog.Level {
	switch c.Kind {
	case cluster.KindClearPrimary, cluster.KindMarkRebuild, cluster.KindBegin, cluster.KindAbandon, cluster.KindEnd,
		cluster.KindBeginRestore, cluster.KindDiscardRestore, cluster.KindAcceptRestore, cluster.KindCancelRestore,
		cluster.KindRecoverFailed, cluster.KindUpgraded:
		return slog.LevelWarn
	case cluster.KindSetStatus:
		if c.Status != cluster.StatusUp {
			return slog.LevelWarn
		}
	case cluster.KindTrouble:
		describesProblem := c.Reason != "" || c.Cause != nil
		if !c.Off && describesProblem {
			return slog.LevelWarn
		}
	case cluster.KindUnknown, cluster.KindConfigure, cluster.KindSetRole, cluster.KindAdoptPrimary,
		cluster.KindDetach, cluster.KindAttach, cluster.KindAdvance, cluster.KindHold, cluster.KindSync,
		cluster.KindRecover, cluster.KindRecovered, cluster.KindSetFailover, cluster.KindFormat, cluster.KindPause, cluster.KindLoss, cluster.KindFault,
		cluster.KindSessionsEnded, cluster.KindWALGivenUp, cluster.KindCrashed, cluster.KindInForce, cluster.KindDisk, cluster.KindRenameStandbys, cluster.KindResumeStrict, cluster.KindHost,
		cluster.KindCatchUp, cluster.KindSites, cluster.KindNetworks, cluster.KindOutbox, cluster.KindMarks,
		cluster.KindClaim, cluster.KindShare, cluster.KindReversed, cluster.KindLogical, cluster.KindForgetSlots, cluster.KindTolerance, cluster.KindSilences,
		cluster.KindMaxLoss:
	case cluster.KindRestart, cluster.KindRestartStandby:
		if c.Off && c.Reason != "" {
			return slog.LevelWarn
		}
	case cluster.KindOutage:
		if !c.Off {
			return slog.LevelError
		}
	case cluster.KindAcceptLoss, cluster.KindImpostor, cluster.KindTakeover, cluster.KindRestored, cluster.KindDowngrade, cluster.KindDamaged:
		return slog.LevelWarn
	case cluster.KindGuarantee:
		if c.Chosen != nil && len(c.Chosen.Names) == 0 {
			return slog.LevelWarn
		}
	}
	return slog.LevelInfo
}
