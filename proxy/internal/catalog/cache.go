package catalog

import (
	"context"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// Cache holds the functions and relations of each database in use, and reloads them in the background.
type Cache struct {
	// Load reads the catalog of a database. It returns the previous *lb.Catalog if nothing has changed.
	// behind is true if the catalog came from a standby, which may not have replayed the latest DDL. Calls
	// for the same database never overlap.
	Load func(ctx context.Context, database string) (cat *lb.Catalog, behind bool, err error)
	// Check returns the last result of Load if it can confirm, without a login to the database, that it has all DDL from
	// before since. Otherwise it returns nil. If borrow is true, it may use a pooled connection. Calls for the same
	// database overlap neither each other nor those of Load.
	Check func(ctx context.Context, database string, since time.Time, borrow bool) (*lb.Catalog, error)
	// Ping reports whether the primary responds to a query that began at since or later. It returns within about a second.
	Ping      func(ctx context.Context, since time.Time) bool
	refresh   atomic.Int64  // balance.catalog_refresh, as a time.Duration
	memory    atomic.Int64  // balance.catalog_memory, in bytes
	expire    atomic.Bool   // the argument of the last Tick
	grown     notify.Signal // set when a catalog has grown or the memory limit may have changed
	log       *slog.Logger
	requested notify.Signal // set when mu.requests has grown
	// A periodic load needs one of periodicLoads before it may wait for one of loads. It exchanges both for one of slowLoads.
	loads, periodicLoads, slowLoads, checks places
	// Watch is called periodically while a database is in use. It reports whether a connection is listening
	// for DDL in that database, or is about to. It does not block.
	Watch func(*Entry) bool
	// OnForget is called when a database's catalog is dropped, so that Load can free its own data about that
	// database.
	OnForget func(database string)
	// Mark returns the number of the most recently started round of WAL position sampling.
	Mark    func() uint64
	present presence // sessions of all databases

	mu struct {
		sync.Mutex
		entries  []*Entry                // only ever appended to
		requests []func(context.Context) // refreshes and inquiries that Run must start
	}
}

// Schema is an immutable snapshot of a database's catalog and of how far that catalog can be trusted.
type Schema struct {
	Catalog *lb.Catalog // most recently loaded catalog; nil if none is loaded
	// Version increases each time the database's catalog or its trust level is republished. It is never 0.
	Version uint64
	Trust   Trust
	// Round is the first round of WAL position sampling that began after this version was published. A standby
	// that has replayed its position has all schema changes that the catalog has.
	Round uint64
	// Unconfirmed is true if the catalog is outdated although no DDL has been reported since it was loaded: it has expired
	// or was dropped, or its database has been resting.
	Unconfirmed bool
	// Silent is true if the catalog stays unconfirmed while the primary does not respond.
	Silent bool
}

// Trust says how certain it is that a cached catalog matches the database.
type Trust uint8

const (
	// TrustUnwatched means that DDL in this database is not reported, so the catalog is refreshed
	// periodically.
	TrustUnwatched Trust = iota
	// TrustProven means that a connection has been listening for DDL since before the catalog was loaded, and
	// has received no notification.
	TrustProven
	// TrustListenerLost means that the connection that listened for DDL has ended, so DDL may have gone
	// unnoticed. A new connection is expected soon.
	TrustListenerLost
	// TrustExpired means that DDL in this database is not reported, and that the catalog is older than maxAge.
	TrustExpired
	// TrustChanged means that DDL has run since the catalog was loaded.
	TrustChanged
	// TrustNewSettings means that DDL has run since the catalog was loaded, and that it may have added code
	// that changes session settings, such as a function that runs SET. The cached catalog does not know about
	// those settings.
	TrustNewSettings
)

// Outdated reports whether DDL must be assumed to have run since the catalog was loaded.
func (t Trust) Outdated() bool { return t >= TrustExpired }

// MayMissSettings reports whether the database may have new code that changes session settings, such as a
// function that runs SET, which the cached catalog does not know about.
func (t Trust) MayMissSettings() bool { return t == TrustNewSettings || t == TrustListenerLost }

// Waiter is a session that waits for an attempt to load a catalog.
type Waiter interface {
	// Recheck is called after the attempt. It may write to the session's client.
	Recheck()
}

// Entry is the cached catalog of one database, with the state needed to keep it current.
type Entry struct {
	cache        *Cache
	database     string
	current      atomic.Pointer[Schema] // never nil; replaced only while mu is held
	lastAttempt  atomic.Int64           // monotonic time at which the last load attempt ended
	lastDuration atomic.Int64           // duration of the last attempt that no standby has answered
	confirmed    atomic.Int64           // monotonic time up to which the catalog is known to have all DDL; 0 before the first load
	used         atomic.Bool            // a session has relied on the catalog since the last refresh began
	queued       atomic.Bool
	firstAttempt chan struct{} // closed after the first load attempt
	watchStarted chan struct{} // closed when the first attempt to listen for DDL has succeeded or failed
	lastUsed     atomic.Int64  // monotonic time of the last use, accurate to lastUsedResolution
	problem      atomic.Uint32 // the watchProblem that was recorded last
	watching     atomic.Bool   // true while Watch has or is opening a connection to this database
	// stopWatching ends the watch of this database. It is set before watching becomes true.
	stopWatching atomic.Pointer[context.CancelFunc]

	present presence      // sessions of this database
	state   atomic.Uint32 // awake, resting or waking
	// resumed points to a channel that is closed after the first load attempt that follows a rest. It is nil if
	// no such attempt is outstanding.
	resumed atomic.Pointer[chan struct{}]

	attempts atomic.Uint64 // number of load attempts, including failed ones
	loads    atomic.Uint64 // number of successful loads
	failing  atomic.Bool   // the last two load attempts have failed

	// loading points to a channel that is closed when the running load ends. It is nil if no load is running.
	loading atomic.Pointer[chan struct{}]

	loadAwaited notify.Signal // set when a session waits for the next load attempt, to make it start sooner
	hurry       notify.Signal // set when the next or the pending refresh is urgent

	mu struct {
		sync.Mutex
		changes uint64 // number of DDL notifications so far
		// lastDDL is the value that changes had after the last call of Invalidate. installed is its value at the start of
		// the last successful refresh.
		lastDDL, installed uint64
		// newSettings is the value that changes had after the last DDL that may have added code that changes
		// session settings.
		newSettings uint64
		listening   uint64              // ID of the connection that listens for DDL; 0 if there is none
		gapUntil    time.Time           // time until which a lost DDL listener is expected to be replaced
		waiters     map[Waiter]struct{} // sessions to recheck after the next load attempt
		inquiry     inquiry
	}

	// The queued flag acts as a lock for failures: only the goroutine that handles the queued load may use it.
	failures int // consecutive failed load attempts
}

const (
	// minLoadInterval is the usual minimum time between two loads of one catalog. The interval doubles with
	// each failure, at most six times.
	minLoadInterval = 250 * time.Millisecond
	// maxLoadInterval caps the minimum delay between two successful loads of a catalog. That delay grows with
	// the duration of a load, so that a server does not spend all its time reading a large catalog after each
	// DDL statement.
	maxLoadInterval = 2 * time.Second
	// ddlDebounce is how long a load waits for further DDL, and for a duplicate notification. DDL that passes
	// through this member is reported twice: by the session and by the event trigger.
	ddlDebounce = 5 * time.Millisecond
	// catalogWait is how long the first sessions of a database wait for its catalog to be loaded.
	catalogWait = 2 * time.Second
	// maxListenerGap is how long pgproxy expects a lost connection that listened for DDL to be reopened.
	// During that time the catalog's trust level is TrustListenerLost.
	maxListenerGap = 10 * time.Second
	// watchIdle is how long after its last use a database still counts as in use and is watched for DDL.
	watchIdle = 10 * time.Minute
	// lastUsedResolution is the granularity with which the last use of a database is recorded.
	lastUsedResolution = time.Second
)

// NewCache returns an empty Cache that reads catalogs with load. Nothing is loaded until Run is called.
func NewCache(cfg lb.Config, load func(context.Context, string) (*lb.Catalog, bool, error), log *slog.Logger) *Cache {
	c := &Cache{Load: load, log: log, requested: notify.NewSignal(), Watch: func(*Entry) bool { return false }, OnForget: func(string) {}}
	c.grown, c.Mark = notify.NewSignal(), func() uint64 { return 0 }
	c.Check = func(context.Context, string, time.Time, bool) (*lb.Catalog, error) { return nil, nil }
	c.loads, c.periodicLoads, c.checks = make(places, maxCatalogLoads), make(places, maxCatalogLoads-1), make(places, maxChecks)
	c.Ping, c.slowLoads = func(context.Context, time.Time) bool { return true }, make(places, maxSlowLoads)
	c.Configure(cfg)
	return c
}

// Configure applies the configuration section `balance`.
func (c *Cache) Configure(cfg lb.Config) {
	c.refresh.Store(int64(cfg.CatalogRefresh))
	c.memory.Store(int64(cfg.CatalogMemory))
	c.grown.Set()
}

// Add creates the entry of a database, without loading its catalog. It must be called only once for each name.
func (c *Cache) Add(database string) *Entry {
	d := &Entry{cache: c, database: database, firstAttempt: make(chan struct{}), watchStarted: make(chan struct{})}
	d.loadAwaited, d.hurry = notify.NewSignal(), notify.NewSignal()
	d.current.Store(&Schema{Version: 1})
	d.lastUsed.Store(math.MinInt64 / 2) // far in the past, so the database counts as unused
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.entries = append(c.mu.entries, d)
	return d
}

func (c *Cache) entries() []*Entry {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.entries
}

// Current returns the current schema. Unlike Get, it does not count as a use of the database.
func (d *Entry) Current() *Schema { return d.current.Load() }

// Use is like Current, for a session that may rely on earlier verdicts instead of calling Get. It keeps the catalog from
// expiring.
func (d *Entry) Use() *Schema {
	s := d.current.Load()
	if s.Trust != TrustProven && !d.used.Load() {
		d.used.Store(true)
	}
	return s
}

// Attempts returns the number of attempts to load the catalog, including failed ones.
func (d *Entry) Attempts() uint64 { return d.attempts.Load() }

// Loads returns the number of successful loads of the catalog.
func (d *Entry) Loads() uint64 { return d.loads.Load() }

// Failing reports whether the last two attempts to load the catalog have failed.
func (d *Entry) Failing() bool { return d.failing.Load() }

// Changes returns the number of schema changes that have been reported.
func (d *Entry) Changes() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.changes
}

