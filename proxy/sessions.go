package proxy

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// sessions is what all sessions share.
type sessions struct {
	cfg                 atomic.Pointer[Config] // in force; see Server.Reload
	cluster             Cluster
	lease               pool.Lease
	observed            func() map[string]cluster.Observation
	observationsChanged func() <-chan struct{} // closed when observed is about to return newer ones; nil: never
	requestProbe        func(backend string)
	stillRunning        func(ctx context.Context, backend string, began uint64) bool
	sampler             Sampler
	pools               *pool.Pool
	loops               []*eventLoop  // never empty once Server.Run has begun
	sessionEnded        func(*client) // a session has ended that went on by itself
	cancels             *cancelRegistry
	connector           *backend.Connector
	statements          *session.Statements // nil: a session keeps its server connections
	classifier          atomic.Pointer[lb.Classifier]
	denials             atomic.Uint64 // how often sessions have called DenyOnStandby
	redirects           atomic.Pointer[lb.Redirects]
	catalogs            *catalogs
	ddlWatch            *ddlWatch
	listenHub           *listenHub
	visibility          *visibilityChecker
	lastWrites          *lastWrites
	writes              *writeTracker
	primaryOnlyReads    verdictDenylist // first queries of read-only transactions that a standby could not go on with
	noLastVal           verdictDenylist // statements behind which a server cannot tell lastval
	switchoverDrain     *switchoverDrain
	metrics             *metrics
	databases           *databaseStats
	health              func(backend string) HealthStats
	version             string // of pgproxy
	log                 *slog.Logger
	logins              *loginLog
	consoles            consoles

	firstID       uint64 // lastID before the first session
	lastID        atomic.Uint64
	suspectErrors atomic.Uint64 // calls of sessionEnv.SuspectPrimary
	routing       atomic.Pointer[routing]
	addrDrain     atomic.Pointer[addrDrain]
	paused        atomic.Bool            // every session has been told of the pause
	limits        atomic.Pointer[limits] // see setLimits
	limitsChanged notify.Signal          // limits has changed
	configChanged notify.Signal          // cfg has changed
	counts        *clientCounts
	shutdown      atomic.Pointer[[]byte] // what idle sessions are told when all are to end

	roundRobin         lb.WeightedRoundRobin // over all servers, for the first choice of a session
	standbyRoundRobin  lb.WeightedRoundRobin // over the standbys
	readOnlyRoundRobin lb.WeightedRoundRobin // over those for read-only sessions
	starting           func() int            // connections that have not authenticated yet

	mu struct {
		sync.Mutex
		byID map[uint64]*clientSession
	}
}

// idRange divides the IDs of sessions. Each process begins at a random multiple of it, so that an ID names one
// session of all members, and none after a restart. All are below 2^53: more is not exact in every JSON.
const idRange = 1e6

// newSessions makes what sessions share; none of it does anything before run.
func newSessions(cfg Config, deps Deps, p *pool.Pool, c *cancelRegistry, to *backend.Connector, starting func() int) (*sessions, error) {
	sh := &sessions{
		cluster: deps.Cluster, lease: deps.Lease, observed: deps.Observations, observationsChanged: deps.ObservationsChanged, requestProbe: deps.RequestProbe, stillRunning: deps.GoesOn, sampler: deps.Sampler,
		pools: p, cancels: c, connector: to, lastWrites: newLastWrites(), writes: newWriteTracker(deps.Sampler), switchoverDrain: newSwitchoverDrain(deps.Nudge), log: deps.Logger, starting: starting,
		health: deps.HealthStats, version: deps.Version,
	}
	sh.mu.byID = make(map[uint64]*clientSession)
	sh.visibility = newVisibilityChecker(deps.Cluster, to, sh.committingPIDs)
	sh.firstID = idRange * (1 + rand.Uint64N(1e9))
	sh.lastID.Store(sh.firstID)
	sh.counts, sh.limitsChanged, sh.configChanged = newClientCounts(), notify.NewSignal(), notify.NewSignal()
	sh.setLimits(cfg.Limits)
	sh.cfg.Store(&cfg)
	sh.logins = newLoginLog(deps.Logger, func() bool { return sh.cfg.Load().LogConnections })
	if cfg.Pool.Mode == pool.Transaction {
		sh.statements = session.NewStatements()
	}
	classifier, redirects, err := newBalancing(cfg.Balance)
	if err != nil {
		return nil, err
	}
	sh.classifier.Store(classifier)
	sh.redirects.Store(redirects)
	sh.metrics = newMetrics()
	sh.databases = newDatabaseStats(sh.metrics.shards)
	sh.catalogs = newCatalogs(cfg.Balance, to.Catalog, deps.Logger)
	sh.catalogs.onForget = to.ForgetCatalog
	sh.ddlWatch = newDDLWatch(primaryOpener(sh, openDDLListener), deps.Cluster, sh.needsSchema, to.MonitorUser, deps.Logger)
	sh.catalogs.watch = sh.ddlWatch.request
	sh.listenHub = newListenHub(primaryOpener(sh, openListener), deps.Cluster.Changed, sh.lease.Changed, func() bool { return sh.cfg.Load().Listen.OnFailover == ListenKeep }, deps.Logger)
	return sh, nil
}

