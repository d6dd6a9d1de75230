package proxy

import (
	"context"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

// catalogs holds what the databases in use say about their functions and
// relations, and has it read in the background.
type catalogs struct {
	// load reads a catalog, the same one again when nothing has changed. behind: a standby has
	// answered, which may not have replayed the last DDL. It is called once at a time for a database.
	load         func(ctx context.Context, database string) (cat *lb.Catalog, behind bool, err error)
	refresh      atomic.Int64  // a Duration
	memory       atomic.Int64  // balance.catalog_memory
	grown        notify.Signal // set when a catalog has become larger, or memory smaller
	log          *slog.Logger
	loadRequests chan *databaseCatalog // to run; full: the request is made again with the next statement
	// watch is called now and then while a database is in use. true: a connection that listens for its
	// DDL is opened. It does not block.
	watch func(*databaseCatalog) bool
	// forgotten is called when what load has kept of a database is not needed any more.
	onForget func(database string)

	mu struct {
		sync.Mutex
		byDatabase map[string]*databaseCatalog
	}
}

// schema is what is known of the schema of one database at one time. It is immutable.
type schema struct {
	catalog *lb.Catalog // the last one read; nil: none yet
	// version is another one in each schema of a database, and never 0.
	version uint64
	trust   trust
}

// trust is what a catalog is worth now.
type trust uint8

const (
	// trustAge: nobody tells of DDL in this database, so that the catalog is read again now and then.
	trustUnwatched trust = iota
	// trustProven: a connection listens since before the reading, and has told of nothing.
	trustProven
	// trustUnheard: DDL may have come that nobody has told of, since the connection that listened has
	// ended. Another one will soon.
	trustListenerLost
	// trustChanged: DDL has come.
	trustChanged
	// trustNewSettings: DDL has come that may change settings whose names the catalog lacks.
	trustNewSettings
)

// outdated reports that DDL is known to have come.
func (t trust) outdated() bool { return t >= trustChanged }

// lacksSettings reports that DDL may have brought names of settings that the catalog lacks.
func (t trust) mayMissSettings() bool { return t == trustNewSettings || t == trustListenerLost }

// catalogOf is the catalog of one database.
type databaseCatalog struct {
	all          *catalogs
	database     string
	current      atomic.Pointer[schema] // never nil; changed under mu
	lastAttempt  atomic.Int64           // monotonic time of the last attempt's end
	queued       atomic.Bool
	firstAttempt chan struct{} // closed after the first attempt
	watchStarted chan struct{} // closed when a connection listens for the first time, or could not
	lastUsed     atomic.Int64  // monotonic time of its last use, in steps of useStep
	watching     atomic.Bool   // the watch has a connection for it, or opens one

	attempts atomic.Uint64 // to read it, with and without success
	loads    atomic.Uint64 // the attempts that succeeded

	// reading is closed when the reading that is under way ends. It is nil if there is none.
	loading atomic.Pointer[chan struct{}]

	loadAwaited notify.Signal // set when a session keeps a connection until the next attempt

	mu struct {
		sync.Mutex
		changes     uint64                      // raised by DDL
		newSettings uint64                      // changes behind the last DDL that may have brought names of settings
		listening   uint64                      // stands for the connection that listens; 0: none does
		gapUntil    time.Time                   // until then DDL may have come since one has listened
		waiters     map[*clientSession]struct{} // sessions that keep a connection until the next attempt
	}

	// Used by who has set queued only:
	failures     int           // attempts that have failed since the last one that did not
	lastDuration time.Duration // the last attempt
}

const (
	// maxCatalogLoads bounds the databases whose catalogs are read at once.
	maxCatalogLoads = 2
	// catalogGap is the least time between two readings of one catalog; it doubles
	// with each failure, six times at most.
	minLoadInterval = 250 * time.Millisecond
	// maxCatalogGap bounds that time, in which the server is to do something else than to read
	// a large catalog after each DDL.
	maxLoadInterval = 2 * time.Second
	// ddlGap is how long a reading waits for DDL that follows at once, and for a second
	// word of the same: DDL that passes through here is told of by the server, too.
	ddlDebounce = 5 * time.Millisecond
	// catalogWait is how long the first sessions of a database wait for its catalog.
	catalogWait = 2 * time.Second
	// unwatchedRefresh is the age at which a catalog is read again where nobody tells of
	// DDL, unless balance.catalog_refresh is shorter.
	unwatchedRefresh = 10 * time.Second
	// maxUnheard is how long another connection is waited for that will tell of DDL.
	maxListenerGap = 10 * time.Second
	// watchIdle is how long a database counts as used, and is watched, after its last use.
	watchIdle = 10 * time.Minute
	// useStep is how exactly the last use of a database is known.
	lastUsedResolution = time.Second
)

func newCatalogs(cfg lb.Config, load func(context.Context, string) (*lb.Catalog, bool, error), log *slog.Logger) *catalogs {
	c := &catalogs{load: load, log: log, loadRequests: make(chan *databaseCatalog, 256), watch: func(*databaseCatalog) bool { return false }, onForget: func(string) {}}
	c.grown = notify.NewSignal()
	c.configure(cfg)
	c.mu.byDatabase = make(map[string]*databaseCatalog)
	return c
}

// configure puts the section balance in force.
func (c *catalogs) configure(cfg lb.Config) {
	c.refresh.Store(int64(cfg.CatalogRefresh))
	c.memory.Store(int64(cfg.CatalogMemory))
	c.grown.Set()
}

// of returns the catalog of a database, which is read when somebody wants it.
func (c *catalogs) forDatabase(database string) *databaseCatalog {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.mu.byDatabase[database]
	if d == nil {
		d = &databaseCatalog{all: c, database: database, firstAttempt: make(chan struct{}), watchStarted: make(chan struct{}), loadAwaited: notify.NewSignal()}
		d.current.Store(&schema{version: 1})
		d.lastUsed.Store(math.MinInt64 / 2) // long ago
		c.mu.byDatabase[database] = d
	}
	return d
}

// await waits until the catalog was read, or could not be, for the first time. A connection
// listens before that, so that nothing is missed between the reading and the first word of DDL.
func (d *databaseCatalog) awaitFirstLoad(ctx context.Context) {
	if d.current.Load().catalog != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, catalogWait)
	defer cancel()
	d.lastUsed.Store(monotonic())
	if d.all.watch(d) {
		select {
		case <-d.watchStarted:
		case <-ctx.Done():
		}
	}
	d.requestLoad()
	select {
	case <-d.firstAttempt:
	case <-ctx.Done():
	}
}

