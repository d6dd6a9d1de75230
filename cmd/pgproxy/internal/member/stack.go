package member

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/health"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/hook"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/joining/identity"
	"github.com/pgproxy/pgproxy/internal/network/hostnames"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/outcome"
	"github.com/pgproxy/pgproxy/internal/patroni"
	"github.com/pgproxy/pgproxy/internal/postgres/claim"
	"github.com/pgproxy/pgproxy/internal/version"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/pcp/page"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/watchdog"
)

// stack holds the components that exist once per PostgreSQL cluster. It reads its settings only from its own
// cfg and running, never from those of the member.
type stack struct {
	name       string
	member     *member
	host       host
	cfg        *configs.Config // configuration at the start; running has the current one
	running    atomic.Pointer[activeConfig]
	configured notify.Notifier // notified when running changes
	log        *slog.Logger
	registry   *prometheus.Registry
	// statusRegistry has the metrics that mirror pgproxy status. The page must not read them.
	statusRegistry *prometheus.Registry
	// userRegistry has the metrics that name databases and roles.
	userRegistry *prometheus.Registry

	began time.Time // time since which the cluster has had no lease, until it gets the first one

	// The next three fields never change in the stack of main, whose failure ends the process.
	failure  atomic.Pointer[string] // error that has stopped this stack or its predecessor, or nil
	stopping chan struct{}          // closed when the components begin to stop
	retired  chan struct{}          // closed when the stack is replaced or removed

	names      *hostnames.Cache
	watchdog   *watchdog.Watchdog
	monitor    *health.Monitor
	reconciler *failover.Reconciler
	hooks      *hook.Dispatcher
	upstream   *proxy.Upstream  // exists even on a witness, whose health checks need its login settings
	writes     *outcome.Watcher // nil on a witness
	patroni    *patroni.Tracker // nil unless failover.mode is patroni
	claims     *claim.Sender    // nil unless other members may have agents
	public     pcp.Deps         // data that /readyz and systemctl status may show without authentication
	operator   *pcp.Server      // nil if the operator API is disabled
	page       *page.Page       // nil unless metrics.listen is set

	// primary is the primary and timeline that probeResults last saw in the cluster state, and when it first
	// saw them.
	primary struct {
		sync.Mutex
		name     string
		timeline uint32
		since    time.Time
	}
	noReaders          noReadersTracker
	lagging            lasting[string]                            // standbys beyond balance.max_lag; written by watchLag
	certificate        certfile.Expiry                            // expiry of the backend_tls certificate
	patroniCertificate certfile.Expiry                            // expiry of the failover.patroni certificate
	certificateFaults  atomic.Pointer[[]cluster.CertificateFault] // written by watchCertificates
}

// host is a stack's access to this host's agent, DRBD disk and virtual IPs.
type host interface {
	// completeReport adds the host's state to the report for the leader.
	completeReport(r *cluster.Report)
	// inspect inspects the local server immediately.
	inspect(ctx context.Context)
	// suspectsWrites reports whether the agent of primary runs here and sees a reason for a write probe.
	suspectsWrites(primary string) bool
	// blockers describes the sessions that block WAL replay on the local server.
	blockers(ctx context.Context) string
	// checkRestart describes what a restart would change on the local server.
	checkRestart(ctx context.Context) (cluster.RestartCheck, error)
	// checkpoints runs the checkpoints that precede a planned shutdown of the local server.
	checkpoints(ctx context.Context) cluster.Checkpoints
	// rehearse starts or polls the rehearsal of a major upgrade of the local server.
	rehearse(cluster.UpgradeRequest) cluster.Rehearsal
}

// stackDeps holds what differs between the stacks, other than their configuration.
type stackDeps struct {
	name     string
	began    time.Time // see stack.began
	log      *slog.Logger
	host     host
	identity *identity.Identity // nil without a watchdog section
	secret   []byte             // see proxy.Deps.ClusterSecret; nil without a watchdog section
	// byReload is true if a reload adds the cluster. The time since an earlier reload removed it was then no outage.
	byReload bool
	// newUpstream creates the proxy's handle for the cluster.
	newUpstream func(proxy.Config, proxy.Deps) (*proxy.Upstream, error)
}

