package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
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
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/pcp/page"
	"github.com/pgproxy/pgproxy/pcp/pgpool"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/watchdog"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// member is one running pgproxy: every part, and the wires between them.
type member struct {
	cfg     *configs.Config // that it was started with
	running atomic.Pointer[activeConfig]
	log     *slog.Logger
	level   *slog.LevelVar // of log
	began   time.Time

	watchdog   *watchdog.Watchdog
	monitor    *health.Monitor
	reconciler *failover.Reconciler
	data       *proxy.Server    // a witness has one, too, which lends the monitor its login
	server     *proxy.Server    // the same as data, or nil on a witness, which has no clients
	agent      *agent.Agent     // nil if this host has no PostgreSQL server
	keeper     *drbd.Keeper     // nil unless the server uses a DRBD disk
	writes     *outcome.Watcher // nil on a witness
	reach      *outcome.Reach
	addresses  *vip.Holder        // nil: none to hold
	operator   *pcp.Server        // nil: no interface
	public     pcp.Deps           // the only source for /readyz and systemctl status
	pgpool     *pgpool.Server     // nil: no interface for pgpool-II's programs
	status     *statusServer      // nil: none
	page       *page.Page         // of status
	reloader   *reloader          // nil: no file to read again
	secrets    secrets            // in force; of the goroutine that reloads
	identity   *identity.Identity // nil: alone

	// primary is what the State named when it was last looked at, and since when.
	primary struct {
		sync.Mutex
		name     string
		timeline uint32
		since    time.Time
	}
	readers       readers
	leaving       atomic.Bool
	late          lateness
	missing       missingAddresses
	changes       notify.Notifier // of the State and the lease
	configured    notify.Notifier // of running
	reloadSuccess prometheus.Gauge
	fileFault     atomic.Pointer[string] // why the configuration file was not taken; nil: it was
	restartKeys   atomic.Pointer[string] // what of the file counts after a restart only
	faultChanged  notify.Notifier        // of fileFault or restartKeys
	certificates  [2]certfile.Expiry     // of backend_tls and listen.tls; of the goroutine that tells faults
	stop          context.CancelFunc
}

// newMember constructs all parts. None of them has opened a connection or a port.
func newMember(cfg *configs.Config, log *slog.Logger, level *slog.LevelVar) (*member, error) {
	m := &member{cfg: cfg, log: log, level: level, began: time.Now(), stop: func() {}, reloadSuccess: newReloadSuccess()}
	m.running.Store(newActiveConfig(cfg))
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	registry.MustRegister(m.reloadSuccess)

	if err := noteRelease(cfg.DataDir); err != nil {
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
	if m.data, err = m.newServer(registry); err != nil {
		return nil, err
	}
	if !cfg.Witness() {
		m.server = m.data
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
		m.status = newStatusServer(cfg.Metrics.Listen, prometheus.Gatherers{registry, ofStatus}, m.usable, m.problems, m.page.Handle, m.pageCertificate())
	}
	return m, nil
}

func newReloadSuccess() prometheus.Gauge {
	g := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "pgproxy_config_reload_success", Help: "1 when the configuration was last read without a fault.",
	})
	g.Set(1)
	return g
}

// readSecret returns the password in a secret file, "" where none is named.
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

// newWatchdog makes the watchdog, of a lone member too, and the identity that the secret
// gives.
func (m *member) newWatchdog(registry prometheus.Registerer) (err error) {
	cfg := watchdog.Default()
	if m.cfg.Watchdog != nil {
		cfg = *m.cfg.Watchdog
		if m.identity, err = identity.New([]byte(m.secrets.members[0]), m.cfg.Name, m.secrets.others()...); err != nil {
			return fmt.Errorf("use watchdog.secret_file: %w", err)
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

// newAgent makes the agent where this host has a server.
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
		State: m.caughtUp, Changed: m.watchdog.Changed, QuorumUntil: m.watchdog.QuorumUntil,
		Confirm: func(ctx context.Context, _ string) error { return m.confirm(ctx, backend) },
		Nudge:   m.watchdog.Nudge, Observations: m.monitor.Observations, Loss: m.tellLoss, Ended: m.tellEnded,
		Reports: m.watchdog.AllReports,
		Managed: m.cfg.Failover.Mode == failover.ModeManaged,
		Bounds:  func() agent.Bounds { return m.running.Load().agent() },
		Logger:  m.log, Registerer: registry,
	})
	return err
}

