package catalog

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// A catalog is refreshed by these rules:
//
//  1. Unless DDL has been reported, a refresh begins with Cache.Check. The catalog is loaded only if that cannot confirm it.
//  2. If no connection listens for DDL, a catalog that has been used since its last refresh is refreshed before it reaches maxAge.
//  3. A catalog that reaches maxAge anyway gets TrustExpired, because it was not used or because its refresh is late.
//  4. A refresh is urgent after DDL, or if a session waits for it. The others have only one of the places for loads.
//  5. A load that takes longer than slowLoad, for example because it waits for a lock, no longer counts against these places.
const (
	// TickInterval is how often Cache.Tick must be called.
	TickInterval = 500 * time.Millisecond
	// maxAge is the longest time for which a catalog is trusted if DDL in its database is not reported.
	maxAge = 10 * time.Second
	// unwatchedRefresh is the age at which such a catalog is refreshed. A shorter balance.catalog_refresh takes precedence.
	unwatchedRefresh = maxAge - 3*TickInterval
	// sharedCheckAge is how much older than its refresh a check may be, so that one query can serve many databases.
	sharedCheckAge = 100 * time.Millisecond
	// maxCatalogLoads and maxChecks limit the concurrent loads, and the concurrent checks that are not urgent.
	maxCatalogLoads, maxChecks = 2, 4
	// Rule 5 applies to at most maxSlowLoads loads at a time.
	slowLoad, maxSlowLoads = time.Second, 4
	// largeCatalog is the size in bytes above which a catalog may fill most of the heap.
	largeCatalog = 32 << 20
	// A check that is not urgent is tried busyAttempts times after ErrBusy, with busyPause in between.
	busyAttempts, busyPause = 4, 50 * time.Millisecond
)

// ErrBusy is the error of Cache.Check if a later attempt is likely to find a connection.
var ErrBusy = errors.New("the connections to the database are in use")

// Tick applies rules 2 and 3. If expire is false, there is no primary to ask, so an expired catalog is trusted
// again: standbys could not serve reads otherwise. refresh is false if no connection may be opened for lack of clients.
func (c *Cache) Tick(expire, refresh bool) {
	c.expire.Store(expire)
	now := monotonic.Now()
	for _, d := range c.entries() {
		s := d.current.Load()
		if s.Catalog == nil || s.Trust == TrustProven || s.Trust > TrustExpired {
			continue
		}
		if refresh && d.due(now) {
			d.RequestLoad()
		}
		d.updateExpiry()
	}
}

func (d *Entry) age(now int64) time.Duration { return time.Duration(now - d.confirmed.Load()) }

// due reports whether rule 2 asks for a refresh now.
func (d *Entry) due(now int64) bool {
	limit := unwatchedRefresh - time.Duration(d.lastDuration.Load())
	if d.used.Load() {
		return d.age(now) > min(limit, time.Duration(d.cache.refresh.Load()))
	}
	// At most maxWatched databases are polled for the missing trigger. Their idle sessions keep a current catalog too.
	return d.watching.Load() && watchProblem(d.problem.Load()) == watchNoTrigger && d.age(now) > limit
}

// updateExpiry applies rule 3 to a catalog without known changes.
func (d *Entry) updateExpiry() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if s := *d.current.Load(); s.Trust != TrustProven && s.Trust <= TrustExpired && s.Trust != d.unprovenTrust() {
		s.Trust = d.unprovenTrust()
		d.publish(s)
	}
}

// unprovenTrust returns the trust level of a catalog that was loaded while DDL could go unnoticed. d.mu must
// be held.
func (d *Entry) unprovenTrust() Trust {
	switch {
	case time.Now().Before(d.mu.gapUntil):
		return TrustListenerLost
	case d.cache.expire.Load() && d.confirmed.Load() != 0 && d.age(monotonic.Now()) > maxAge-TickInterval:
		return TrustExpired
	}
	return TrustUnwatched
}

// places is a semaphore.
type places chan struct{}

func (p places) release() { <-p }

// refresh is the state of one attempt to bring a catalog up to date.
type refresh struct {
	*Entry
	urgent bool
	// The following fields describe the start of the check or the load. If the number of reported changes or the listening
	// connection differs at its end, the result may be missing some DDL.
	changes, listening uint64
	// began is a monotonic time. The result has all DDL from before asOf, which may be a little earlier.
	began, asOf int64
}

// acquire takes one of the places for refreshes that are not urgent. It returns false, without a place, if the
// refresh is or becomes urgent, or if ctx is canceled.
func (r *refresh) acquire(ctx context.Context, p places) bool {
	select {
	case <-r.hurry:
		r.urgent = true
	default:
	}
	if r.urgent {
		return false
	}
	select {
	case p <- struct{}{}:
		return true
	case <-r.hurry:
		r.urgent = true
	case <-ctx.Done():
	}
	return false
}

// begin records the start of a check or a load. It reports whether DDL has been reported since the last load.
func (r *refresh) begin() (changed bool) {
	r.used.Store(false)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.changes, r.listening, r.began = r.mu.changes, r.mu.listening, monotonic.Now()
	r.asOf = r.began
	return r.mu.lastDDL > r.mu.installed
}

