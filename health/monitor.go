package health

import (
	"cmp"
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

// Target is a backend to monitor.
type Target struct {
	Name, Address string
}

// ConnConfig returns the monitor role's connection settings for a backend: address, user, password, database
// and TLS. It is called for each new connection, so a changed password takes effect at the next login. It
// must be safe for concurrent use. The DialFunc in the result must return a connection on which nothing has
// been sent.
type ConnConfig func(backend string) (*pgconn.Config, error)

// PrimaryFunc returns the primary and its timeline according to the cluster state. If there is no primary, it
// returns "" and the last timeline. It must not block.
type PrimaryFunc func() (backend string, timeline uint32)

// Monitor probes all backends and publishes the results.
type Monitor struct {
	cfg     atomic.Pointer[Config]
	probers atomic.Pointer[map[string]*prober] // by backend name; the map is immutable
	conn    ConnConfig
	primary PrimaryFunc
	cluster Cluster    // nil unless SetCluster was called
	members func() int // returns the number of members that probe the backends
	sampler *Sampler
	metrics *metrics
	log     *slog.Logger
	begin   time.Time // reference point for local times when measuring clock offsets

	walOptional func() bool // nil unless AllowMissingPositions was called
	watched     watchedSettings
	// losesPackets is nil unless WatchPackets was called.
	losesPackets func() (backends []string)
	// zonesInterval is 0 unless CompareHosts was called.
	zonesInterval time.Duration
	zoneReadings  ZoneReadings

	observations atomic.Pointer[map[string]cluster.Observation]

	mu struct {
		sync.Mutex
		lastProbes []lastProbe    // in configuration order
		index      map[string]int // backend name -> index in lastProbes
		ref        primaryReference
		wal        primaryWAL
	}
	changed  notify.Notifier // notified when observations is replaced
	replaced notify.Notifier // notified when probers is replaced
}

// New returns a Monitor for the given backends and registers its metrics with reg.
func New(cfg Config, backends []Target, conn ConnConfig, primary PrimaryFunc, log *slog.Logger, reg prometheus.Registerer) (*Monitor, error) {
	metrics, err := newMetrics(reg)
	if err != nil {
		return nil, err
	}
	m := &Monitor{conn: conn, primary: primary, metrics: metrics, log: log, begin: time.Now(), members: func() int { return 1 }}
	m.observations.Store(&map[string]cluster.Observation{})
	m.probers.Store(&map[string]*prober{})
	m.sampler = newSampler(cfg.Timeout, nil, conn, primary, m.RequestProbe)
	m.sampler.connector = connector{purpose: "the WAL position", log: log}
	if err := m.Configure(cfg, backends); err != nil {
		return nil, err
	}
	return m, nil
}

// SetCluster lets the Monitor measure the lag of standbys while its own probes of the primary fail. Without
// it, the Monitor assumes that an unreachable primary writes nothing. It must be called before Run.
func (m *Monitor) SetCluster(c Cluster) { m.cluster = c }

// SetMembers tells the Monitor how many members take turns to test logins, so that it can wait for its turn.
// count must not block. SetMembers must be called before Run. Without it, the Monitor assumes one member.
func (m *Monitor) SetMembers(count func() int) { m.members = count }

// Configure replaces the configuration and the set of monitored backends. A backend whose name and address
// are unchanged keeps its probe results. Configure must not be called concurrently.
func (m *Monitor) Configure(cfg Config, backends []Target) error {
	old, next := *m.probers.Load(), make(map[string]*prober, len(backends))
	for _, t := range backends {
		if next[t.Name] != nil {
			return fmt.Errorf("configure health: duplicate backend name %q", t.Name)
		}
		p := old[t.Name]
		if p == nil || p.target != t {
			p = newProber(t, &m.cfg, m.conn, m.log, m.post, func() int { return m.members() })
			p.watched, p.beginRound = &m.watched, m.sampler.beginProbeRound
			p.walOptional = func() bool { return m.walOptional != nil && m.walOptional() }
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
	keepDiffersSince(now, m.Observations())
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
			p.nextResult(true) // log in again, because the password may have changed
			p.request()        // probe now, because the interval may have changed
		}
	}
	return nil
}

// Run runs the probers and the sampler until ctx ends.
func (m *Monitor) Run(ctx context.Context) error {
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() { m.sampler.run(ctx) })
	if m.losesPackets != nil {
		all.Go(func() { m.testPackets(ctx) })
	}
	run := func(p *prober, ctx context.Context) {
		all.Go(func() { m.watchZones(ctx, p) })
		p.run(ctx)
	}
	runEach(ctx, run, &m.replaced, func() []*prober { return slices.Collect(maps.Values(*m.probers.Load())) })
	return nil
}

// runEach runs one goroutine for each item that wanted returns, until ctx ends. Whenever replaced is
// notified, it calls wanted again, stops the goroutines of removed items and starts goroutines for new ones.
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

// Observations returns the latest observation of each backend that has been probed. The map is shared and
// must not be modified.
func (m *Monitor) Observations() map[string]cluster.Observation { return *m.observations.Load() }

// Changed returns a channel that is closed when new observations are published. To miss no update, call
// Changed before Observations.
func (m *Monitor) Changed() <-chan struct{} { return m.changed.Next() }

// RequestProbe triggers a probe of a backend as soon as possible, for example after a connection to it broke.
// It never blocks. If a probe is already in progress, another one is sent, because the first may predate the
// failure.
func (m *Monitor) RequestProbe(backend string) {
	if p := (*m.probers.Load())[backend]; p != nil {
		p.request()
	}
}

