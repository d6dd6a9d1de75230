package upstream

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
)

const (
	// keepIdle is how long pgproxy keeps the connections for its own queries after the clients that needed them
	// have left. An application that connects for each request finds them open.
	keepIdle = 5 * time.Second
	// keepIdleCrowded replaces keepIdle while at most a tenth of the primary's connection slots are free.
	keepIdleCrowded   = time.Second
	idleCheckInterval = catalog.TickInterval
)

// closeIdle closes pgproxy's own connections when no client needs them, until ctx is canceled. Without
// clients, only the health checks keep a connection, so many pgproxies can share the same servers.
//
// While there are clients, only spare lookup connections and the schema watches of databases without any are closed.
// The others are kept until clients need their slots, because a full server would refuse to open them again.
// Unused connections also stay open while
// pool.min keeps connections ready, because on a full server those would be closed to make room for pgproxy's own.
func (c *Cluster) closeIdle(ctx context.Context) {
	tick := time.NewTicker(idleCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		c.ageCatalogs()
		primary := c.State().Primary
		o := c.Observations()[primary]
		c.Room.Relieve(ctx, primary, o.Slots > 0 && o.FreeSlots <= 0)
		c.Connector.CloseSpare(keepIdle)
		switch {
		case c.Pools.Starved(primary):
			// pgproxy's own connections may have taken the last slots, and are of no use without a pooled one.
			c.closeLookups(0)
		case c.Pools.KeepsMin():
		case o.Slots > 0 && o.FreeSlots <= o.Slots/10:
			c.closeUnused(keepIdleCrowded)
		default:
			c.closeUnused(keepIdle)
		}
	}
}

// closeUnused closes the connections that no client has needed for the given time.
func (c *Cluster) closeUnused(unused time.Duration) {
	c.SchemaWatch.CloseIdle(unused)
	if c.Catalogs.Idle(unused) {
		c.closeLookups(unused)
	}
}

// closeLookups closes the connections for lookups, checks and WAL positions that have been idle for the given time.
func (c *Cluster) closeLookups(unused time.Duration) {
	c.Connector.CloseIdle(unused)
	c.Cancels.CloseIdle()
	c.closeSampler(unused)
}

func (c *Cluster) closeSampler(unused time.Duration) {
	if c.Sampler != nil { // a Server that sends no reads to standbys needs none
		c.Sampler.CloseIdle(unused)
	}
}
