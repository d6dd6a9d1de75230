package health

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

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/notify"
)

// Target is a backend to watch.
type Target struct {
	Name, Address string
}

// ConnConfig returns how the role of the probes connects to a backend: address,
// user, password, database and TLS. It is called for each connection, so that a
// changed password counts from the next login on, by several goroutines at once. Its
// DialFunc opens a connection to the server on which nothing has been said.
type ConnConfig func(backend string) (*pgconn.Config, error)

// PrimaryFunc returns the backend that the cluster calls its primary and its
// timeline; "" and the last timeline when there is none. It must not block.
type PrimaryFunc func() (backend string, timeline uint32)

// Monitor watches all backends.
type Monitor struct {
	cfg     atomic.Pointer[Config]
	probers atomic.Pointer[map[string]*prober] // of the backends that are watched, which nobody may write to
	conn    ConnConfig
	primary PrimaryFunc
	cluster Cluster // nil unless SetCluster was called
	sampler *Sampler
	metrics *metrics
	log     *slog.Logger
	begin   time.Time // of clockRange

	observations atomic.Pointer[map[string]cluster.Observation]

	mu struct {
		sync.Mutex
		lastProbes []lastProbe    // in the order of the configuration
		index      map[string]int // of a backend in lastProbes
		ref        primaryReference
		wal        primaryWAL
	}
	changed  notify.Notifier // when observations are
	replaced notify.Notifier // when probers are
}

// New returns a Monitor of these backends, whose metrics are in reg.
func New(cfg Config, backends []Target, conn ConnConfig, primary PrimaryFunc, log *slog.Logger, reg prometheus.Registerer) (*Monitor, error) {
	metrics, err := newMetrics(reg)
	if err != nil {
		return nil, err
	}
	m := &Monitor{conn: conn, primary: primary, metrics: metrics, log: log, begin: time.Now()}
	m.observations.Store(&map[string]cluster.Observation{})
	m.probers.Store(&map[string]*prober{})
	m.sampler = newSampler(cfg.Timeout, nil, conn, primary, m.RequestProbe)
	if err := m.Configure(cfg, backends); err != nil {
		return nil, err
	}
	return m, nil
}

// SetCluster lets the Monitor measure the lag of standbys while its own probes of the primary fail. Without it the Monitor
// assumes that such a primary writes nothing. It must be called before Run.
func (m *Monitor) SetCluster(c Cluster) { m.cluster = c }

// Configure has other backends watched, or the same in another way. What is known of a
// backend that stays at its address is kept. It is called by one goroutine at a time.
func (m *Monitor) Configure(cfg Config, backends []Target) error {
	old, next := *m.probers.Load(), make(map[string]*prober, len(backends))
	for _, t := range backends {
		if next[t.Name] != nil {
			return fmt.Errorf("configure health: two backends %q", t.Name)
		}
		p := old[t.Name]
		if p == nil || p.target != t {
			p = newProber(t, &m.cfg, m.conn, m.log, m.post)
		}
		next[t.Name] = p
	}
	m.cfg.Store(&cfg)
	m.mu.Lock()
	probes, index := make([]lastProbe, len(backends)), make(map[string]int, len(backends))
	for i, t := range backends {
		probes[i].obs = cluster.Observation{Backend: t.Name, Address: t.Address}
		if before, ok := m.mu.index[t.Name]; ok && next[t.Name] == old[t.Name] {
			probes[i] = m.mu.lastProbes[before]
		}
		index[t.Name] = i
	}
	m.mu.lastProbes, m.mu.index = probes, index
	now := derive(probes, m.mu.ref, &m.mu.wal)
	for name := range *m.observations.Swap(&now) {
		if _, still := now[name]; !still {
			m.metrics.forget(name)
		}
	}
	m.probers.Store(&next)
	m.mu.Unlock()
	m.changed.Notify()
	m.replaced.Notify()
	m.sampler.configure(cfg.Timeout, backends)
	for name, p := range next {
		if p == old[name] {
			p.nextResult(true) // the password may be another one
			p.request()        // and the interval
		}
	}
	return nil
}

// Run probes and samples until ctx ends.
func (m *Monitor) Run(ctx context.Context) error {
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() { m.sampler.run(ctx) })
	runEach(ctx, (*prober).run, &m.replaced, func() []*prober { return slices.Collect(maps.Values(*m.probers.Load())) })
	return nil
}

// runEach runs all that wanted returns until ctx ends. When that was replaced it asks anew, stops what is not
// wanted any more and begins what was not before.
func runEach[T comparable](ctx context.Context, run func(T, context.Context), replaced *notify.Notifier, wanted func() []T) {
	var all sync.WaitGroup
	defer all.Wait()
	running := make(map[T]context.CancelFunc)
	for {
		next, now := replaced.Next(), wanted()
		for one, stop := range running {
			if !slices.Contains(now, one) {
				stop()
				delete(running, one)
			}
		}
		for _, one := range now {
			if running[one] == nil {
				ctx, stop := context.WithCancel(ctx)
				running[one] = stop
				all.Go(func() { run(one, ctx) })
			}
		}
		select {
		case <-ctx.Done():
			for _, stop := range running {
				stop()
			}
			return
		case <-next:
		}
	}
}

// Observations returns what was last seen of each backend that was probed. The
// map is shared: nobody may write to it.
func (m *Monitor) Observations() map[string]cluster.Observation { return *m.observations.Load() }

// Changed returns a channel that is closed when newer Observations are there.
// Who takes the channel first and the Observations afterwards misses none.
func (m *Monitor) Changed() <-chan struct{} { return m.changed.Next() }