// get returns what is known of the schema. It asks for a new reading of the catalog when
// that is old.
func (d *databaseCatalog) get(now int64) *schema {
	s := d.current.Load()
	refresh := d.all.refresh.Load()
	if s.trust != trustProven {
		refresh = min(refresh, int64(unwatchedRefresh))
	}
	if s.trust.outdated() || now-d.lastAttempt.Load() > refresh {
		d.requestLoad()
	}
	if now-d.lastUsed.Load() > int64(lastUsedResolution) {
		d.lastUsed.Store(now)
		d.all.watch(d)
	}
	return s
}

// want asks for a reading in the background.
func (d *databaseCatalog) requestLoad() {
	if d.queued.Load() || d.queued.Swap(true) {
		return
	}
	select {
	case d.all.loadRequests <- d:
	default:
		d.queued.Store(false)
	}
}

// change puts another schema in the place of the known one. The caller holds mu.
func (d *databaseCatalog) publish(s schema) {
	s.version = d.current.Load().version + 1
	d.current.Store(&s)
}

// invalidate is called after DDL: until the catalog has been read again, nothing
// is taken for a read, and nothing is proven.
func (d *databaseCatalog) invalidate(newSettings bool) {
	d.mu.Lock()
	d.mu.changes++
	s := *d.current.Load()
	if newSettings || s.trust.mayMissSettings() { // DDL that nobody has told of may have come before
		d.mu.newSettings = d.mu.changes
		s.trust = trustNewSettings
	} else {
		s.trust = trustChanged
	}
	d.publish(s)
	d.mu.Unlock()
	d.requestLoad()
}

// unheard is called when a connection has ended that may have listened: until another one does, and the
// catalog was read, DDL may have come that nobody has told of.
func (d *databaseCatalog) listenerLost() {
	d.mu.Lock()
	if d.mu.listening != 0 {
		d.mu.gapUntil = time.Now().Add(maxListenerGap)
	}
	d.mu.Unlock()
	d.setListener(0)
}

// listen is called when a connection has begun to listen, or none does (0). What was
// proven before is void; the next reading can prove something.
func (d *databaseCatalog) setListener(connection uint64) {
	d.mu.Lock()
	select {
	case <-d.watchStarted:
	default:
		close(d.watchStarted)
	}
	news := d.mu.listening != connection
	d.mu.listening = connection
	if s := *d.current.Load(); !s.trust.outdated() && s.trust != d.unprovenTrust() {
		s.trust = d.unprovenTrust()
		d.publish(s)
	}
	d.mu.Unlock()
	if news && !d.unused() {
		d.requestLoad()
	}
}

// unlistened is called when nobody tells of DDL, nor will soon.
func (d *databaseCatalog) listenerAbsent() {
	d.mu.Lock()
	d.mu.gapUntil = time.Time{}
	d.mu.Unlock()
	d.setListener(0)
}

// unproven returns what a catalog is worth that was read before the present connection began to
// listen. The caller holds mu.
func (d *databaseCatalog) unprovenTrust() trust {
	if time.Now().Before(d.mu.gapUntil) {
		return trustListenerLost
	}
	return trustUnwatched
}