// Probe probes a backend and returns the observation from a probe that was sent after the call. Concurrent
// calls share one probe. It returns an error only if ctx ends, the backend is unknown, or its prober has
// stopped.
func (m *Monitor) Probe(ctx context.Context, backend string) (cluster.Observation, error) {
	return m.probe(ctx, backend, false)
}

// ProbeLogin is like Probe, but uses a new login to check that clients can log in. If a login is already in
// progress, it may wait for that one instead.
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

// ProbeResults returns the observations in the form in which this member reports them to the leader, in
// configuration order. It omits probes that were skipped because of a local problem.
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
			StartsOrStops: o.StartsOrStops, NoPositions: o.NoPositions, Run: o.Run, HostMismatches: len(o.Host.Mismatches()),
			SyncState: o.SyncState, SyncNames: o.SyncNames, CommitWaits: o.CommitWaits, LoginRefused: o.LoginRefused, Evidence: probers[o.Backend].evidence(now, s.info),
		}
		if o.Err != nil {
			r.Error = o.Err.Error()
		}
		if o.Ready && o.Role == cluster.RolePrimary {
			r.Sync = &o.Sync
		} else if ref := m.mu.ref; !o.Ready && o.Backend == ref.name {
			// The primary is unavailable. Report the WAL position that it had shortly before its last
			// successful probe, because a newly elected leader has no other source for it.
			r.Timeline, r.LSN = ref.info.timeline, ref.streamedLSN()
		}
		probes = append(probes, r)
	}
	return probes
}

// ServerVersions returns the server_version_num of each backend that a probe has reached.
func (m *Monitor) ServerVersions() map[string]int {
	m.mu.Lock()
	defer m.mu.Unlock()
	versions := make(map[string]int)
	for _, s := range m.mu.lastProbes {
		if s.info != nil {
			versions[s.obs.Backend] = s.info.version
		}
	}
	return versions
}

// Stats returns the health check statistics of a backend.
func (m *Monitor) Stats(backend string) Stats {
	if p := (*m.probers.Load())[backend]; p != nil {
		return *p.stats.Load()
	}
	return Stats{}
}

// Sampler returns the sampler of WAL positions. The sampler works only while Run is running.
func (m *Monitor) Sampler() *Sampler { return m.sampler }

// post stores a prober's result, and then recomputes and publishes the observations of all backends.
func (m *Monitor) post(p *prober, s lastProbe) {
	primary, timeline := m.primary()
	m.mu.Lock()
	if (*m.probers.Load())[s.obs.Backend] != p {
		m.mu.Unlock()
		return // Configure has removed or replaced this prober
	}
	i := m.mu.index[s.obs.Backend]
	before := m.mu.lastProbes[i]
	s.clock, s.caughtUp, s.host = before.clock, before.caughtUp, before.host
	m.requestZones(p, &s)
	if s.obs.Ready && before.info != nil && s.info.replayed < before.info.replayed && s.info.server() != before.info.server() {
		s.caughtUp = caughtUp{} // the address leads to a standby that has less WAL than the last one had
	}
	if f := s.info; f != nil && f != before.info && f.clock != 0 {
		s.clock = s.clock.withSample(time.Duration(f.clock)*time.Microsecond, f.queriedAt.Sub(m.begin), f.respondedAt.Sub(m.begin))
	}
	if s.obs.Ready {
		// Tell the sampler first, because the new observation lets sessions use the server.
		m.sampler.follow(s.obs.Backend, s.info.server())
		m.sampler.skip(s.obs.Backend, s.obs.NoPositions != "")
	}
	m.mu.lastProbes[i] = s
	if primary == "" && timeline == 0 { // a standby cluster is not compared with its former primary
		m.mu.ref, m.mu.wal = primaryReference{}, primaryWAL{}
	}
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
	keepDiffersSince(now, m.Observations())
	old := *m.observations.Swap(&now)
	m.metrics.observe(now)
	m.mu.Unlock()
	m.changed.Notify()

	if !s.obs.Ready {
		m.sampler.invalidate(s.obs.Backend)
	}
	if why := s.obs.NoPositions; why != "" && (before.info == nil || before.info.noPositions == "") {
		m.log.Warn("the server provides no WAL positions, so reads are not balanced", "backend", s.obs.Backend, "err", why)
	}
	if suggestsFailover(before, s) {
		m.expectMoves()
	}
	for name, o := range now {
		m.noteExclusion(old[name], o, primary)
	}
}

// noteExclusion logs a change in the reads that a standby may serve.
func (m *Monitor) noteExclusion(before, o cluster.Observation, primary string) {
	switch why := o.Exclusion(); {
	case why == before.Exclusion():
	case why != "":
		m.log.Warn("standby is excluded from reads: its query results could differ from the primary's", "backend", o.Backend, "why", cmp.Or(o.Incompatible, why))
		if o.Incompatible == "" || o.DiffersSince.IsZero() {
			return
		}
		// One of the probes may predate a reload, or its session may predate an ALTER ROLE or ALTER DATABASE.
		for _, name := range []string{o.Backend, primary} {
			if p := (*m.probers.Load())[name]; p != nil {
				p.nextResult(true)
				p.request()
			}
		}
	case o.Ready:
		m.log.Info("standby is compatible with the primary again and may serve reads", "backend", o.Backend)
	}
}