// RequestProbe has a backend probed at once, because a connection to it broke. It never
// blocks. If a probe is under way another one is sent, since the first may have been sent
// before that.
func (m *Monitor) RequestProbe(backend string) {
	if p := (*m.probers.Load())[backend]; p != nil {
		p.request()
	}
}

// Probe looks at a backend afresh: it returns what was seen by a probe that was
// sent after the call, or a later one. Calls made at the same time share it. The
// error is ctx's, or says that there is no such backend or that the Monitor has
// stopped.
func (m *Monitor) Probe(ctx context.Context, backend string) (cluster.Observation, error) {
	return m.probe(ctx, backend, false)
}

// ProbeLogin is Probe that has a new server process answer: clients can log in.
func (m *Monitor) ProbeLogin(ctx context.Context, backend string) (cluster.Observation, error) {
	return m.probe(ctx, backend, true)
}

func (m *Monitor) probe(ctx context.Context, backend string, forceLogin bool) (cluster.Observation, error) {
	p := (*m.probers.Load())[backend]
	if p == nil {
		return cluster.Observation{}, fmt.Errorf("probe backend %q: no such backend", backend)
	}
	posted := p.nextResult(forceLogin)
	p.request()
	select {
	case <-posted:
		return m.Observations()[backend], nil
	case <-p.ended:
		return cluster.Observation{}, fmt.Errorf("probe backend %q: stopped", backend)
	case <-ctx.Done():
		return cluster.Observation{}, fmt.Errorf("probe backend %q: %w", backend, ctx.Err())
	}
}

// ProbeResults returns the Observations as this member reports them to the leader, in
// the order of the configuration: without those that could not be made for a
// reason of our own.
func (m *Monitor) ProbeResults() []cluster.ProbeResult {
	now := time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	observations, probers := m.Observations(), *m.probers.Load()
	var probes []cluster.ProbeResult
	for _, s := range m.mu.lastProbes {
		o, ok := observations[s.obs.Backend]
		if !ok || errors.Is(o.Err, errSkipped) {
			continue
		}
		r := cluster.ProbeResult{
			Backend: o.Backend, Address: o.Address, Age: now.Sub(o.At), Took: o.ProbeDuration,
			Seen: s.seen, Alive: o.Alive, Ready: o.Ready, Refused: o.Refused, Failures: o.Failures,
			Role: o.Role, SystemID: o.SystemID, Timeline: o.Timeline, LSN: o.LSN, LagBytes: o.LagBytes,
			PostmasterAt: o.PostmasterAt, Streaming: o.Streaming || o.ReplicaState == "streaming",
			SyncState: o.SyncState, SyncNames: o.SyncNames, CommitWaits: o.CommitWaits, LoginRefused: o.LoginRefused, Evidence: probers[o.Backend].evidence(now, s.info),
		}
		if o.Err != nil {
			r.Error = o.Err.Error()
		}
		if o.Ready && o.Role == cluster.RolePrimary {
			r.Sync = &o.Sync
		} else if ref := m.mu.ref; !o.Ready && o.Backend == ref.name {
			r.Timeline, r.LSN = ref.info.timeline, ref.streamedLSN() // a new leader has nobody else to tell it
		}
		probes = append(probes, r)
	}
	return probes
}

// Stats returns the counts of a backend's health checks.
func (m *Monitor) Stats(backend string) Stats {
	if p := (*m.probers.Load())[backend]; p != nil {
		return *p.stats.Load()
	}
	return Stats{}
}

// Sampler returns the sampler of log positions, which lives as long as Run.
func (m *Monitor) Sampler() *Sampler { return m.sampler }

// post takes what a prober saw and publishes what all of them say together.
func (m *Monitor) post(p *prober, s lastProbe) {
	primary, _ := m.primary()
	m.mu.Lock()
	if (*m.probers.Load())[s.obs.Backend] != p {
		m.mu.Unlock()
		return // it is not watched any more
	}
	i := m.mu.index[s.obs.Backend]
	before := m.mu.lastProbes[i]
	s.clock, s.caughtUp = before.clock, before.caughtUp
	if f := s.info; f != nil && f != before.info && f.clock != 0 {
		s.clock = s.clock.withSample(time.Duration(f.clock)*time.Microsecond, f.queriedAt.Sub(m.begin), f.respondedAt.Sub(m.begin))
	}
	m.mu.lastProbes[i] = s
	if s.obs.Backend == primary && s.obs.Ready && s.obs.Role == cluster.RolePrimary {
		m.mu.ref = m.mu.ref.observe(s, m.mu.lastProbes)
	}
	var ofPrimary cluster.Observation
	if j, ok := m.mu.index[primary]; ok {
		ofPrimary = m.mu.lastProbes[j].obs
	}
	m.mu.wal.update(ofPrimary, m.cluster, m.cfg.Load().Interval)
	if s.standby() {
		_, m.mu.lastProbes[i].caughtUp = m.mu.wal.lag(s)
	}
	now := derive(m.mu.lastProbes, m.mu.ref, &m.mu.wal)
	old := *m.observations.Swap(&now)
	m.metrics.observe(now)
	m.mu.Unlock()
	m.changed.Notify()

	if !s.obs.Ready || restarted(before.info, s.info) {
		m.sampler.invalidate(s.obs.Backend)
	}
	for name, o := range now {
		if was := old[name].Incompatible; o.Incompatible != was && o.Incompatible != "" {
			m.log.Warn("standby gets no reads: its answers could differ", "backend", name, "why", o.Incompatible)
		} else if o.Incompatible != was && o.Ready {
			m.log.Info("standby may answer reads again", "backend", name)
		}
	}
}

// restarted reports whether a server was started again between two answers.
func restarted(a, b *serverInfo) bool {
	return a != nil && b != nil && !a.startedAt.Equal(b.startedAt)
}