// run reads catalogs until ctx ends.
func (c *catalogs) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	loads := make(chan struct{}, maxCatalogLoads)
	wg.Go(func() { c.limitMemory(ctx) })
	for {
		select {
		case <-ctx.Done():
			return
		case d := <-c.loadRequests:
			wg.Go(func() { // one for each database at most
				if !d.awaitLoadInterval(ctx) {
					return
				}
				select {
				case loads <- struct{}{}:
					c.update(ctx, d)
					<-loads
					d.recheckWaiters() // it may write to a client that does not read
				case <-ctx.Done():
				}
			})
		}
	}
}

// forget drops what is known of the schema. Only who has set queued may call it.
func (d *databaseCatalog) forget() {
	d.all.onForget(d.database)
	d.mu.Lock()
	d.publish(schema{trust: trustChanged})
	d.mu.Unlock()
}

// doubt has a session called back after the next attempt to read the catalog.
func (d *databaseCatalog) recheckAfterLoad(s *clientSession) {
	d.mu.Lock()
	if d.mu.waiters == nil {
		d.mu.waiters = make(map[*clientSession]struct{})
	}
	d.mu.waiters[s] = struct{}{}
	d.mu.Unlock()
	d.requestLoad()
	d.loadAwaited.Set()
}

// callBack has the sessions in doubt look again: an idle one would keep its connection.
func (d *databaseCatalog) recheckWaiters() {
	d.mu.Lock()
	waiters := d.mu.waiters
	d.mu.waiters = nil
	d.mu.Unlock()
	for s := range waiters {
		s.recheck()
	}
}

// gap is the least time between the last attempt and the next one.
func (d *databaseCatalog) loadInterval() time.Duration {
	return min(max(minLoadInterval, 4*d.lastDuration), maxLoadInterval) << min(d.failures, 6)
}

// pause waits until gap has passed since the last reading, or as long as that took when a session
// keeps a connection meanwhile; false: ctx has ended.
func (d *databaseCatalog) awaitLoadInterval(ctx context.Context) bool {
	tried := d.lastAttempt.Load()
	if tried == 0 {
		return true
	}
	since := func() time.Duration { return time.Duration(monotonic() - tried) }
	gap := time.NewTimer(max(ddlDebounce, d.loadInterval()-since()))
	defer gap.Stop()
	awaited := d.loadAwaited
	for {
		select {
		case <-gap.C:
			return true
		case <-awaited:
			awaited = nil
			gap.Reset(max(ddlDebounce, min(d.lastDuration, maxLoadInterval)<<min(d.failures, 6)-since()))
		case <-ctx.Done():
			return false
		}
	}
}

// update reads one catalog.
func (c *catalogs) update(ctx context.Context, d *databaseCatalog) {
	d.mu.Lock()
	changes, listening := d.mu.changes, d.mu.listening // what comes while it is read is not in it for sure
	d.mu.Unlock()
	within, done := context.WithTimeout(ctx, backend.CatalogTimeout)
	defer done()
	again, began := false, monotonic()
	reading := make(chan struct{})
	d.loading.Store(&reading)
	cat, behind, err := c.load(within, d.database)
	d.loading.Store(nil)
	close(reading)
	switch {
	case err == nil:
		d.failures = 0
		again = !d.install(cat, behind, changes, listening)
		d.loads.Add(1)
	case backend.NoDatabase(err): // whoever uses it is told by the server
		d.failures++
		d.forget()
	case ctx.Err() == nil:
		d.failures++
		if d.failures&(d.failures-1) == 0 { // 1, 2, 4, ...
			c.log.Warn("catalog not read; reads of this database go to the primary",
				"database", d.database, "failures", d.failures, "error", err)
		}
	}
	now := monotonic()
	d.lastDuration = time.Duration(now - began)
	d.attempts.Add(1)
	if d.lastAttempt.Swap(now) == 0 {
		close(d.firstAttempt)
	}
	d.queued.Store(false)
	if again {
		d.requestLoad() // so that the next statement finds it read
	}
}

// loaded takes the catalog that was read. changes and listening are those of when the reading
// began. false: they have changed since. One that may be behind proves nothing: DDL that was told
// of before it was read may be missing in it.
func (d *databaseCatalog) install(cat *lb.Catalog, behind bool, changes, listening uint64) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	old := *d.current.Load()
	now := schema{catalog: cat, version: old.version, trust: d.unprovenTrust()}
	switch {
	case d.mu.newSettings > changes:
		now.trust = trustNewSettings
	case d.mu.changes > changes:
		now.trust = trustChanged
	case !behind && listening != 0 && listening == d.mu.listening:
		now.trust, d.mu.gapUntil = trustProven, time.Time{}
	}
	if now != old {
		d.publish(now)
	}
	if cat.Size() > old.catalog.Size() {
		d.all.grown.Set()
	}
	return !now.trust.outdated() && listening == d.mu.listening
}

// unused reports that no session has asked for the database for a while.
func (d *databaseCatalog) unused() bool { return monotonic()-d.lastUsed.Load() > int64(watchIdle) }