// routing is what balancing needs of the cluster, made anew when something
// changed and not for each statement.
type routing struct {
	standbys         []lb.Candidate // those that may get reads
	readOnlyStandbys []lb.Candidate // and those that serve read-only sessions
	all              []lb.Candidate // the same and the primary
	standbyWeight    int
	primaryWeight    int
	commitsWait      bool // for synchronous standbys
	primary          primaryAvailability
}

// primaryUse tells what the primary is good for.
type primaryAvailability uint8

const (
	primaryAbsent  primaryAvailability = iota // there is none that may be used: nobody can say where the last writes were
	primaryBlocked                            // nothing new may begin there: even reads with a weight for it go to standbys
	primaryOpen
)

// upPrimary returns the primary unless it is known to be down; nil: there is none.
func upPrimary(state *cluster.State) *cluster.Backend {
	if b := state.Backend(state.Primary); b != nil && b.Status == cluster.StatusUp {
		return b
	}
	return nil
}

// run keeps the routing in step with the cluster and the catalogs with their
// databases, until ctx ends.
func (sh *sessions) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { sh.catalogs.run(ctx) })
	wg.Go(func() { sh.ddlWatch.run(ctx) })
	wg.Go(func() { sh.listenHub.run(ctx) })
	wg.Go(func() { sh.enforceLimits(ctx) })
	wg.Go(func() { sh.notifyCommitWaits(ctx) })
	wg.Go(func() { sh.logins.run(ctx) })
	wg.Go(func() { sh.databases.run(ctx) })
	lapse := time.NewTimer(0)
	defer lapse.Stop()
	var announced primaryPause
	probed := make(map[string]time.Time)
	for {
		changed, leased := sh.cluster.Changed(), sh.lease.Changed()
		var seen <-chan struct{}
		if sh.observationsChanged != nil {
			seen = sh.observationsChanged()
		}
		announced = sh.announcePause(announced)
		sh.reportFreeSlots(probed)
		if remaining := sh.updateRouting(); remaining > 0 {
			lapse.Reset(remaining)
		} else {
			lapse.Stop()
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-leased:
		case <-seen:
		case <-sh.configChanged:
		case <-lapse.C:
		}
	}
}

// needsSchema reports that wrong answers are possible when DDL goes unseen: server connections
// go from one session to another, or reads go to standbys.
func (sh *sessions) needsSchema() bool {
	cfg := &sh.cfg.Load().Balance
	return sh.statements != nil ||
		cfg.Mode != lb.ModeOff && cfg.Consistency != lb.ConsistencyPrimary && len(sh.cluster.State().Backends) > 1
}

// route computes the routing and returns for how long it holds; 0: until something
// changes. That a lease has run out is for the clock to say.
func (sh *sessions) updateRouting() time.Duration {
	state := sh.cluster.State()
	r := &routing{standbys: lb.UsableStandbys(state, sh.observed(), sh.cfg.Load().Balance.MaxLag)}
	r.readOnlyStandbys = lb.CurrentStandbys(state, sh.observed(), sh.cfg.Load().Balance.MaxLag)
	r.all = slices.Clone(r.standbys)
	var remaining time.Duration
	r.commitsWait = state.Sync.Method != cluster.SyncNone || sh.observed()[state.Primary].SyncNames != ""
	if b := upPrimary(state); b != nil {
		remaining = max(sh.lease.Left(b.Name), 0)
		switch {
		case remaining == 0:
		case state.PrimaryBlocked():
			r.primary = primaryBlocked
		default:
			r.primary, r.primaryWeight = primaryOpen, b.Weight
			r.all = append(r.all, lb.Candidate{Name: b.Name, Weight: b.Weight, Primary: true})
		}
	}
	r.standbyWeight = lb.TotalWeight(r.standbys)
	sh.metrics.configure(state.Backends)
	sh.routing.Store(r)
	return remaining
}

