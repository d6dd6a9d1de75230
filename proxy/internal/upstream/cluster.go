package upstream

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/network/hostnames"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/cancel"
	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
	"github.com/pgproxy/pgproxy/proxy/internal/consistency"
	"github.com/pgproxy/pgproxy/proxy/internal/listen"
	"github.com/pgproxy/pgproxy/proxy/internal/prepare"
	"github.com/pgproxy/pgproxy/proxy/internal/room"
	"github.com/pgproxy/pgproxy/proxy/internal/stats"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// Source provides the replicated state of a cluster.
type Source interface {
	// State returns the latest cluster state, which is never nil.
	State() *cluster.State
	// Changed returns a channel that is closed when a newer state becomes available.
	Changed() <-chan struct{}
}

// Sampler provides the WAL positions that read-your-writes consistency needs.
type Sampler interface {
	Samples() *cluster.Samples
	Mark() uint64
	Request()
	Hurry(standby string, round uint64)
	Stalled() bool
	CloseIdle(unused time.Duration)
	Changed() <-chan struct{}
}

// Deps holds the dependencies of a Cluster. proxy.Deps describes those that have no comment here.
type Deps struct {
	Source
	Lease               pool.Lease
	Nudge               func()
	Observations        func() map[string]cluster.Observation
	ObservationsChanged func() <-chan struct{}
	Vitals              func(backend string) cluster.Vitals
	StandbyCluster      func() bool
	RequestProbe        func(backend string)
	LoggedIn            func(address string, pid uint32)
	OtherMembers        func() []string
	Nearby              func(netip.Addr) bool
	AskForRoom          func(ctx context.Context, member string, request []byte) error
	WatchSetting        func(name string)
	StillRunning        func(ctx context.Context, backend string, began uint64) bool
	Sampler             Sampler
	Names               *hostnames.Cache
	Secret              []byte
	Log                 *slog.Logger

	// Connect opens a pooled connection. See pool.Deps.
	Connect func(context.Context, cluster.Backend, *pool.PrimaryTerm, *pool.Request) (*pool.BackendConn, error)
	// Dial and BelowTLS provide the sockets of all server connections. See backend.Deps.
	Dial     func(ctx context.Context, network, address string) (net.Conn, error)
	BelowTLS func(net.Conn) net.Conn
	// Builtins is shared by all clusters of the process. See backend.Deps.
	Builtins *lb.Builtins
	// CommittingPIDs returns the processes of the primary that may be committing for a session.
	CommittingPIDs func() []uint32
	// EndReplaced ends the sessions that Connector.Replaced reports. It may be nil.
	EndReplaced func(ctx context.Context, primary cluster.Backend) error
	// ReplayBlocked makes the sessions leave a standby whose WAL replay waits for a lock.
	ReplayBlocked func(standby string, o cluster.Observation)
	// WithoutPrimary is called after each update of the routing while the primary is absent.
	WithoutPrimary func()
	// ServerStopping makes the sessions leave a server that has been in a smart shutdown since the given time. It reports
	// whether all have left.
	ServerStopping func(backend string, since time.Time) bool
	// StateChanged is called before each update of the routing, so that sessions can react to a pause.
	StateChanged func()
}

// Settings is the configuration of a Cluster, with all files already read. It is immutable.
type Settings struct {
	Member     string // name of this member
	Login      *backend.Rules
	BackendTLS backend.TLSConfig
	HBA        *auth.HBA
	IdentMap   *auth.IdentMap
	AuthCache  time.Duration
	Pools      pool.Settings
	Balance    lb.Config
	Classifier *lb.Classifier
	Redirects  *lb.Redirects
	Prepare    *prepare.Rules // nil if pool.prepare is empty
	// PrepareUntimed is true if prepared reads are not timed, so that no statement falls back. Only tests set it.
	PrepareUntimed bool
	// PrepareAtOnce is true if statements need not repeat, and constants need not vary. Only tests set it.
	PrepareAtOnce bool
	// KeepListening is true if sessions that have run LISTEN survive the loss of the primary.
	KeepListening bool
	// NoFallback is true if read-only sessions must use a standby within balance.max_lag.
	NoFallback bool
}

