// Package member runs one pgproxy. It reads the configuration, creates all components, connects them to each
// other, and applies reloads.
package member

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/health"
	"github.com/pgproxy/pgproxy/internal/certfile"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/identity"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/outcome"
	"github.com/pgproxy/pgproxy/internal/version"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/pcp/page"
	"github.com/pgproxy/pgproxy/pcp/pgpool"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/watchdog"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// requestTimeout is the timeout for short requests to the servers and to the Raft leader.
const requestTimeout = 5 * time.Second

// Options holds what a member needs in addition to its configuration.
type Options struct {
	Version string           // version that the linker has set, or ""
	Log     io.Writer        // destination of the pgproxy log
	Hangup  <-chan os.Signal // each signal triggers a reload
}

// Run runs a member with the configuration in f, which must have no errors, until ctx is canceled or an
// operator stops it. It returns nil after a graceful shutdown.
func Run(ctx context.Context, f *ConfigFile, o Options) error {
	log, level := NewLogger(f.Config.Log, o.Log)
	for _, w := range f.Warnings {
		log.Warn(w.Error())
	}
	m, err := newMember(f.Config, log, level, o.Version)
	if err != nil {
		return err
	}
	m.reloader = newReloader(m, f, o.Hangup)
	return m.run(ctx)
}

// member is one running pgproxy. It owns all components and connects them to each other.
type member struct {
	cfg     *configs.Config // configuration at startup; running has the current one
	running atomic.Pointer[activeConfig]
	log     *slog.Logger
	level   *slog.LevelVar // current level of log
	began   time.Time
	version string // see Options.Version

	watchdog    *watchdog.Watchdog
	monitor     *health.Monitor
	reconciler  *failover.Reconciler
	proxyServer *proxy.Server    // exists even on a witness, whose health checks need its login settings
	server      *proxy.Server    // same as proxyServer, or nil on a witness, which has no clients
	agent       *agent.Agent     // nil if the configuration has no agent section
	keeper      *drbd.Keeper     // nil unless the server uses a DRBD disk
	writes      *outcome.Watcher // nil on a witness
	reach       *outcome.Reach
	addresses   *vip.Holder        // nil on a witness or if no virtual IP is configured
	operator    *pcp.Server        // nil if the operator API is disabled
	public      pcp.Deps           // cluster data that /readyz and systemctl status may show without authentication
	pgpool      *pgpool.Server     // nil unless pcp.pgpool.listen is set
	status      *statusServer      // nil unless metrics.listen is set
	page        *page.Page         // status page; nil if status is nil
	reloader    *reloader          // nil if the member has no configuration file
	secrets     secrets            // active secrets; after startup, only the reloader uses them
	identity    *identity.Identity // nil without a watchdog section

	// primary is the primary and timeline that probeResults last saw in the cluster state, and when it first
	// saw them.
	primary struct {
		sync.Mutex
		name     string
		timeline uint32
		since    time.Time
	}
	noReaders         noReadersTracker
	leaving           atomic.Bool
	lag               lagTracker
	missing           missingAddresses
	changes           notify.Notifier // notified when the cluster state or the lease changes
	configured        notify.Notifier // notified when running changes
	reloadSuccess     prometheus.Gauge
	fileError         atomic.Pointer[string] // error of the last reload; nil if it succeeded
	restartKeys       atomic.Pointer[string] // changed keys that need a restart, comma-separated
	fileStatusChanged notify.Notifier        // notified when fileError or restartKeys changes
	certificates      [2]certfile.Expiry     // expiry of the backend_tls and listen.tls certificates
	stop              context.CancelFunc
}

