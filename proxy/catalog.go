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
	load    func(ctx context.Context, database string) (cat *lb.Catalog, behind bool, err error)
	refresh atomic.Int64  // a Duration
	memory  atomic.Int64  // balance.catalog_memory
	grown   notify.Signal // set when a catalog has become larger, or memory smaller
	log     *slog.Logger
	wanted  chan *catalogOf // to run; full: the request is made again with the next statement
	// watch is called now and then while a database is in use. true: a connection that listens for its
	// DDL is opened. It does not block.
	watch func(*catalogOf) bool
	// forgotten is called when what load has kept of a database is not needed any more.
	forgotten func(database string)

	mu struct {
		sync.Mutex
		byDatabase map[string]*catalogOf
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
	trustAge trust = iota
	// trustProven: a connection listens since before the reading, and has told of nothing.
	trustProven
	// trustUnheard: DDL may have come that nobody has told of, since the connection that listened has
	// ended. Another one will soon.
	trustUnheard
	// trustChanged: DDL has come.
	trustChanged
	// trustNewSettings: DDL has come that may change settings whose names the catalog lacks.
	trustNewSettings
)

// outdated reports that DDL is known to have come.
func (t trust) outdated() bool { return t >= trustChanged }

// lacksSettings reports that DDL may have brought names of settings that the catalog lacks.
func (t trust) lacksSettings() bool { return t == trustNewSettings || t == trustUnheard }

// catalogOf is the catalog of one database.
type catalogOf struct {
	all      *catalogs
	database string
	known    atomic.Pointer[schema] // never nil; changed under mu
	tried    atomic.Int64           // monotonic time of the last attempt's end
	queued   atomic.Bool
	first    chan struct{} // closed after the first attempt
	watched  chan struct{} // closed when a connection listens for the first time, or could not
	used     atomic.Int64  // monotonic time of its last use, in steps of useStep
	followed atomic.Bool   // the watch has a connection for it, or opens one

	attempts atomic.Uint64 // to read it, with and without success
	readings atomic.Uint64 // the attempts that succeeded

	// reading is closed when the reading that is under way ends. It is nil if there is none.
	reading atomic.Pointer[chan struct{}]

	doubted notify.Signal // set when a session keeps a connection until the next attempt

	mu struct {
		sync.Mutex
		changes     uint64                      // raised by DDL
		newSettings uint64                      // changes behind the last DDL that may have brought names of settings
		listening   uint64                      // stands for the connection that listens; 0: none does
		unheard     time.Time                   // until then DDL may have come since one has listened
		doubting    map[*clientSession]struct{} // sessions that keep a connection until the next attempt
	}

	// Used by who has set queued only:
	failures int           // attempts that have failed since the last one that did not
	took     time.Duration // the last attempt
}

const (
	// maxCatalogLoads bounds the databases whose catalogs are read at once.
	maxCatalogLoads = 2
	// catalogGap is the least time between two readings of one catalog; it doubles
	// with each failure, six times at most.
	catalogGap = 250 * time.Millisecond
	// maxCatalogGap bounds that time, in which the server is to do something else than to read
	// a large catalog after each DDL.
	maxCatalogGap = 2 * time.Second
	// ddlGap is how long a reading waits for DDL that follows at once, and for a second
	// word of the same: DDL that passes through here is told of by the server, too.
	ddlGap = 5 * time.Millisecond
	// catalogWait is how long the first sessions of a database wait for its catalog.
	catalogWait = 2 * time.Second
	// unwatchedRefresh is the age at which a catalog is read again where nobody tells of
	// DDL, unless balance.catalog_refresh is shorter.
	unwatchedRefresh = 10 * time.Second
	// maxUnheard is how long another connection is waited for that will tell of DDL.
	maxUnheard = 10 * time.Second
	// watchIdle is how long a database counts as used, and is watched, after its last use.
	watchIdle = 10 * time.Minute
	// useStep is how exactly the last use of a database is known.
	useStep = time.Second
)

func newCatalogs(cfg lb.Config, load func(context.Context, string) (*lb.Catalog, bool, error), log *slog.Logger) *catalogs {
	c := &catalogs{load: load, log: log, wanted: make(chan *catalogOf, 256), watch: func(*catalogOf) bool { return false }, forgotten: func(string) {}}
	c.grown = notify.NewSignal()
	c.configure(cfg)
	c.mu.byDatabase = make(map[string]*catalogOf)
	return c
}