// Cluster is one primary with its standbys, as this process uses them. It is safe for concurrent use.
type Cluster struct {
	// LDAPCertificates has the faults of the LDAP servers' certificates. Use clears them, because the rules may change.
	LDAPCertificates certfile.Watch

	Deps
	Pools     *pool.Pool
	Connector *backend.Connector
	Cancels   *cancel.Sender
	Room      *room.Keeper
	Metrics   *stats.Metrics

	// Auth authenticates clients with the verifiers that Verifiers caches. Accounts looks up a role and a
	// database; it is Connector.Access except in tests.
	Auth      *auth.Authenticator
	Verifiers *auth.Store
	Accounts  func(ctx context.Context, name auth.AccountName) *auth.Access

	Routing            atomic.Pointer[Routing] // nil until Run has started
	RoundRobin         lb.WeightedRoundRobin   // picks among all servers for a session's first read
	StandbyRoundRobin  lb.WeightedRoundRobin   // picks a session's first standby
	ShardRoundRobins   []lb.WeightedRoundRobin // pick its later ones, which may be needed for each read; one per shard of Metrics
	ReadOnlyRoundRobin lb.WeightedRoundRobin   // picks among the standbys that serve read-only sessions
	Visibility         *consistency.VisibilityChecker
	LateStandbys       consistency.LateStandbys
	Relief             consistency.Relief
	ReadMoves          consistency.MoveLimit
	Conflicts          Conflicts

	Statements       *core.Statements // prepared statements that sessions share in transaction mode
	Plans            prepare.Plans    // statements that are slower when pool.prepare prepares them
	PrimaryOnlyReads Denylist         // first queries of read-only transactions that a standby could not finish
	NoLastVal        Denylist         // statements after which querying lastval failed
	Catalogs         *catalog.Cache
	SchemaWatch      *catalog.Watch

	settings          atomic.Pointer[Settings]
	settingsChanged   notify.Signal
	sharesConnections atomic.Bool // true after the first session in transaction mode
	cut               atomic.Bool // see SetCut
	// denials is incremented when a statement is barred from standbys after failing on one, and again when
	// that ban expires.
	denials    atomic.Uint64
	listeners  *listen.Hub
	lastWrites *consistency.LastWrites
	writes     *consistency.WriteTracker
	sights     *prepare.Sights
	unfit      *prepare.Unfit

	mu struct {
		sync.Mutex
		databases     map[string]*Database
		crashWarnings map[string]time.Time // by backend; see NoteCrashWarning
	}
}

// New creates a Cluster. It opens no connections and starts no background work.
func New(s *Settings, deps Deps) (*Cluster, error) {
	c := &Cluster{
		Deps: deps, Metrics: stats.New(), Statements: core.NewStatements(),
		settingsChanged: notify.NewSignal(), lastWrites: consistency.NewLastWrites(), sights: new(prepare.Sights), unfit: new(prepare.Unfit),
	}
	c.ShardRoundRobins = make([]lb.WeightedRoundRobin, c.Metrics.Shards())
	c.settings.Store(s)
	c.mu.databases, c.mu.crashWarnings = make(map[string]*Database), make(map[string]time.Time)
	c.Connector = backend.New(s.Login, c.connectorDeps())
	c.Accounts = c.Connector.Access
	c.Verifiers = auth.NewStore(auth.StoreConfig{
		AuthQuery: c.Connector.Role, TTL: s.AuthCache, KeyChanged: func(user string) { c.Pools.Retry(user) }, MaxAuthQueries: backend.MaxAuthQueries,
		Timeout: backend.RoleTimeout,
	})
	if err := c.UseVerifiers(c.Verifiers); err != nil {
		return nil, err
	}
	c.Pools = pool.New(s.Pools, pool.Deps{
		Cluster: deps.Source, Lease: deps.Lease, Connect: deps.Connect, RequestProbe: deps.RequestProbe, Nudge: deps.Nudge, Log: deps.Log,
		GoesOn: func(ctx context.Context, backend string, began uint64) bool {
			return c.StillRunning(ctx, backend, began)
		},
		WaitedIn: c.Metrics.PoolWaited,
	})
	c.Cancels = cancel.NewSender(c.State, c.Connector, deps.Log)
	c.writes = consistency.NewWriteTracker(func() uint64 { return c.Sampler.Mark() })
	c.Visibility = consistency.NewVisibilityChecker(c.State, c.Connector, deps.CommittingPIDs)
	c.Catalogs = catalog.NewCache(s.Balance, c.Connector.Catalog, deps.Log)
	c.Catalogs.OnForget, c.Catalogs.Check, c.Catalogs.Ping = c.Connector.ForgetCatalog, c.checkCatalog, c.Connector.PrimaryResponds
	if c.Sampler != nil { // a Server that sends no reads to standbys needs none
		c.Catalogs.Mark = c.Sampler.Mark
	}
	c.SchemaWatch = catalog.NewWatch(c.Catalogs, primaryOpener(c, catalog.OpenListener), c.Changed, c.needsSchema, c.Connector.MonitorUser, deps.Log)
	c.Room = room.New(room.Deps{
		Pools: c.Pools, Connector: c.Connector, Watch: c.SchemaWatch, CloseSampler: func() { c.closeSampler(0) },
		Others: deps.OtherMembers, Ask: deps.AskForRoom, Log: deps.Log,
	})
	c.listeners = listen.NewHub(primaryOpener(c, listen.Open), c.Changed, deps.Lease.Changed, func() bool { return c.Settings().KeepListening }, deps.Log)
	return c, nil
}