// newMember constructs all components. It opens no connections and no ports.
func newMember(cfg *configs.Config, log *slog.Logger, level *slog.LevelVar, linkedVersion string) (*member, error) {
	m := &member{cfg: cfg, log: log, level: level, began: time.Now(), version: linkedVersion, stop: func() {}, reloadSuccess: newReloadSuccess()}
	m.running.Store(newActiveConfig(cfg))
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	registry.MustRegister(m.reloadSuccess)

	if err := writeReleaseFile(cfg.DataDir, m.version); err != nil {
		return nil, err
	}
	var err error
	if m.secrets, err = readSecrets(cfg); err != nil {
		return nil, err
	}
	if err := m.newWatchdog(registry); err != nil {
		return nil, err
	}
	if m.monitor, err = m.newMonitor(cfg, registry); err != nil {
		return nil, err
	}
	if m.reconciler, err = m.newReconciler(registry); err != nil {
		return nil, err
	}
	if m.proxyServer, err = m.newServer(registry); err != nil {
		return nil, err
	}
	if !cfg.Witness() {
		m.server = m.proxyServer
	}
	if err := m.newAgent(registry); err != nil {
		return nil, err
	}
	if err := m.newAddresses(registry); err != nil {
		return nil, err
	}
	m.newOutcome()
	full := m.operatorDeps(nil, "", nil)
	m.public = full.Public()
	if m.operator, err = m.newOperator(registry); err != nil {
		return nil, err
	}
	m.pgpool = m.newPgpool()
	if cfg.Metrics.Listen != "" {
		if m.page, err = page.New(page.Deps{Operator: m.operatorDeps(nil, m.secrets.token, nil), Metrics: registry}); err != nil {
			return nil, err
		}
		ofStatus := prometheus.NewRegistry()
		ofStatus.MustRegister(m.page.Collector())
		m.status = newStatusServer(cfg.Metrics.Listen, prometheus.Gatherers{registry, ofStatus}, m.checkReady, m.problems, m.page.Handle, m.pageCertificate())
	}
	return m, nil
}

func newReloadSuccess() prometheus.Gauge {
	g := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "pgproxy_config_reload_success", Help: "1 if the last load of the configuration file succeeded, 0 if it failed.",
	})
	g.Set(1)
	return g
}

// readSecret returns the password in file, or "" if file is empty. key names the setting in errors.
func readSecret(key, file string) (string, error) {
	if file == "" {
		return "", nil
	}
	password, err := readPassword(file)
	if err != nil {
		return "", fmt.Errorf("read %s: %w", key, err)
	}
	return password, nil
}

// newWatchdog creates the watchdog, which a standalone member also has. If the configuration has a watchdog
// section, it derives the member's TLS identity from the secret.
func (m *member) newWatchdog(registry prometheus.Registerer) (err error) {
	cfg := watchdog.Default()
	if m.cfg.Watchdog != nil {
		cfg = *m.cfg.Watchdog
		if m.identity, err = identity.New([]byte(m.secrets.members[0]), m.cfg.Name, m.secrets.alsoTrusted()...); err != nil {
			return fmt.Errorf("load watchdog.secret_file: %w", err)
		}
	}
	m.watchdog, err = watchdog.New(cfg, watchdog.Deps{
		Name: m.cfg.Name, DataDir: m.cfg.DataDir, Identity: m.identity, Witness: m.cfg.Witness(),
		Report: m.report, Probe: m.probe, Cancel: m.cancel, Operate: m.operate, Logger: m.log, Registerer: registry,
	})
	return err
}

func (m *member) newReconciler(registry prometheus.Registerer) (*failover.Reconciler, error) {
	return failover.New(m.cfg.Failover, m.running.Load().failover(), leader{m.watchdog}, m.log, registry)
}

// newAgent creates the agent, which manages this host's PostgreSQL server, if the configuration has an agent
// section.
func (m *member) newAgent(registry prometheus.Registerer) (err error) {
	if m.cfg.Agent == nil {
		return nil
	}
	backend := m.ownBackend()
	var disk func() bool
	if m.keeper = m.newKeeper(); m.keeper != nil {
		disk = m.keeper.Usable
	}
	m.agent, err = agent.New(*m.cfg.Agent, agent.Deps{
		Disk:    disk,
		Backend: backend, DataDir: m.cfg.DataDir, Password: m.secrets.replication,
		State: m.caughtUpState, Changed: m.watchdog.Changed, QuorumUntil: m.watchdog.QuorumUntil,
		Confirm: func(ctx context.Context, _ string) error { return m.confirm(ctx, backend) },
		Nudge:   m.watchdog.Nudge, Observations: m.monitor.Observations, Loss: m.reportLoss, Ended: m.reportEndedSessions,
		Reports: m.watchdog.AllReports,
		Managed: m.cfg.Failover.Mode == failover.ModeManaged,
		Bounds:  func() agent.Bounds { return m.running.Load().agent() },
		Logger:  m.log, Registerer: registry,
	})
	return err
}

