// Package member runs one pgproxy. It reads the configuration, creates all components, connects them to each
// other, and applies reloads.
package member

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/logqueue"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/health"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/internal/joining/identity"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/outcome"
	"github.com/pgproxy/pgproxy/pcp/pgpool"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// requestTimeout is the timeout for short requests to the servers and to the Raft leader.
const requestTimeout = 5 * time.Second

// Options holds what a member needs in addition to its configuration.
type Options struct {
	Version string           // version that the linker has set, or ""
	Log     *logqueue.Queue  // destination of the pgproxy log
	Hangup  <-chan os.Signal // each signal triggers a reload
}

// Run runs a member with the configuration in f, which must have no errors, until ctx is canceled or an
// operator stops it. It returns nil after a graceful shutdown.
func Run(ctx context.Context, f *ConfigFile, o Options) error {
	merged, shared := firstOverlay(f)
	log, level := NewLogger(merged.Config.Log, o.Log)
	for _, w := range merged.Warnings {
		log.Warn(w.Error())
	}
	m, err := newMember(merged.Config, log, level, o.Version)
	if err != nil {
		return err
	}
	// No component may run before this check: they would remove the other process's virtual IPs, or start a copied server.
	if err := m.main.watchdog.CheckUnique(ctx); err != nil {
		return err
	}
	registerLogMetrics(m.registry, o.Log)
	m.logQueue = o.Log
	m.startShared(shared)
	m.reloader = newReloader(m, f, o.Hangup)
	return m.run(ctx)
}

// member is one running pgproxy. It owns the components that exist once per process.
type member struct {
	cfg     *configs.Config // configuration at startup; running returns the current one
	log     *slog.Logger
	level   *slog.LevelVar // current level of log
	began   time.Time
	version string // see Options.Version

	logQueue *logqueue.Queue // destination of log; Run sets it

	main         *stack        // the cluster of the top-level sections; the agent and the virtual IPs belong to it
	clusters     clusterSet    // the other clusters
	proxyServer  *proxy.Server // exists even on a witness
	server       *proxy.Server // same as proxyServer, or nil on a witness, which has no clients
	agent        *agent.Agent  // nil if the configuration has no agent section
	block        *blockKeeper  // nil if there is no agent
	keeper       *drbd.Keeper  // nil unless the server uses a DRBD disk
	reach        *outcome.Reach
	cut          *outcome.Cut // nil on a witness
	addresses    *vip.Group
	pgpool       *pgpool.Server     // nil unless pcp.pgpool.listen is set
	status       *statusServer      // nil unless metrics.listen is set
	reloader     *reloader          // nil if the member has no configuration file
	shared       *sharing           // nil if the member has no configuration file
	secrets      secrets            // active secrets; after startup, only the reloader uses them
	identity     *identity.Identity // nil without a watchdog section
	zoneReadings health.ZoneReadings
	issuer       issuer

	draining               sync.Mutex // held from the start of a drain of sessions until their address has moved
	leaving                atomic.Bool
	namesMain              atomic.Bool // true if main has backends and is not the only cluster
	lag                    lagTracker
	missing                missingAddresses
	offline                offlineLinks
	interfaces             interfaceWatch
	networks               hostNetworks
	earlierAccess          atomic.Bool           // true during step 1 of earlier_access.go
	obstacles              lasting[vip.Obstacle] // written by watchObstacles
	noDescriptors          shortage
	fewDescriptors         shortage
	notifyFailures         logthrottle.Throttle
	changes                notify.Notifier      // notified when the cluster state or the lease changes
	registry               *prometheus.Registry // metrics of the process
	reloadSuccess          prometheus.Gauge
	fileError              atomic.Pointer[string] // error of the last reload; nil if it succeeded
	restartKeys            atomic.Pointer[string] // changed keys that need a restart, comma-separated
	bootFault              atomic.Pointer[string] // see watchBoot; nil before its first result
	fileStatusChanged      notify.Notifier        // notified when fileError or restartKeys changes
	certificate            certfile.Expiry        // expiry of the listen.tls certificate
	replicationCertificate certfile.Expiry        // expiry of sslcert in agent.replication.options
	serverCA               serverCAWatch          // expiry of the server's ssl_ca_file
	stop                   context.CancelFunc
}