// Loading returns a channel that is closed when the running load ends, or nil if no load is running.
func (d *Entry) Loading() <-chan struct{} {
	if done := d.loading.Load(); done != nil {
		return *done
	}
	return nil
}

// NeedsLoad reports whether a new session has to call AwaitFirstLoad.
func (d *Entry) NeedsLoad() bool { return d.current.Load().Catalog == nil || d.resumed.Load() != nil }

// AwaitFirstLoad waits until the first attempt to load the catalog has ended, for at most catalogWait. If the
// database can be watched for DDL, it starts listening before the load, so that no schema change can fall
// between the two. It does the same, for at most resumeWait, if the database has been resting.
func (d *Entry) AwaitFirstLoad(ctx context.Context) {
	if resumed := d.resumed.Load(); resumed != nil {
		d.awaitResume(ctx, *resumed)
		return
	}
	if d.current.Load().Catalog != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, catalogWait)
	defer cancel()
	d.lastUsed.Store(monotonic.Now())
	if d.cache.Watch(d) {
		select {
		case <-d.watchStarted:
		case <-ctx.Done():
		}
	}
	d.hurry.Set()
	d.RequestLoad()
	select {
	case <-d.firstAttempt:
	case <-ctx.Done():
	}
}

// Get returns the current schema without blocking. It requests a reload if the catalog is old or outdated.
func (d *Entry) Get(now int64) *Schema {
	s := d.Use()
	refresh := d.cache.refresh.Load()
	if s.Trust != TrustProven {
		refresh = min(refresh, int64(unwatchedRefresh))
	}
	if s.Trust.Outdated() || now-d.lastAttempt.Load() > refresh {
		d.wake()
		d.RequestLoad()
	}
	if now-d.lastUsed.Load() > int64(lastUsedResolution) {
		d.lastUsed.Store(now)
		d.cache.Watch(d)
	}
	return s
}