// caughtUpState returns the cluster state, or an empty state until this member has caught up with the leader.
// This keeps the agent from acting on old Raft log entries while they are replayed.
func (m *member) caughtUpState() *cluster.State {
	select {
	case <-m.watchdog.Ready():
		return m.watchdog.State()
	default:
		return &cluster.State{}
	}
}

func (m *member) newAddresses(registry prometheus.Registerer) error {
	if len(m.cfg.VIP) == 0 || m.cfg.Witness() {
		return nil
	}
	var err error
	m.addresses, err = vip.New(m.cfg.VIP, vip.Deps{
		Wanted: m.holdUntil, Changed: m.holdChanged, Leaving: m.onAddressMoved, Hardware: m.watchdog.Hardware,
		Given:  m.assignedBeforeStart,
		Logger: m.log, Registerer: registry,
	})
	return err
}

func (m *member) newMonitor(cfg *configs.Config, registry prometheus.Registerer) (*health.Monitor, error) {
	connect := func(backend string) (*pgconn.Config, error) {
		address, err := m.addressOf(backend)
		if err != nil {
			return nil, err
		}
		return m.proxyServer.MonitorConfig(address)
	}
	primary := func() (string, uint32) {
		s := m.watchdog.State()
		return s.Primary, s.Timeline
	}
	monitor, err := health.New(cfg.Health, m.targets(m.running.Load()), connect, primary, m.log, registry)
	if err != nil {
		return nil, err
	}
	monitor.SetCluster(m.watchdog)
	return monitor, nil
}

func (m *member) newServer(registry prometheus.Registerer) (*proxy.Server, error) {
	cfg := m.cfg
	password, err := readSecret("monitor.password_file", cfg.Monitor.PasswordFile)
	if err != nil {
		return nil, err
	}
	var secret []byte
	if m.secrets.members != nil {
		secret = []byte(m.secrets.members[0])
	}
	return proxy.New(m.running.Load().proxy(), proxy.Deps{
		Cluster:             m.watchdog,
		Lease:               lease{m.watchdog},
		Nudge:               m.watchdog.Nudge,
		CancelElsewhere:     m.watchdog.CancelElsewhere,
		ClusterSecret:       secret,
		Observations:        m.monitor.Observations,
		ObservationsChanged: m.monitor.Changed,
		RequestProbe:        m.monitor.RequestProbe,
		GoesOn:              m.serverStillRunning,
		Sampler:             m.monitor.Sampler(),
		HealthStats:         m.healthStats,
		Version:             version.Text(m.version),
		MonitorPassword:     password,
		Logger:              m.log,
		Registerer:          registry,
	})
}

// cancel handles a cancel request for one of this member's sessions that a client sent to another member.
func (m *member) cancel(ctx context.Context, pid uint32, secret []byte) bool {
	return m.server != nil && m.server.CancelHere(ctx, pid, secret)
}

// serverStillRunning reports whether a server passes a login probe and has not restarted. began is the
// postmaster start time to compare with, in Unix microseconds, or 0 for the last observed one.
func (m *member) serverStillRunning(ctx context.Context, backend string, began uint64) bool {
	ctx, done := context.WithTimeout(ctx, 2*m.running.Load().Health.Timeout)
	defer done()
	before := m.monitor.Observations()[backend].PostmasterAt
	if began != 0 {
		before = time.UnixMicro(int64(began))
	}
	o, err := m.monitor.ProbeLogin(ctx, backend)
	return err == nil && o.Ready && o.PostmasterAt.Equal(before)
}

func (m *member) healthStats(backend string) proxy.HealthStats {
	s := m.monitor.Stats(backend)
	return proxy.HealthStats{
		Total: s.Total, Success: s.Success, Fail: s.Fail, Skip: s.Skip, Retry: s.Retry, MaxRetry: s.MaxRetry,
		AverageRetry: s.AverageRetry(),
		MaxDuration:  s.MaxDuration, MinDuration: s.MinDuration, AverageDuration: s.AverageDuration(),
		Last: s.Last, LastSuccess: s.LastSuccess, LastSkip: s.LastSkip, LastFail: s.LastFail,
	}
}