// configure puts the section balance in force.
func (c *catalogs) configure(cfg lb.Config) {
	c.refresh.Store(int64(cfg.CatalogRefresh))
	c.memory.Store(int64(cfg.CatalogMemory))
	c.grown.Set()
}

// of returns the catalog of a database, which is read when somebody wants it.
func (c *catalogs) of(database string) *catalogOf {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.mu.byDatabase[database]
	if d == nil {
		d = &catalogOf{all: c, database: database, first: make(chan struct{}), watched: make(chan struct{}), doubted: notify.NewSignal()}
		d.known.Store(&schema{version: 1})
		d.used.Store(math.MinInt64 / 2) // long ago
		c.mu.byDatabase[database] = d
	}
	return d
}

// await waits until the catalog was read, or could not be, for the first time. A connection
// listens before that, so that nothing is missed between the reading and the first word of DDL.
func (d *catalogOf) await(ctx context.Context) {
	if d.known.Load().catalog != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, catalogWait)
	defer cancel()
	d.used.Store(monotonic())
	if d.all.watch(d) {
		select {
		case <-d.watched:
		case <-ctx.Done():
		}
	}
	d.want()
	select {
	case <-d.first:
	case <-ctx.Done():
	}
}

// get returns what is known of the schema. It asks for a new reading of the catalog when
// that is old.
func (d *catalogOf) get(now int64) *schema {
	s := d.known.Load()
	refresh := d.all.refresh.Load()
	if s.trust != trustProven {
		refresh = min(refresh, int64(unwatchedRefresh))
	}
	if s.trust.outdated() || now-d.tried.Load() > refresh {
		d.want()
	}
	if now-d.used.Load() > int64(useStep) {
		d.used.Store(now)
		d.all.watch(d)
	}
	return s
}

// want asks for a reading in the background.
func (d *catalogOf) want() {
	if d.queued.Load() || d.queued.Swap(true) {
		return
	}
	select {
	case d.all.wanted <- d:
	default:
		d.queued.Store(false)
	}
}

// change puts another schema in the place of the known one. The caller holds mu.
func (d *catalogOf) change(s schema) {
	s.version = d.known.Load().version + 1
	d.known.Store(&s)
}

// invalidate is called after DDL: until the catalog has been read again, nothing
// is taken for a read, and nothing is proven.
func (d *catalogOf) invalidate(newSettings bool) {
	d.mu.Lock()
	d.mu.changes++
	s := *d.known.Load()
	if newSettings || s.trust.lacksSettings() { // DDL that nobody has told of may have come before
		d.mu.newSettings = d.mu.changes
		s.trust = trustNewSettings
	} else {
		s.trust = trustChanged
	}
	d.change(s)
	d.mu.Unlock()
	d.want()
}

// unheard is called when a connection has ended that may have listened: until another one does, and the
// catalog was read, DDL may have come that nobody has told of.
func (d *catalogOf) unheard() {
	d.mu.Lock()
	if d.mu.listening != 0 {
		d.mu.unheard = time.Now().Add(maxUnheard)
	}
	d.mu.Unlock()
	d.listen(0)
}

// listen is called when a connection has begun to listen, or none does (0). What was
// proven before is void; the next reading can prove something.
func (d *catalogOf) listen(connection uint64) {
	d.mu.Lock()
	select {
	case <-d.watched:
	default:
		close(d.watched)
	}
	news := d.mu.listening != connection
	d.mu.listening = connection
	if s := *d.known.Load(); !s.trust.outdated() && s.trust != d.unproven() {
		s.trust = d.unproven()
		d.change(s)
	}
	d.mu.Unlock()
	if news && !d.unused() {
		d.want()
	}
}

// unlistened is called when nobody tells of DDL, nor will soon.
func (d *catalogOf) unlistened() {
	d.mu.Lock()
	d.mu.unheard = time.Time{}
	d.mu.Unlock()
	d.listen(0)
}

