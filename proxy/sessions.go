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

// sessions holds the list of all sessions and the state that they share.
type sessions struct {
	cfg      atomic.Pointer[Config] // active configuration; replaced on reload
	cluster  Cluster
	lease    pool.Lease
	observed func() map[string]cluster.Observation
	// returns a channel that is closed on new health check results; may be nil
	observationsChanged func() <-chan struct{}
	requestProbe        func(backend string)
	stillRunning        func(ctx context.Context, backend string, began uint64) bool
	sampler             Sampler
	pools               *pool.Pool
	loops               []*eventLoop  // created by Server.Run before it accepts clients
	sessionEnded        func(*client) // called when a clientSession has ended completely
	cancels             *cancelRegistry
	connector           *backend.Connector
	statements          *session.Statements // shared prepared statements; nil in session mode
	classifier          atomic.Pointer[lb.Classifier]
	// denials is incremented when a statement is barred from standbys after failing on one, and again when
	// that ban expires.
	denials          atomic.Uint64
	redirects        atomic.Pointer[lb.Redirects]
	catalogs         *catalogs
	ddlWatch         *ddlWatch
	listenHub        *listenHub
	visibility       *visibilityChecker
	lastWrites       *lastWrites
	writes           *writeTracker
	primaryOnlyReads verdictDenylist // first queries of read-only transactions that a standby could not finish
	noLastVal        verdictDenylist // statements after which querying lastval failed
	switchoverDrain  *switchoverDrain
	metrics          *metrics
	databases        *databaseStats
	health           func(backend string) HealthStats
	version          string // pgproxy's version
	log              *slog.Logger
	logins           *loginLog
	consoles         consoles

	firstID       uint64 // session IDs of this process start after this random value
	lastID        atomic.Uint64
	suspectErrors atomic.Uint64 // number of errors that suggest that the primary cannot write
	routing       atomic.Pointer[routing]
	addrDrain     atomic.Pointer[addrDrain]
	paused        atomic.Bool            // true if the primary is paused and every session has applied the pause
	limits        atomic.Pointer[limits] // replaced by setLimits
	limitsChanged notify.Signal          // wakes enforceLimits
	configChanged notify.Signal          // wakes run to recompute the routing
	counts        *clientCounts
	shutdown      atomic.Pointer[[]byte] // encoded ErrorResponse for idle sessions; nil until shutdown

	roundRobin         lb.WeightedRoundRobin // picks among all servers for a session's first read
	standbyRoundRobin  lb.WeightedRoundRobin // picks among the standbys
	readOnlyRoundRobin lb.WeightedRoundRobin // picks among the standbys that serve read-only sessions
	starting           func() int            // returns the number of clients that have not authenticated yet

	mu struct {
		sync.Mutex
		byID map[uint64]*clientSession
	}
}

// idRange is the spacing of the starting points for session IDs. Each process starts at a random multiple of
// it, so an ID is very unlikely to match a session on another member or after a restart. The multiples are
// chosen to keep IDs below 2^53, because some JSON parsers cannot represent larger integers exactly.
const idRange = 1e6

// newSessions creates the state that sessions share. No background work starts until run is called.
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

// routing is the immutable view of the cluster that load balancing uses. It is rebuilt when its inputs
// change, not for each statement.
type routing struct {
	standbys         []lb.Candidate // standbys that may receive load-balanced reads
	readOnlyStandbys []lb.Candidate // standbys that may serve read-only sessions
	all              []lb.Candidate // the standbys for load-balanced reads, plus the primary if it is usable
	standbyWeight    int
	primaryWeight    int
	commitsWait      bool // true if commits wait for synchronous standbys
	primary          primaryAvailability
}

// primaryAvailability says whether sessions can use the primary.
type primaryAvailability uint8

const (
	// primaryAbsent means that no primary is up or that this member has no lease on it. The WAL position of
	// recent writes is then unknown.
	primaryAbsent  primaryAvailability = iota
	primaryBlocked                     // the primary accepts no new work, so its share of the reads goes to standbys
	primaryOpen
)