// checkReady returns an error if this member cannot serve clients. /readyz shows the error without
// authentication.
func (m *member) checkReady() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if err := m.public.OwnFault(ctx); err != nil {
		return err
	}
	if m.server != nil {
		if stalled, _ := m.server.LoopStall(); stalled {
			return errors.New("an event loop is stalled")
		}
	}
	if since := m.public.LeaseEnd(); time.Since(since) >= pcp.CutOffAfter {
		return fmt.Errorf("no majority since %s UTC", since.UTC().Format(time.DateTime))
	}
	state := m.public.Cluster.State()
	if state.Primary != "" {
		return nil
	}
	for _, b := range state.Backends {
		if b.Status == cluster.StatusUp && b.Role == cluster.RoleStandby {
			return nil
		}
	}
	return errors.New("no backend is up")
}

// run runs all components until ctx is canceled or an operator stops the member. A shutdown first moves a
// server on a DRBD disk to the other host, if the whole host is shutting down. It then moves the virtual IPs,
// stops serving clients, transfers leadership, and finally stops the remaining components. If one component
// fails, all others are stopped.
func (m *member) run(ctx context.Context) error {
	ctx, m.stop = context.WithCancel(ctx)
	defer m.stop()
	background, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	parts, background := errgroup.WithContext(background)
	start := func(name string, run func(context.Context) error) {
		parts.Go(func() error {
			if err := run(background); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			return nil
		})
	}
	holding, release := context.WithCancel(background)
	released := make(chan struct{})
	parts.Go(func() error { // start this first, because it removes virtual IPs left by an earlier process
		defer close(released)
		return m.holdAddresses(holding)
	})
	start("watchdog", m.watchdog.Run)
	start("health", m.monitor.Run)
	start("backends", m.watchTargets)
	start("failover", m.reconciler.Run)
	start("report", m.nudgeOnProbeChange)
	start("changes", m.forwardChanges)
	start("systemd", m.updateSystemdStatus)
	start("reach", m.reach.Run)
	if m.writes != nil {
		start("writes", m.writes.Run)
	}
	if m.reloader != nil {
		start("reload", m.reloader.Run)
		start("faults", m.reportFileProblems)
	}
	if m.agent != nil {
		start("agent", m.agent.Run)
	}
	if m.keeper != nil {
		start("disk", m.keeper.Run)
	}
	if m.addresses != nil {
		start("links", m.nudgeOnLinkChange)
	}
	if m.operator != nil {
		start("pcp", m.operator.Run)
	}
	if m.pgpool != nil {
		start("pgpool", m.pgpool.Run)
	}
	if m.status != nil {
		start("metrics", m.status.Run)
		start("page", m.page.Run)
	}

	defer release()
	clients, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(background, cancel)()
	parts.Go(func() error {
		defer stop()
		err := m.serve(clients)
		m.transferLeadership(background)
		return err
	})
	parts.Go(func() error {
		select {
		case <-ctx.Done():
			m.moveServerAtShutdown(background)
			if m.releaseAddresses(background) {
				release()
				<-released
			}
			cancel()
		case <-background.Done():
		}
		return nil
	})
	parts.Go(func() error {
		select {
		case <-m.serving():
			NotifySystemd("READY=1")
		case <-clients.Done():
		}
		return nil
	})
	return parts.Wait()
}

// holdAddresses manages the virtual IPs until ctx is canceled.
func (m *member) holdAddresses(ctx context.Context) error {
	if m.addresses == nil {
		return nil
	}
	if err := m.addresses.Run(ctx); err != nil {
		return fmt.Errorf("vip: %w", err)
	}
	return nil
}

// serve serves clients until ctx is canceled. On a witness it only waits.
func (m *member) serve(ctx context.Context) error {
	if m.server == nil {
		<-ctx.Done()
		return nil
	}
	known := time.NewTimer(firstStateWait)
	defer known.Stop()
	select {
	case <-m.watchdog.Ready():
	case <-known.C: // there is no leader yet, so accept clients and queue their statements
	case <-ctx.Done():
		return nil
	}
	if err := m.server.Run(ctx); err != nil {
		return fmt.Errorf("proxy: %w", err)
	}
	return nil
}

// serving returns a channel that is closed when the member accepts clients or, on a witness, knows the
// cluster state.
func (m *member) serving() <-chan struct{} {
	if m.server == nil {
		return m.watchdog.Ready()
	}
	return m.server.Ready()
}

// firstStateWait is how long a starting member waits for the cluster state before it accepts clients. Without
// the state it knows no servers and would refuse them.
const firstStateWait = 2 * time.Second