// unproven returns what a catalog is worth that was read before the present connection began to
// listen. The caller holds mu.
func (d *catalogOf) unproven() trust {
	if time.Now().Before(d.mu.unheard) {
		return trustUnheard
	}
	return trustAge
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
		case d := <-c.wanted:
			wg.Go(func() { // one for each database at most
				if !d.pause(ctx) {
					return
				}
				select {
				case loads <- struct{}{}:
					c.update(ctx, d)
					<-loads
					d.callBack() // it may write to a client that does not read
				case <-ctx.Done():
				}
			})
		}
	}
}

// forget drops what is known of the schema. Only who has set queued may call it.
func (d *catalogOf) forget() {
	d.all.forgotten(d.database)
	d.mu.Lock()
	d.change(schema{trust: trustChanged})
	d.mu.Unlock()
}

// doubt has a session called back after the next attempt to read the catalog.
func (d *catalogOf) doubt(s *clientSession) {
	d.mu.Lock()
	if d.mu.doubting == nil {
		d.mu.doubting = make(map[*clientSession]struct{})
	}
	d.mu.doubting[s] = struct{}{}
	d.mu.Unlock()
	d.want()
	d.doubted.Set()
}

// callBack has the sessions in doubt look again: an idle one would keep its connection.
func (d *catalogOf) callBack() {
	d.mu.Lock()
	doubting := d.mu.doubting
	d.mu.doubting = nil
	d.mu.Unlock()
	for s := range doubting {
		s.recheck()
	}
}

// gap is the least time between the last attempt and the next one.
func (d *catalogOf) gap() time.Duration {
	return min(max(catalogGap, 4*d.took), maxCatalogGap) << min(d.failures, 6)
}

// pause waits until gap has passed since the last reading, or as long as that took when a session
// keeps a connection meanwhile; false: ctx has ended.
func (d *catalogOf) pause(ctx context.Context) bool {
	tried := d.tried.Load()
	if tried == 0 {
		return true
	}
	since := func() time.Duration { return time.Duration(monotonic() - tried) }
	gap := time.NewTimer(max(ddlGap, d.gap()-since()))
	defer gap.Stop()
	doubted := d.doubted
	for {
		select {
		case <-gap.C:
			return true
		case <-doubted:
			doubted = nil
			gap.Reset(max(ddlGap, min(d.took, maxCatalogGap)<<min(d.failures, 6)-since()))
		case <-ctx.Done():
			return false
		}
	}
}

// update reads one catalog.
func (c *catalogs) update(ctx context.Context, d *catalogOf) {
	d.mu.Lock()
	changes, listening := d.mu.changes, d.mu.listening // what comes while it is read is not in it for sure
	d.mu.Unlock()
	within, done := context.WithTimeout(ctx, backend.CatalogTimeout)
	defer done()
	again, began := false, monotonic()
	reading := make(chan struct{})
	d.reading.Store(&reading)
	cat, behind, err := c.load(within, d.database)
	d.reading.Store(nil)
	close(reading)
	switch {
	case err == nil:
		d.failures = 0
		again = !d.loaded(cat, behind, changes, listening)
		d.readings.Add(1)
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
	d.took = time.Duration(now - began)
	d.attempts.Add(1)
	if d.tried.Swap(now) == 0 {
		close(d.first)
	}
	d.queued.Store(false)
	if again {
		d.want() // so that the next statement finds it read
	}
}

// loaded takes the catalog that was read. changes and listening are those of when the reading
// began. false: they have changed since. One that may be behind proves nothing: DDL that was told
// of before it was read may be missing in it.
func (d *catalogOf) loaded(cat *lb.Catalog, behind bool, changes, listening uint64) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	old := *d.known.Load()
	now := schema{catalog: cat, version: old.version, trust: d.unproven()}
	switch {
	case d.mu.newSettings > changes:
		now.trust = trustNewSettings
	case d.mu.changes > changes:
		now.trust = trustChanged
	case !behind && listening != 0 && listening == d.mu.listening:
		now.trust, d.mu.unheard = trustProven, time.Time{}
	}
	if now != old {
		d.change(now)
	}
	if cat.Size() > old.catalog.Size() {
		d.all.grown.Set()
	}
	return !now.trust.outdated() && listening == d.mu.listening
}

// unused reports that no session has asked for the database for a while.
func (d *catalogOf) unused() bool { return monotonic()-d.used.Load() > int64(watchIdle) }
