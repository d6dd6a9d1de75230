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

// tick is how often the leader looks while something may wait for a time to pass.
const tick = 100 * time.Millisecond

// askTimeout bounds one round of probes by all members.
const askTimeout = 5 * time.Second

// Watchdog is the replicated state, and what the leader knows of the members.
type Watchdog interface {
	State() *cluster.State
	Changed() <-chan struct{} // closed at the next change
	Propose(context.Context, cluster.Command) (cluster.State, error)

	// Leading reports whether this member leads, and since when.
	Leading() (term uint64, since time.Time, ok bool)
	LeaderChanged() <-chan struct{}
	// Reports are those of this leadership, by member, this one's included.
	Reports() map[string]cluster.Reported
	ReportsChanged() <-chan struct{}
	Voters() []string
	// BarrierPassed reports whether nobody can use the old primary of o any more (S2), or
	// how long to wait at most.
	BarrierPassed(o *cluster.Operation) (done bool, wait time.Duration)
	// ProbeAll has every member look at a backend now; it returns when they have reported.
	ProbeAll(ctx context.Context, backend string)
	// ProbeLogin has one member log in to a backend.
	ProbeLogin(ctx context.Context, member, backend string)
}

// Settings is what the Reconciler takes from other sections of the configuration.
type Settings struct {
	Self              string         // name of this member
	Backends          []cluster.Spec // of the file
	Config            string         // Report.Config of it
	Retries           int            // health.retries
	Interval, Timeout time.Duration  // health.interval, health.timeout
	Drain             time.Duration  // hold.drain
	Lease             time.Duration  // watchdog.lease
}

// startupGrace is for how long after the start it is not logged that there is no
// primary.
const startupGrace = 2 * time.Second

// Reconciler proposes what Decide wants, while this member leads.
type Reconciler struct {
	active   atomic.Pointer[activeConfig]
	watchdog Watchdog
	log      *slog.Logger
	metrics  *metrics
	began    time.Time      // when Run did
	last     *cluster.State // that known was learnt from
	known    Known
	logins   map[string]loginTurn // by backend
	waiting  logthrottle.Throttle
	refused  logthrottle.Throttle

	asks sync.WaitGroup
	mu   struct {
		sync.Mutex
		asking map[string]bool // backends that are being asked for
	}
}

// activeConfig is the configuration in force. It is immutable.
type activeConfig struct {
	cfg      Config
	settings Settings
}

// Configure puts another configuration in force, from the next look on.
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
	r.mu.asking = make(map[string]bool)
	r.Configure(cfg, settings)
	return r, nil
}

