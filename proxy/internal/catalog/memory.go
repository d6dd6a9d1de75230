package catalog

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

const (
	// catalogInUse is how long a catalog is kept after its last use, even above balance.catalog_memory. A
	// catalog that is dropped while in use would be reloaded immediately.
	catalogInUse = 10 * time.Second
	// evictionLogInterval is the minimum time between two warnings that balance.catalog_memory is exceeded.
	evictionLogInterval = 10 * time.Minute
)

// limitMemory calls sweep periodically and whenever a catalog has grown, until ctx is canceled.
func (c *Cache) limitMemory(ctx context.Context) {
	tick := time.NewTicker(catalogInUse)
	defer tick.Stop()
	var logged time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-c.grown:
		}
		if size, limit := c.sweep(); size > limit && time.Since(logged) > evictionLogInterval {
			logged = time.Now()
			c.log.Warn("catalogs exceed balance.catalog_memory; the least recently used ones are dropped, and read again on their next use",
				"bytes", size, "catalog_memory", limit)
		}
	}
}

// sweep evicts the catalogs of unused databases. It then evicts the least recently used catalogs while the
// total size exceeds balance.catalog_memory, but spares those that were used within catalogInUse. It returns
// the total size before that second step, and the limit.
func (c *Cache) sweep() (size, limit int64) {
	type loaded struct {
		*Entry
		catalog *lb.Catalog
		lastUse int64
	}
	var kept []loaded
	users := make(map[*lb.Catalog]int) // reference counts; databases with identical schemas share one catalog
	for _, d := range c.entries() {
		cat := d.current.Load().Catalog
		if cat == nil || d.unused() && d.evict() {
			continue
		}
		kept = append(kept, loaded{d, cat, d.lastUsed.Load()})
		if users[cat]++; users[cat] == 1 {
			size += int64(cat.Size())
		}
	}
	limit = cmp.Or(c.memory.Load(), size)
	excess := size - limit
	if excess <= 0 {
		return size, limit
	}
	slices.SortFunc(kept, func(a, b loaded) int { return cmp.Compare(a.lastUse, b.lastUse) })
	for _, d := range kept {
		if excess <= 0 || monotonic.Now()-d.lastUse < int64(catalogInUse) {
			break
		}
		if !d.evict() {
			continue
		}
		if users[d.catalog]--; users[d.catalog] == 0 {
			excess -= int64(d.catalog.Size())
		}
	}
	return size, limit
}

// evict drops the cached catalog. It does nothing and returns false if a load is queued or running.
func (d *Entry) evict() bool {
	if d.queued.Swap(true) {
		return false
	}
	d.forget()
	d.queued.Store(false)
	if monotonic.Now()-d.lastUsed.Load() < int64(catalogInUse) { // a session used the database during the eviction
		d.RequestLoad()
	}
	return true
}