// upPrimary returns the primary, or nil if there is none or its status is not up.
func upPrimary(state *cluster.State) *cluster.Backend {
	if b := state.Backend(state.Primary); b != nil && b.Status == cluster.StatusUp {
		return b
	}
	return nil
}

// run starts the background tasks that sessions share, and keeps the routing up to date with the cluster
// state. It returns when ctx is canceled.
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

// needsSchema reports whether unnoticed DDL could cause wrong results. That is the case if sessions share
// server connections or if reads can go to standbys.
func (sh *sessions) needsSchema() bool {
	cfg := &sh.cfg.Load().Balance
	return sh.statements != nil ||
		cfg.Mode != lb.ModeOff && cfg.Consistency != lb.ConsistencyPrimary && len(sh.cluster.State().Backends) > 1
}

// updateRouting recomputes the routing. It returns the remaining time of the lease, or 0 if there is none.
// The caller must call it again after that time, because the expiry of a lease is not signaled.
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

// reportFreeSlots tells the pool how many connection slots each server has, in total and free, according to
// its latest health probe. probed holds the time of each server's last reported probe, so that none is
// reported twice.
func (sh *sessions) reportFreeSlots(probed map[string]time.Time) {
	for name, o := range sh.observed() {
		if o.Slots > 0 && o.At.After(probed[name]) {
			probed[name] = o.At
			sh.pools.KeepRoom(name, o.Slots, o.FreeSlots)
		}
	}
}

// shutDown makes every session end as soon as it is idle. raw is the ErrorResponse for the clients.
func (sh *sessions) shutDown(raw []byte) {
	sh.shutdown.Store(&raw)
	for _, s := range sh.all() {
		s.recheck()
	}
}

// endAll ends every session immediately, even a busy one, and sends its client an error.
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

// all returns all sessions, oldest first.
func (sh *sessions) all() []*clientSession {
	sh.mu.Lock()
	all := slices.AppendSeq(make([]*clientSession, 0, len(sh.mu.byID)), maps.Values(sh.mu.byID))
	sh.mu.Unlock()
	slices.SortFunc(all, func(a, b *clientSession) int { return int(int64(a.id) - int64(b.id)) })
	return all
}

// setLimits applies new `limits` entries to all sessions, including existing ones. Clients in excess of a
// reduced max_clients stay connected.
func (sh *sessions) setLimits(entries []LimitConfig) {
	sh.limits.Store(newLimits(entries))
	sh.limitsChanged.Set()
}

// enter counts a client toward limits[].max_clients, or returns an error if that limit is reached.
func (sh *sessions) enter(c *client) error {
	err := sh.counts.enter(sh.limits.Load(), c.User, c.Database)
	if err != nil {
		sh.metrics.countLimitExceeded(limitMaxClients)
	}
	return err
}

// committingPIDs returns the IDs of the primary's processes that may be committing for a session of this
// member.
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

// primaryOpener returns a function that opens an unpooled connection to the current primary by calling open.
// The connection belongs to the primary's current term, so it is covered by this member's lease.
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

// reconfigure stores a new configuration and triggers an update of the routing.
func (sh *sessions) reconfigure(cfg *Config) {
	sh.cfg.Store(cfg)
	sh.configChanged.Set()
}

// setBalancing applies a new load balancing configuration. The cache of the old classifier is lost.
func (sh *sessions) setBalancing(cfg lb.Config, c *lb.Classifier, r *lb.Redirects) {
	sh.classifier.Store(c)
	sh.redirects.Store(r)
	sh.catalogs.configure(cfg)
}

// runLoops runs the event loops until ctx is canceled.
func (sh *sessions) runLoops(ctx context.Context) error {
	var g errgroup.Group
	for _, l := range sh.loops {
		g.Go(func() error { return l.Run(ctx) })
	}
	return g.Wait()
}

// leastLoadedLoop returns the event loop with the fewest connections.
func (sh *sessions) leastLoadedLoop() *eventLoop {
	return slices.MinFunc(sh.loops, func(a, b *eventLoop) int { return cmp.Compare(a.Conns(), b.Conns()) })
}