// UseVerifiers creates Auth with the verifiers in store. It must not be called while clients log in.
func (c *Cluster) UseVerifiers(store *auth.Store) (err error) {
	s := c.Settings()
	c.Auth, err = auth.NewAuthenticator(auth.AuthenticatorConfig{
		HBA: s.HBA, IdentMap: s.IdentMap, Store: store, Users: c.Connector.Users, MockSecret: auth.MockSecret(c.Secret),
		Directory: auth.Directory{
			Groups: c.Connector.Groups, Refusal: c.Connector.MonitorRefusal, Unverified: c.Connector.Unverified, Certificates: &c.LDAPCertificates,
			Restoring: func() bool { return c.State().Restore != nil }, Nearby: c.Nearby,
		},
	})
	return err
}

// Settings returns the active settings.
func (c *Cluster) Settings() *Settings { return c.settings.Load() }

// Use applies new settings. New clients are authenticated by the new rules. Existing sessions get the new
// limits, weights and routing immediately. Only one goroutine at a time may call Use.
func (c *Cluster) Use(s *Settings) {
	c.LDAPCertificates.Reset()
	old := c.settings.Swap(s)
	c.settingsChanged.Set()
	c.Auth.SetRules(s.HBA, s.IdentMap)
	c.Verifiers.SetTTL(s.AuthCache)
	if !c.Connector.Use(s.Login) {
		c.Verifiers.Forget()
	}
	if old.BackendTLS != s.BackendTLS {
		for _, b := range c.State().Backends {
			c.Pools.CloseIdle(b.Name)
		}
	}
	c.Pools.Configure(s.Pools)
	c.Catalogs.Configure(s.Balance)
}

// Run does the background work until ctx is canceled, and then closes all server connections. The sessions must
// have ended by then.
func (c *Cluster) Run(ctx context.Context) {
	background, stop := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	for _, run := range []func(context.Context){c.Pools.Run, c.Catalogs.Run, c.SchemaWatch.Run, c.listeners.Run, c.endStatsPeriods, c.closeIdle} {
		wg.Go(func() { run(background) })
	}
	c.followState(ctx)
	c.Visibility.Wait()
	c.Connector.Close()
	c.Cancels.Close()
	stop()
	wg.Wait()
	c.Room.Close()
}