// caughtUp returns the State, and an empty one until this member has all of what its
// leader had when they met: the agent must not carry out what is long over.
func (m *member) caughtUp() *cluster.State {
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
		Wanted: m.wanted, Changed: m.wantedChanged, Leaving: m.addressLeaves, Hardware: m.watchdog.Hardware,
		Given:  m.givenBefore,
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
		return m.data.MonitorConfig(address)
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
		GoesOn:              m.goesOn,
		Sampler:             m.monitor.Sampler(),
		HealthStats:         m.healthStats,
		Version:             versionText(),
		MonitorPassword:     password,
		Logger:              m.log,
		Registerer:          registry,
	})
}

// cancel is what other members ask for whose clients have sent them a cancel key of
// this one's sessions.
func (m *member) cancel(ctx context.Context, pid uint32, secret []byte) bool {
	return m.server != nil && m.server.CancelHere(ctx, pid, secret)
}

// goesOn tells whether a server that has ended a connection goes on: it takes clients,
// and is not another run of it.
func (m *member) goesOn(ctx context.Context, backend string, began uint64) bool {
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

// usable returns an error if this member cannot serve clients. /readyz shows its text without authentication.
func (m *member) usable() error {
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

// run runs all parts until ctx ends, or an operator stops this member: first the
// addresses go elsewhere, then the clients' side stops, then leadership is handed
// over, and last goes what all of that stands on. The first part that fails takes all
// others along.
func (m *member) run(ctx context.Context) error {
	ctx, m.stop = context.WithCancel(ctx)
	defer m.stop()
	under, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	parts, under := errgroup.WithContext(under)
	start := func(name string, run func(context.Context) error) {
		parts.Go(func() error {
			if err := run(under); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			return nil
		})
	}
	holding, release := context.WithCancel(under)
	released := make(chan struct{})
	parts.Go(func() error { // first, for it takes leftover addresses away
		defer close(released)
		return m.hold(holding)
	})
	start("watchdog", m.watchdog.Run)
	start("health", m.monitor.Run)
	start("backends", m.watchTargets)
	start("failover", m.reconciler.Run)
	start("report", m.tellChanges)
	start("changes", m.joinChanges)
	start("systemd", m.tellSystemd)
	start("reach", m.reach.Run)
	if m.writes != nil {
		start("writes", m.writes.Run)
	}
	if m.reloader != nil {
		start("reload", m.reloader.Run)
		start("faults", m.tellFaults)
	}
	if m.agent != nil {
		start("agent", m.agent.Run)
	}
	if m.keeper != nil {
		start("disk", m.keeper.Run)
	}
	if m.addresses != nil {
		start("links", m.tellLinks)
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
	defer context.AfterFunc(under, cancel)()
	parts.Go(func() error {
		defer stop()
		err := m.serve(clients)
		m.handOver(under)
		return err
	})
	parts.Go(func() error {
		select {
		case <-ctx.Done():
			m.moveServerAtShutdown(under)
			if m.leave(under) {
				release()
				<-released
			}
			cancel()
		case <-under.Done():
		}
		return nil
	})
	parts.Go(func() error {
		select {
		case <-m.serving():
			notifySystemd("READY=1")
		case <-clients.Done():
		}
		return nil
	})
	return parts.Wait()
}

// hold holds the virtual addresses until ctx ends.
func (m *member) hold(ctx context.Context) error {
	if m.addresses == nil {
		return nil
	}
	if err := m.addresses.Run(ctx); err != nil {
		return fmt.Errorf("vip: %w", err)
	}
	return nil
}

// serve serves clients until ctx ends; a witness only waits.
func (m *member) serve(ctx context.Context) error {
	if m.server == nil {
		<-ctx.Done()
		return nil
	}
	known := time.NewTimer(firstState)
	defer known.Stop()
	select {
	case <-m.watchdog.Ready():
	case <-known.C: // there is no leader; who comes is queued
	case <-ctx.Done():
		return nil
	}
	if err := m.server.Run(ctx); err != nil {
		return fmt.Errorf("proxy: %w", err)
	}
	return nil
}

// serving is closed when this member does its work.
func (m *member) serving() <-chan struct{} {
	if m.server == nil {
		return m.watchdog.Ready()
	}
	return m.server.Ready()
}

// firstState bounds how long clients are not let in because the State is not known:
// before it no server is, and they would be refused.
const firstState = 2 * time.Second