// RequestLoad requests a load of the catalog in the background. It does nothing until a resting database is
// awake, because the catalog is loaded then anyway.
func (d *Entry) RequestLoad() {
	if d.state.Load() != awake || d.queued.Load() || d.queued.Swap(true) {
		return
	}
	// The d.queued flag ensures that each database has at most one load pending or running.
	d.cache.start(func(ctx context.Context) {
		if d.awaitLoadInterval(ctx) {
			(&refresh{Entry: d}).run(ctx)
			// Waking the sessions may write to their clients, so run has released its places first.
			d.recheckWaiters()
		}
	})
}

// start makes Run call work in a goroutine of its own.
func (c *Cache) start(work func(context.Context)) {
	c.mu.Lock()
	c.mu.requests = append(c.mu.requests, work)
	c.mu.Unlock()
	c.requested.Set()
}

// publish makes s the current schema and assigns it the next version. d.mu must be held.
func (d *Entry) publish(s Schema) {
	s.Version, s.Round = d.current.Load().Version+1, d.cache.Mark()+1
	s.Unconfirmed = d.unconfirmed(s.Trust)
	d.mu.inquiry.silent = d.mu.inquiry.silent && s.Unconfirmed
	s.Silent = d.mu.inquiry.silent
	d.current.Store(&s)
	if !s.Unconfirmed {
		d.mu.inquiry.endWait()
	}
}