// followState keeps the routing up to date until ctx is canceled.
func (c *Cluster) followState(ctx context.Context) {
	lapse := time.NewTimer(0)
	defer lapse.Stop()
	probed, blocked, left := make(map[string]time.Time), make(map[string]time.Time), make(map[string]time.Time)
	for wasCut := false; ; {
		changed, leased, cut := c.Changed(), c.Lease.Changed(), c.cut.Load()
		var seen <-chan struct{}
		if c.ObservationsChanged != nil {
			seen = c.ObservationsChanged()
		}
		c.StateChanged()
		c.reportProbes(probed)
		if remaining := c.UpdateRouting(); remaining > 0 {
			lapse.Reset(remaining)
		} else {
			lapse.Stop()
		}
		if cut && !wasCut {
			c.Pools.AbandonPrimary() // after UpdateRouting, so that interrupted reads are retried on a standby
		}
		wasCut = cut
		c.reportBlockedStandbys(blocked)
		c.leaveStoppingServers(left)
		if c.Availability() == PrimaryAbsent {
			c.WithoutPrimary()
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-leased:
		case <-seen:
		case <-c.settingsChanged:
		case <-lapse.C:
		}
	}
}

// endStatsPeriods takes a snapshot of each database's counters in every stats.Period, until ctx is canceled.
func (c *Cluster) endStatsPeriods(ctx context.Context) {
	period := time.NewTicker(stats.Period)
	defer period.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-period.C:
			for _, d := range c.Databases() {
				d.Stats.EndPeriod(now)
			}
		}
	}
}

// NoteTransactionMode records that a session uses transaction mode, whatever the cluster's pool.mode is.
func (c *Cluster) NoteTransactionMode() {
	if !c.sharesConnections.Load() {
		c.sharesConnections.Store(true)
	}
}

// needsSchema reports whether unnoticed DDL could cause wrong results. That is the case if sessions share
// server connections, if reads can leave their transaction, or if reads can go to standbys.
func (c *Cluster) needsSchema() bool {
	s := c.Settings()
	return s.Pools.Mode == pool.Transaction || c.sharesConnections.Load() || s.Balance.Transactions == lb.TransactionsUntilWrite ||
		s.Balance.Mode != lb.ModeOff && s.Balance.Consistency != lb.ConsistencyPrimary && len(c.State().Backends) > 1
}

// connectorDeps returns the dependencies for package backend.
func (c *Cluster) connectorDeps() backend.Deps {
	return backend.Deps{
		State:        c.State,
		Observations: c.Observations,
		BeyondCut:    func(b cluster.Backend) bool { return c.cut.Load() && !c.Observations()[b.Name].Alive },
		Term: func(b cluster.Backend) (backend.Term, error) {
			t, err := c.Pools.Term(b)
			return TermOf(t), err
		},
		PasswordRefused: func(user string) { c.Verifiers.Invalidate(user) },
		// The probe alone is a poor witness: a lost connection causes one, and a process that is sending gets no warning.
		CrashWarning: c.NoteCrashWarning,
		MakeRoom: func(backend string, as auth.AccountName, code, routine string) bool {
			return c.Pools.MakeRoom(backend, pool.User{Database: as.Database, Name: as.User}, code, routine)
		},
		Names:       c.Names,
		Builtins:    c.Builtins,
		LoggedIn:    c.LoggedIn,
		CheckServer: c.checkServer,
		EndReplaced: c.EndReplaced,
		BelowTLS:    c.BelowTLS,
		Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			return c.Dial(ctx, network, address)
		},
		Log: c.Log,
	}
}

// TermOf converts t to a backend.Term. It maps a nil pointer, which stands for a connection to a standby, to
// a nil interface.
func TermOf(t *pool.PrimaryTerm) backend.Term {
	if t == nil {
		return nil
	}
	return t
}

// primaryOpener returns a function that opens an unpooled connection to the current primary by calling open.
// The connection belongs to the primary's current term, so it is covered by this member's lease.
func primaryOpener[C, For any](c *Cluster, open func(context.Context, *backend.Connector, cluster.Backend, backend.Term, For) (C, error)) func(context.Context, For) (C, error) {
	return func(ctx context.Context, of For) (conn C, err error) {
		state := c.State()
		b := state.Backend(state.Primary)
		if b == nil {
			return conn, pool.ErrRetryable
		}
		t, err := c.Pools.Term(*b)
		if err != nil {
			return conn, err
		}
		return open(ctx, c.Connector, *b, TermOf(t), of)
	}
}