// Run reconciles until ctx ends.
func (r *Reconciler) Run(ctx context.Context) error {
	r.began = time.Now()
	defer r.asks.Wait()
	t := time.NewTimer(0)
	defer t.Stop()
	for {
		// Taken before the look, so that what changes during it is looked at too.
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

// learn notes when this member learnt of what the State says now.
func (r *Reconciler) learn() {
	if now := r.watchdog.State(); now != r.last {
		r.known, r.last = r.known.Learn(r.last, now, time.Now()), now
		r.metrics.observe(now)
	}
}

// reconcile looks once and proposes what follows. It returns after what time to look
// again when nothing seems to have changed.
func (r *Reconciler) reconcile(ctx context.Context, since time.Time) time.Duration {
	in := r.input(since)
	d := Decide(in)
	r.known = r.known.Decided(d, in.Now)
	switch {
	case in.Now.Sub(r.began) < startupGrace:
		// Not all backends have been probed: nothing to complain about yet.
	case d.Waiting == "":
		r.waiting.Reset()
	default:
		if n := r.waiting.Count(d.Waiting); n > 0 {
			r.log.Warn("waiting", "why", d.Waiting, "times", n)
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
			return tick // decided on what is no longer so
		}
		if err != nil {
			if n := r.refused.Count(err.Error()); n > 0 {
				r.log.Error("propose command", "command", c.String(), "err", err, "times", n)
			}
			return tick
		}
		r.log.Log(ctx, level(c), fmt.Sprintf("cluster: %s", c), "epoch", after.Epoch)
		r.metrics.count(before, c)
	}
	return in.recheckAfter(d)
}

// recheckAfter returns for how long d stands if nothing changes. Where all is well, only a member
// that falls silent makes a difference.
func (in *Input) recheckAfter(d Decision) time.Duration {
	if len(d.Commands) > 0 || len(d.Probe) > 0 || d.Waiting != "" || in.State.Operation != nil || in.State.Outage != nil || len(d.Stalled) > 0 {
		return tick
	}
	for _, r := range in.Reports {
		if r.Outcome.Failing() != nil || len(r.Unreached) > 0 {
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
	if !until.After(in.Now) { // what follows from that waits for times, too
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
		Backends: settings.Backends, Config: settings.Config, Rule: cfg.Rule(),
		Mode: cfg.Mode, Retries: settings.Retries, Interval: settings.Interval, Timeout: settings.Timeout, Lease: settings.Lease,
		StartWait: cfg.StartWait, RestartWait: cfg.RestartWait, PromoteWait: cfg.PromoteWait,
		StopWait: cfg.StopWait, DiskWait: cfg.DiskWait, HungAfter: cfg.HungAfter, Drain: settings.Drain,
	}
	if o := in.State.Operation; o.BarrierBegun() {
		in.BarrierPassed, _ = r.watchdog.BarrierPassed(o)
	}
	return in
}

// requestLogins has members log in to the backends whose turn it is.
func (r *Reconciler) requestLogins(ctx context.Context, in *Input) {
	for i := range in.State.Backends {
		b := &in.State.Backends[i]
		turn, due := r.logins[b.Name].next(in, b)
		if !due {
			continue
		}
		r.logins[b.Name] = turn
		r.asks.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, askTimeout)
			defer cancel()
			r.watchdog.ProbeLogin(ctx, turn.member, b.Name)
		})
	}
}

// probeAll has all members look at a backend, once at a time.
func (r *Reconciler) probeAll(ctx context.Context, backend string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.asking[backend] {
		return
	}
	r.mu.asking[backend] = true
	r.asks.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, askTimeout)
		defer cancel()
		r.watchdog.ProbeAll(ctx, backend)
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.mu.asking, backend)
	})
}

// level returns how loud a change is.
func level(c cluster.Command) slog.Level {
	switch c.Kind {
	case cluster.KindClearPrimary, cluster.KindMarkRebuild, cluster.KindBegin, cluster.KindAbandon, cluster.KindEnd,
		cluster.KindRecoverFailed:
		return slog.LevelWarn
	case cluster.KindSetStatus:
		if c.Status != cluster.StatusUp {
			return slog.LevelWarn
		}
	case cluster.KindTrouble:
		if !c.Off && c.Reason != "" {
			return slog.LevelWarn
		}
	case cluster.KindUnknown, cluster.KindConfigure, cluster.KindSetRole, cluster.KindAdoptPrimary,
		cluster.KindDetach, cluster.KindAttach, cluster.KindAdvance, cluster.KindHold, cluster.KindSync,
		cluster.KindRecover, cluster.KindRecovered, cluster.KindSetFailover, cluster.KindFormat, cluster.KindPause, cluster.KindLoss, cluster.KindFault,
		cluster.KindSessionsEnded, cluster.KindInForce, cluster.KindDisk, cluster.KindRenameStandbys:
	case cluster.KindOutage:
		if !c.Off {
			return slog.LevelError
		}
	case cluster.KindAcceptLoss, cluster.KindImpostor:
		return slog.LevelWarn
	case cluster.KindGuarantee:
		if c.Chosen != nil && len(c.Chosen.Names) == 0 {
			return slog.LevelWarn
		}
	}
	return slog.LevelInfo
}