// unconfirmed returns Schema.Unconfirmed for a catalog with the given trust level. d.mu must be held.
func (d *Entry) unconfirmed(t Trust) bool { return t.Outdated() && d.mu.lastDDL <= d.mu.installed }

// Replace publishes a catalog that did not come from a server. Tests use it to control what sessions see.
func (d *Entry) Replace(cat *lb.Catalog, t Trust) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.confirmed.Store(monotonic.Now())
	if d.mu.installed = d.mu.changes; t > TrustExpired {
		d.mu.changes++
		d.mu.lastDDL = d.mu.changes
	}
	d.publish(Schema{Catalog: cat, Trust: t})
}

// Invalidate marks the catalog as outdated after DDL and requests a reload. Until the reload, a statement
// that cannot be classified without the catalog is treated cautiously: it does not count as a read, and it
// may have left session state on its connection.
func (d *Entry) Invalidate(newSettings bool) {
	d.mu.Lock()
	d.mu.lastDDL = d.mu.changes + 1
	d.outdate(newSettings)
	d.mu.Unlock()
	d.hurry.Set()
	d.wake()
	d.RequestLoad()
}

// outdate marks the catalog as outdated, and so the result of any load that is running. d.mu must be held.
func (d *Entry) outdate(newSettings bool) {
	d.mu.changes++
	s := *d.current.Load()
	// The cached catalog may not know about new code that changes session settings. That code can come from
	// this DDL, or from earlier DDL that has not been loaded yet or was never reported.
	if newSettings || s.Trust.MayMissSettings() {
		d.mu.newSettings = d.mu.changes
		s.Trust = TrustNewSettings
	} else {
		s.Trust = TrustChanged
	}
	d.publish(s)
}

// listenerLost records that the connection that listened for DDL has ended. Schema changes can go unnoticed
// until another connection listens and the catalog has been reloaded.
func (d *Entry) listenerLost() {
	d.mu.Lock()
	if d.mu.listening != 0 {
		d.mu.gapUntil = time.Now().Add(maxListenerGap)
	}
	d.mu.Unlock()
	d.setListener(0)
}