// newStack constructs the components of one cluster. It opens no connections and no ports.
func newStack(m *member, cfg *activeConfig, deps stackDeps) (s *stack, err error) {
	s = &stack{
		name: deps.name, member: m, host: deps.host, cfg: cfg.Config, log: deps.log, began: deps.began,
		stopping: make(chan struct{}), retired: make(chan struct{}),
		registry: prometheus.NewRegistry(), statusRegistry: prometheus.NewRegistry(), userRegistry: prometheus.NewRegistry(),
	}
	s.running.Store(cfg)
	s.names = hostnames.Open(filepath.Join(cfg.DataDir, namesFile), s.log)
	if s.watchdog, err = s.newWatchdog(deps.identity); err != nil {
		return nil, err
	}
	if err := s.addPatroni(); err != nil {
		return nil, err
	}
	if s.monitor, err = s.newMonitor(); err != nil {
		return nil, err
	}
	if s.reconciler, err = s.newReconciler(); err != nil {
		return nil, err
	}
	if s.upstream, err = s.newUpstream(deps); err != nil {
		return nil, err
	}
	if err := s.userRegistry.Register(s.upstream.UserMetrics()); err != nil {
		return nil, err
	}
	s.writes = s.newWriteWatcher(deps.byReload)
	if s.hooks, err = s.newHooks(); err != nil {
		return nil, err
	}
	s.public = s.publicDeps()
	return s, nil
}

// start passes each background task of the stack to the function start, which runs it.
func (s *stack) start(start func(name string, run func(context.Context) error)) {
	start("watchdog", s.watchdog.Run)
	start("health", s.monitor.Run)
	start("backends", s.watchTargets)
	start("failover", s.reconciler.Run)
	start("on_event", s.hooks.Run)
	start("certificates", s.watchCertificates)
	start("crashes", s.reportCrashes)
	start("names", s.watchNames)
	start("lag", s.watchLag)
	start("hosts", s.followHostReports)
	start("report", s.nudgeOnProbeChange)
	if s.patroni != nil {
		start("patroni", s.patroni.Run)
	}
	if s.claims != nil {
		start("claims", s.claims.Run)
	}
	if s.writes != nil {
		start("writes", s.writes.Run)
		start("damage", s.recordDamage)
	}
}

// prepareReload prepares the switch to now and returns a function that completes it. That function cannot
// fail.
func (s *stack) prepareReload(now *activeConfig) (use func(), err error) {
	password, err := readSecret("monitor.password_file", now.Monitor.PasswordFile)
	if err != nil {
		return nil, err
	}
	usePatroni, err := s.preparePatroni(now)
	if err != nil {
		return nil, err
	}
	prepareProxy := s.upstream.PrepareReload
	if s == s.member.main { // its configuration also has the listeners and the routes
		prepareProxy = s.member.proxyServer.PrepareReload
	}
	useProxy, err := prepareProxy(now.proxy(), password)
	if err != nil {
		return nil, err
	}
	return func() {
		useProxy()
		usePatroni()
		s.hooks.Configure(now.OnEvent)
		s.activate(now)
	}, nil
}

// activate passes now to the components that use the members and the backends, and makes it the configuration
// in effect.
func (s *stack) activate(now *activeConfig) {
	s.reconciler.Configure(now.Failover, now.failover())
	if now.Watchdog != nil {
		s.watchdog.Configure(now.Watchdog)
	}
	s.running.Store(now)
	s.configured.Notify()
	s.watchdog.Nudge()
}

// newWatchdog creates the watchdog. Without a watchdog section, this member is its only voter.
func (s *stack) newWatchdog(id *identity.Identity) (*watchdog.Watchdog, error) {
	cfg := watchdog.Default()
	if s.cfg.Watchdog != nil {
		cfg = *s.cfg.Watchdog
	}
	probeAll := s.probeAll
	if s.cfg.Failover.Mode != failover.ModeManaged {
		cfg.TwoHosts, probeAll = watchdog.TwoHostsWait, nil // the other values rely on the agents
	}
	return watchdog.New(cfg, watchdog.Deps{
		Name: s.cfg.Name, DataDir: s.cfg.DataDir, Identity: id, Witness: s.cfg.Witness(), StartWait: s.cfg.Failover.StartWait,
		Report: s.report, Probe: s.probe, Cancel: s.member.cancel, Operate: s.operate, Offer: s.member.offer, CheckFounder: s.founderCheck(),
		DiskWait: func() time.Duration { return s.running.Load().Failover.DiskWait },
		ProbeAll: probeAll, Names: s.names, Logger: s.log, Registerer: s.registry,
	})
}

func (s *stack) newUpstream(deps stackDeps) (*proxy.Upstream, error) {
	password, err := readSecret("monitor.password_file", s.cfg.Monitor.PasswordFile)
	if err != nil {
		return nil, err
	}
	return deps.newUpstream(s.running.Load().proxy(), proxy.Deps{
		Cluster:             s.watchdog,
		Lease:               s.lease(),
		Nudge:               s.watchdog.Nudge,
		CancelElsewhere:     s.watchdog.CancelElsewhere,
		OtherMembers:        s.watchdog.Others,
		AskForRoom:          s.askForRoom,
		Nearby:              s.isNearby,
		LoggedIn:            s.addClaims(),
		ClusterSecret:       deps.secret,
		Observations:        s.monitor.Observations,
		ObservationsChanged: s.monitor.Changed,
		Vitals:              s.monitor.Vitals,
		StandbyCluster:      s.standbyCluster,
		WatchSetting:        s.monitor.WatchSetting,
		RequestProbe:        s.monitor.RequestProbe,
		GoesOn:              s.serverStillRunning,
		Sampler:             s.monitor.Sampler(),
		Names:               s.names,
		HealthStats:         s.healthStats,
		Version:             version.Text(s.member.version),
		MonitorPassword:     password,
		Logger:              s.log,
		ServerLogger:        s.member.log,
		Registerer:          s.registry,
	})
}