// run confirms or loads the catalog, and records the result.
func (r *refresh) run(ctx context.Context) {
	for attempt := 1; ; attempt++ {
		cat, err := r.check(ctx)
		if cat != nil {
			r.finish(ctx, cat, false, nil)
			return
		}
		if !errors.Is(err, ErrBusy) || r.urgent || attempt == busyAttempts {
			break
		}
		select {
		case <-time.After(busyPause):
		case <-r.hurry:
			r.urgent = true
		case <-ctx.Done():
			return
		}
	}
	held := []places{r.cache.loads}
	if r.acquire(ctx, r.cache.periodicLoads) {
		held = append(held, r.cache.periodicLoads)
	}
	select {
	case r.cache.loads <- struct{}{}:
	case <-ctx.Done(): // Run is ending, so the places no longer matter
		return
	}
	loading, done := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { r.cache.holdPlaces(loading, held) })
	r.load(ctx)
	done()
	wg.Wait()
}

// holdPlaces releases the places of a load when ctx is canceled, or earlier by rule 5.
func (c *Cache) holdPlaces(ctx context.Context, held []places) {
	slow := false
	if await(ctx, nil, slowLoad); ctx.Err() == nil {
		select {
		case c.slowLoads <- struct{}{}:
			slow = true
		case <-ctx.Done():
		}
	}
	for _, p := range held {
		p.release()
	}
	if slow {
		<-ctx.Done()
		c.slowLoads.release()
	}
}

// check returns the cached catalog if Cache.Check confirms it.
func (r *refresh) check(ctx context.Context) (*lb.Catalog, error) {
	if r.acquire(ctx, r.cache.checks) {
		defer r.cache.checks.release()
	}
	if changed := r.begin(); changed || ctx.Err() != nil {
		return nil, nil
	}
	since := time.Now()
	// An older result could miss DDL that a session waits for, or DDL from before the connection began to listen.
	if periodic := !r.urgent && r.listening == 0 && r.Current().Trust <= TrustExpired; periodic {
		since, r.asOf = since.Add(-sharedCheckAge), r.began-int64(sharedCheckAge)
	}
	return r.cache.Check(ctx, r.database, since, r.lacksListener())
}

// load loads the catalog and records the result.
func (r *refresh) load(ctx context.Context) {
	r.begin()
	within, done := context.WithTimeout(ctx, backend.CatalogTimeout)
	defer done()
	reading := make(chan struct{})
	r.loading.Store(&reading)
	cat, behind, err := r.cache.Load(within, r.database)
	r.loading.Store(nil)
	close(reading)
	replaces := err == nil && cat != r.Current().Catalog
	if r.finish(ctx, cat, behind, err); replaces && cat.Size() > largeCatalog {
		runtime.GC() // The last collection has found two catalogs, and would let the heap grow to twice their size.
	}
}

// finish records the result of a load, or of a check that has confirmed the catalog.
func (r *refresh) finish(ctx context.Context, cat *lb.Catalog, behind bool, err error) {
	d, again := r.Entry, false
	switch {
	case err == nil:
		d.failures = 0
		again = !r.install(cat, behind)
		d.loads.Add(1)
	case backend.NoDatabase(err): // no warning; clients of the database get the server's own error
		d.failures++
		d.forget()
	case ctx.Err() == nil:
		d.failures++
		if d.failures&(d.failures-1) == 0 { // log only failures 1, 2, 4, 8, ...
			d.cache.log.Warn("cannot load the catalog; reads in this database go to the primary, and in transaction mode, session state that triggers or defaults create can be lost",
				"database", d.database, "failures", d.failures, "error", err)
		}
	}
	now := monotonic.Now()
	if !behind { // Otherwise the time may have gone by in waiting for a lost primary, and must not delay the load from the next one.
		d.lastDuration.Store(now - r.began)
	}
	d.failing.Store(d.failures >= 2)
	d.attempts.Add(1)
	if d.lastAttempt.Swap(now) == 0 {
		close(d.firstAttempt)
	}
	d.queued.Store(false)
	if again {
		if r.urgent {
			d.hurry.Set()
		}
		d.RequestLoad() // reload now, so that the next statement finds a current catalog
	} else {
		d.finishResume()
	}
}

// install publishes a loaded or confirmed catalog. It returns false if DDL may be missing from it, so that another
// refresh is needed.
//
// behind is true if the catalog came from a standby. Such a catalog never gets TrustProven, because the
// standby may not have replayed DDL that was reported before the load.
func (r *refresh) install(cat *lb.Catalog, behind bool) bool {
	d, changes, listening := r.Entry, r.changes, r.listening
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.installed = changes
	d.confirmed.Store(r.asOf)
	old := *d.current.Load()
	now := old
	now.Catalog, now.Trust = cat, d.unprovenTrust()
	switch {
	case d.mu.newSettings > changes || d.state.Load() != awake:
		now.Trust = TrustNewSettings
	case d.mu.changes > changes:
		now.Trust = TrustChanged
	case !behind && listening != 0 && listening == d.mu.listening:
		now.Trust, d.mu.gapUntil = TrustProven, time.Time{}
	}
	if now.Unconfirmed = d.unconfirmed(now.Trust); now != old {
		d.publish(now)
	}
	if cat.Size() > old.Catalog.Size() {
		d.cache.grown.Set()
	}
	// A slow load may have expired already. It is repeated only when the catalog is used.
	return now.Trust <= TrustExpired && listening == d.mu.listening
}