// setListener records the ID of the connection that now listens for DDL, or 0 if none does. DDL may have been
// missed during the change, so the catalog counts as verified (TrustProven) again only after a later load.
func (d *Entry) setListener(connection uint64) {
	d.mu.Lock()
	select {
	case <-d.watchStarted:
	default:
		close(d.watchStarted)
	}
	news := d.mu.listening != connection
	d.mu.listening = connection
	woke := d.state.Swap(awake) != awake
	if woke {
		d.outdate(true)
		d.loadAwaited.Set()
		d.hurry.Set()
	}
	if d.current.Load().Trust == TrustProven {
		d.confirmed.Store(monotonic.Now())
	}
	if s := *d.current.Load(); !s.Trust.Outdated() && s.Trust != d.unprovenTrust() {
		s.Trust = d.unprovenTrust()
		d.publish(s)
	}
	d.mu.Unlock()
	if woke || news && !d.unused() {
		d.RequestLoad()
	}
}

// listenerAbsent records that DDL in this database is not reported, and that this is not expected to change
// soon.
func (d *Entry) listenerAbsent() {
	d.mu.Lock()
	d.mu.gapUntil = time.Time{}
	d.mu.Unlock()
	d.setListener(0)
}

// Run loads the requested catalogs until ctx is canceled.
func (c *Cache) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { c.limitMemory(ctx) })
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.requested:
		}
		c.mu.Lock()
		requests := c.mu.requests
		c.mu.requests = nil
		c.mu.Unlock()
		for _, work := range requests {
			wg.Go(func() { work(ctx) })
		}
	}
}

// forget drops the cached catalog. The caller must have set d.queued or be handling the queued load, so that
// no other load runs concurrently.
func (d *Entry) forget() {
	d.cache.OnForget(d.database)
	d.mu.Lock()
	d.publish(Schema{Trust: TrustChanged})
	d.mu.Unlock()
}

// RecheckAfterLoad requests a load of the catalog, and arranges for s.Recheck to be called after that
// attempt.
func (d *Entry) RecheckAfterLoad(s Waiter) {
	d.addWaiter(s)
	d.hurry.Set()
	d.RequestLoad()
	d.loadAwaited.Set()
}

// RecheckUnhurried is like RecheckAfterLoad, but the load keeps its usual interval.
func (d *Entry) RecheckUnhurried(s Waiter) {
	d.addWaiter(s)
	d.RequestLoad()
}

func (d *Entry) addWaiter(s Waiter) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.waiters == nil {
		d.mu.waiters = make(map[Waiter]struct{})
	}
	d.mu.waiters[s] = struct{}{}
}

// recheckWaiters wakes the sessions that were waiting for an attempt to load the catalog. An idle session has
// no other event to wake it, so it would otherwise keep its server connection.
func (d *Entry) recheckWaiters() {
	d.mu.Lock()
	waiters := d.mu.waiters
	d.mu.waiters = nil
	d.mu.Unlock()
	for s := range waiters {
		s.Recheck()
	}
}

// loadInterval returns the minimum time between the last load attempt and the next.
func (d *Entry) loadInterval() time.Duration {
	return min(max(minLoadInterval, 4*time.Duration(d.lastDuration.Load())), maxLoadInterval) << min(d.failures, 6)
}

// awaitLoadInterval delays a catalog load until loadInterval has passed since the last attempt. If a session
// is waiting for the load, a usually shorter interval applies, which is based on the duration of the last
// attempt. It returns false if ctx is canceled.
func (d *Entry) awaitLoadInterval(ctx context.Context) bool {
	tried := d.lastAttempt.Load()
	if tried == 0 {
		return true
	}
	since := func() time.Duration { return time.Duration(monotonic.Now() - tried) }
	gap := time.NewTimer(max(ddlDebounce, d.loadInterval()-since()))
	defer gap.Stop()
	awaited := d.loadAwaited
	for {
		select {
		case <-gap.C:
			return true
		case <-awaited:
			awaited = nil
			gap.Reset(max(ddlDebounce, min(time.Duration(d.lastDuration.Load()), maxLoadInterval)<<min(d.failures, 6)-since()))
		case <-ctx.Done():
			return false
		}
	}
}

// unused reports whether no session has used the database for watchIdle.
func (d *Entry) unused() bool { return monotonic.Now()-d.lastUsed.Load() > int64(watchIdle) }