// newMember constructs all components. It opens no connections and no ports.
func newMember(cfg *configs.Config, log *slog.Logger, level *slog.LevelVar, linkedVersion string) (*member, error) {
	m := &member{cfg: cfg, log: log, level: level, began: time.Now(), version: linkedVersion, stop: func() {}, reloadSuccess: newReloadSuccess()}
	m.registry, m.clusters.member = newRegistry(m.reloadSuccess), m
	if err := writeReleaseFile(cfg.DataDir, m.version); err != nil {
		return nil, err
	}
	earlier, err := hasEarlierAccess(cfg.DataDir)
	if err != nil {
		return nil, err
	}
	m.earlierAccess.Store(earlier)
	if m.secrets, err = readSecrets(cfg); err != nil {
		return nil, err
	}
	m.issuer.addresses = net.InterfaceAddrs
	useCertificate, err := m.issuer.prepare(cfg)
	if err != nil {
		return nil, err
	}
	useCertificate()
	if err := m.newMain(); err != nil {
		return nil, err
	}
	m.readNetworks()
	if err := m.newAgent(m.main.registry); err != nil {
		return nil, err
	}
	if err := m.newAddresses(m.main.registry); err != nil {
		return nil, err
	}
	m.reach = &outcome.Reach{Member: cfg.Name, State: m.main.watchdog.State, Connect: m.connectTo}
	m.cut = m.newCut()
	if m.main.operator, err = m.newOperator(); err != nil {
		return nil, err
	}
	m.pgpool = m.newPgpool()
	if err := m.main.newPage(); err != nil {
		return nil, err
	}
	if m.main.page != nil {
		m.status = newStatusServer(cfg.Metrics.Listen, m, m.readiness, m.main.page.Handle, m.pageCertificate())
		m.status.isBalancer, m.status.gate = m.isBalancer, m.newStatusGate()
		m.status.allMetrics = prometheus.GathererFunc(m.gatherAll)
	}
	first, err := m.clusters.prepare(cfg)
	if err != nil {
		return nil, err
	}
	first.begin()
	return m, nil
}

// newMain creates the stack of the top-level sections, and with it the proxy server. If the configuration has
// a watchdog section, it derives the member's TLS identity from the secret.
func (m *member) newMain() (err error) {
	deps := stackDeps{name: configs.MainCluster, began: m.began, log: slog.New(mainHandler{m.log.Handler(), &m.namesMain}), host: m}
	deps.newUpstream = func(cfg proxy.Config, deps proxy.Deps) (_ *proxy.Upstream, err error) {
		deps.Issuer = &m.issuer
		if m.proxyServer, err = proxy.New(cfg, deps); err != nil {
			return nil, err
		}
		return m.proxyServer.Upstream, nil
	}
	if m.cfg.Watchdog != nil {
		deps.secret = []byte(m.secrets.members[0])
		m.clusters.secret = m.secrets.members[0]
		if m.identity, err = identity.New(deps.secret, m.cfg.Name, m.secrets.alsoTrusted()...); err != nil {
			return fmt.Errorf("load watchdog.secret_file: %w", err)
		}
		deps.identity = m.identity
	}
	m.zoneReadings = health.NewZoneReadings()
	if m.main, err = newStack(m, newActiveConfig(m.cfg), deps); err != nil {
		return err
	}
	if !m.cfg.Witness() {
		m.server = m.proxyServer
	}
	return nil
}

// running returns the configuration that is in effect.
func (m *member) running() *activeConfig { return m.main.running.Load() }

// namedStacks returns the stacks that outputs must tell apart by name: main if it has backends, and then the
// others. It returns nil if the member runs only main.
func (m *member) namedStacks() []*stack {
	all := m.clusters.stacks()
	if len(all) > 0 && m.running().HasMain() {
		all = slices.Insert(all, 0, m.main)
	}
	return all
}

// readSecret returns the password in file, or "" if file is empty. key names the setting in errors.
func readSecret(key, file string) (string, error) {
	if file == "" {
		return "", nil
	}
	password, err := secretfile.Read(file)
	if err != nil {
		return "", fmt.Errorf("read %s: %w", key, err)
	}
	return password, nil
}

// cancel handles a cancel request for one of this member's sessions that a client sent to another member.
func (m *member) cancel(ctx context.Context, pid uint32, secret []byte) bool {
	return m.server != nil && m.server.CancelHere(ctx, pid, secret)
}