// keepRoom tells the pools what each probe has found out about the slots of its server. probed is when the last one
// of each backend was.
func (sh *sessions) reportFreeSlots(probed map[string]time.Time) {
	for name, o := range sh.observed() {
		if o.Slots > 0 && o.At.After(probed[name]) {
			probed[name] = o.At
			sh.pools.KeepRoom(name, o.Slots, o.FreeSlots)
		}
	}
}

// shutDown tells every session to end as soon as it is idle.
func (sh *sessions) shutDown(raw []byte) {
	sh.shutdown.Store(&raw)
	for _, s := range sh.all() {
		s.recheck()
	}
}

// end ends every session at once, whatever it does, and tells its client.
func (sh *sessions) endAll() {
	for _, s := range sh.all() {
		s.end(s.shutdownError)
	}
}

func (sh *sessions) add(s *clientSession) {
	s.clock.since.Store(monotonic())
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.mu.byID[s.id] = s
}

func (sh *sessions) remove(s *clientSession) {
	sh.mu.Lock()
	delete(sh.mu.byID, s.id)
	sh.mu.Unlock()
	sh.switchoverDrain.sessionEnded(s)
}

// all returns the sessions in the order of their start.
func (sh *sessions) all() []*clientSession {
	sh.mu.Lock()
	all := slices.AppendSeq(make([]*clientSession, 0, len(sh.mu.byID)), maps.Values(sh.mu.byID))
	sh.mu.Unlock()
	slices.SortFunc(all, func(a, b *clientSession) int { return int(int64(a.id) - int64(b.id)) })
	return all
}

// setLimits puts other entries in force, also for the sessions that there are; clients
// beyond a max_clients that is smaller now stay.
func (sh *sessions) setLimits(entries []LimitConfig) {
	sh.limits.Store(newLimits(entries))
	sh.limitsChanged.Set()
}

// enter counts a client for limits[].max_clients.
func (sh *sessions) enter(c *client) error {
	err := sh.counts.enter(sh.limits.Load(), c.User, c.Database)
	if err != nil {
		sh.metrics.limited(limitMaxClients)
	}
	return err
}

// committing returns the server processes of the primary that commit for a session.
func (sh *sessions) committingPIDs() (pids []uint32) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	for _, s := range sh.mu.byID {
		if pid := s.env.commit.pid.Load(); pid != 0 {
			pids = append(pids, pid)
		}
	}
	return pids
}

// onPrimary has connections opened to the present primary, beside the pools.
func primaryOpener[C, For any](sh *sessions, open func(context.Context, *backend.Connector, cluster.Backend, backend.Term, For) (C, error)) func(context.Context, For) (C, error) {
	return func(ctx context.Context, of For) (conn C, err error) {
		state := sh.cluster.State()
		b := state.Backend(state.Primary)
		if b == nil {
			return conn, pool.ErrRetryable
		}
		t, err := sh.pools.Term(*b)
		if err != nil {
			return conn, err
		}
		return open(ctx, sh.connector, *b, termOf(t), of)
	}
}

// reconfigure puts another configuration in force, also for the routing.
func (sh *sessions) reconfigure(cfg *Config) {
	sh.cfg.Store(cfg)
	sh.configChanged.Set()
}

// balance puts another balancing in force. What the old classifier knows is lost.
func (sh *sessions) setBalancing(cfg lb.Config, c *lb.Classifier, r *lb.Redirects) {
	sh.classifier.Store(c)
	sh.redirects.Store(r)
	sh.catalogs.configure(cfg)
}

// runLoops runs the loops until ctx ends.
func (sh *sessions) runLoops(ctx context.Context) error {
	var g errgroup.Group
	for _, l := range sh.loops {
		g.Go(func() error { return l.Run(ctx) })
	}
	return g.Wait()
}

// leastLoop returns the event loop that serves fewest connections.
func (sh *sessions) leastLoadedLoop() *eventLoop {
	return slices.MinFunc(sh.loops, func(a, b *eventLoop) int { return cmp.Compare(a.Conns(), b.Conns()) })
}