func (s *stack) newReconciler() (*failover.Reconciler, error) {
	return failover.New(s.cfg.Failover, s.running.Load().failover(), leader{s.watchdog}, s.log, s.registry)
}

func (s *stack) newMonitor() (*health.Monitor, error) {
	connect := func(backend string) (*pgconn.Config, error) {
		address, err := s.addressOf(backend)
		if err != nil {
			return nil, err
		}
		return s.upstream.MonitorConfig(address)
	}
	primary := func() (string, uint32) {
		state := s.watchdog.State()
		return state.Primary, state.Timeline
	}
	monitor, err := health.New(s.cfg.Health, s.targets(s.running.Load()), connect, primary, s.log, s.registry)
	if err != nil {
		return nil, err
	}
	monitor.SetCluster(s.watchdog)
	monitor.CompareHosts(health.ZonesInterval, s.member.zoneReadings)
	monitor.WatchPackets(func() (backends []string) {
		links := cluster.Report{MemberLinks: s.watchdog.Links()}
		for _, b := range s.watchdog.State().Backends {
			if links.BlockageToServer(&b).Lasted(0) {
				backends = append(backends, b.Name)
			}
		}
		return backends
	})
	monitor.AllowMissingPositions(func() bool { return !needsPositions(s.running.Load().Config) })
	monitor.SetMembers(func() int {
		if w := s.running.Load().Watchdog; w != nil {
			return max(len(w.Members), len(s.watchdog.Others())+1)
		}
		return 1
	})
	return monitor, nil
}

// serverStillRunning reports whether a server passes a login probe and has not restarted. began is the
// postmaster start time to compare with, in Unix microseconds, or 0 for the last observed one.
func (s *stack) serverStillRunning(ctx context.Context, backend string, began uint64) bool {
	ctx, done := context.WithTimeout(ctx, 2*s.running.Load().Health.Timeout)
	defer done()
	before := s.monitor.Observations()[backend].PostmasterAt
	if began != 0 {
		before = time.UnixMicro(int64(began))
	}
	o, err := s.monitor.ProbeLogin(ctx, backend)
	return err == nil && o.Ready && o.PostmasterAt.Equal(before)
}

func (s *stack) healthStats(backend string) proxy.HealthStats {
	stats := s.monitor.Stats(backend)
	return proxy.HealthStats{
		Total: stats.Total, Success: stats.Success, Fail: stats.Fail, Skip: stats.Skip, Retry: stats.Retry, MaxRetry: stats.MaxRetry,
		AverageRetry: stats.AverageRetry(),
		MaxDuration:  stats.MaxDuration, MinDuration: stats.MinDuration, AverageDuration: stats.AverageDuration(),
		Last: stats.Last, LastSuccess: stats.LastSuccess, LastSkip: stats.LastSkip, LastFail: stats.LastFail,
	}
}

// watchTargets updates the health monitor's targets whenever the configuration or the cluster state changes.
func (s *stack) watchTargets(ctx context.Context) error {
	var last *activeConfig
	var watched []health.Target
	for {
		changed, configured := s.watchdog.Changed(), s.configured.Next()
		now := s.running.Load()
		targets := s.targets(now)
		if now != last && last != nil || !slices.Equal(targets, watched) {
			if err := s.monitor.Configure(now.Health, targets); err != nil {
				return fmt.Errorf("BUG: the health monitor rejected a validated configuration: %w", err)
			}
		}
		last, watched = now, targets
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-configured:
		}
	}
}

// targets returns the backends to probe: those in the configuration file, plus those that are only in the
// cluster state. A member that has restarted without a majority uses its last known state, because a takeover must
// compare all servers.
func (s *stack) targets(now *activeConfig) []health.Target {
	var all []health.Target
	for _, spec := range now.specs {
		all = append(all, health.Target{Name: spec.Name, Address: spec.Address})
	}
	for _, b := range s.watchdog.LastKnownState().Backends {
		if !slices.ContainsFunc(now.specs, func(c cluster.Spec) bool { return c.Name == b.Name }) {
			all = append(all, health.Target{Name: b.Name, Address: b.Address})
		}
	}
	return all
}

// addressOf returns the address at which the health monitor probes a backend.
func (s *stack) addressOf(backend string) (string, error) {
	for _, t := range s.targets(s.running.Load()) {
		if t.Name == backend {
			return t.Address, nil
		}
	}
	return "", fmt.Errorf("unknown backend %q", backend)
}