// run runs all components until ctx is canceled or an operator stops the member. A shutdown moves the
// virtual IPs, stops serving clients, transfers leadership, and stops the remaining components. If the whole host is
// shutting down, it moves the primary to another host before that, and stops the server afterward. If one component
// fails, all others are stopped.
func (m *member) run(ctx context.Context) error {
	ctx, m.stop = context.WithCancel(ctx)
	defer m.stop()
	background, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	parts, background := errgroup.WithContext(background)
	start := starter(background, parts)
	holding, release := context.WithCancel(background)
	released := make(chan struct{})
	parts.Go(func() error { // start this first, because it removes virtual IPs left by an earlier process
		defer close(released)
		return m.holdAddresses(holding)
	})
	m.main.start(start)
	start("changes", m.forwardChanges)
	start("systemd", m.updateSystemdStatus)
	start("reach", m.reach.Run)
	start("certificate", m.renewCertificate)
	start("networks", m.watchNetworks)
	start("access", m.publishNetworks)
	if m.cut != nil {
		start("cut", m.cut.Run)
	}
	if m.cfg.Watchdog != nil {
		start("interfaces", m.watchInterfaces)
		start("hosts", m.followHosts)
		start("publish", m.publishHost)
	}
	if m.reloader != nil {
		start("reload", m.reloader.Run)
		start("faults", m.reportFileProblems)
	}
	if m.agent != nil {
		start("agent", m.agent.Run)
		start("hba", m.block.run)
	}
	if m.cfg.Failover.Mode == failover.ModeManaged && (m.agent != nil || m.cfg.Witness()) {
		start("boot", m.watchBoot)
	}
	if m.keeper != nil {
		start("disk", m.keeper.Run)
	}
	start("obstacles", m.watchObstacles)
	start("links", m.nudgeOnLinkChange)
	if m.main.operator != nil {
		start("pcp", m.main.operator.Run)
	}
	if m.pgpool != nil {
		start("pgpool", m.pgpool.Run)
	}
	if m.status != nil {
		start("metrics", m.status.Run)
		start("page", m.main.page.Run)
	}

	defer release()
	clients, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(background, cancel)()
	parts.Go(func() error { return m.clusters.Run(clients) })
	parts.Go(func() error {
		defer stop()
		err := m.serve(clients)
		m.transferLeadership(background)
		m.leaveCluster(background)
		return err
	})
	hostStops := false // read after parts.Wait
	parts.Go(func() error {
		select {
		case <-ctx.Done():
			if hostStops = m.expectShutdown(background); hostStops {
				m.moveServerAtShutdown(background)
			}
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
		if m.awaitServing(clients); clients.Err() == nil {
			m.reportReady(clients)
		}
		return nil
	})
	err := parts.Wait()
	if hostStops {
		m.stopServerAtShutdown(context.WithoutCancel(ctx))
	}
	return err
}

// starter returns a function that runs a named component in parts until ctx is canceled.
func starter(ctx context.Context, parts *errgroup.Group) func(name string, run func(context.Context) error) {
	return func(name string, run func(context.Context) error) {
		parts.Go(func() error {
			if err := run(ctx); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			return nil
		})
	}
}

// serve serves clients until ctx is canceled. On a witness it only waits.
func (m *member) serve(ctx context.Context) error {
	if m.server == nil {
		<-ctx.Done()
		return nil
	}
	known, cancel := context.WithTimeout(ctx, firstStateWait)
	defer cancel()
	others := m.clusters.stacks()
	for _, s := range others {
		s.awaitStart(known)
	}
	if len(others) == 0 || m.cfg.Watchdog == nil { // the other clusters must not wait for a majority of members
		select {
		case <-m.main.watchdog.Ready():
		case <-known.Done(): // there is no leader yet, so accept clients and queue their statements
		}
	}
	if m.awaitShared(ctx); ctx.Err() != nil {
		return nil
	}
	if err := m.server.Run(ctx); err != nil {
		return fmt.Errorf("proxy: %w", err)
	}
	return nil
}

// awaitServing waits until the member accepts clients. A witness waits for the cluster state instead, but only
// briefly, because the operator may be about to found the cluster.
func (m *member) awaitServing(ctx context.Context) {
	ready, late := m.main.watchdog.Ready(), time.After(firstStateWait)
	if m.server != nil {
		ready, late = m.server.Ready(), nil
	}
	select {
	case <-ready:
	case <-late:
	case <-ctx.Done():
	}
}

// firstStateWait is how long a starting member waits for the cluster state before it accepts clients. Without
// the state it knows no servers and would refuse them.
const firstStateWait = 2 * time.Second
