package upstream

import (
	"context"
	"time"
)

const (
	// keepIdle is how long pgproxy keeps the connections for its own queries after the clients that needed them
	// have left. An application that connects for each request finds them open.
	keepIdle = 5 * time.Second
	// keepIdleCrowded replaces keepIdle while at most a tenth of the primary's connection slots are free.
	keepIdleCrowded   = time.Second
	idleCheckInterval = 500 * time.Millisecond
)

// closeIdle closes pgproxy's own connections when no client needs them, until ctx is canceled. Without
// clients, only the health checks keep a connection, so many pgproxies can share the same servers.
//
// While there are clients, only the schema watches of databases without any are closed. The other connections
// are kept, because a full server would refuse to open them again. Nothing is closed while pool.min keeps
// connections ready, because on a full server those would be closed to make room for pgproxy's own.
func (c *Cluster) closeIdle(ctx context.Context) {
	tick := time.NewTicker(idleCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if c.Pools.KeepsMin() {
			continue
		}
		unused := keepIdle
		if o := c.Observations()[c.State().Primary]; o.Slots > 0 && o.FreeSlots <= o.Slots/10 {
			unused = keepIdleCrowded
		}
		c.SchemaWatch.CloseIdle(unused)
		if c.Catalogs.Idle(unused) {
			c.Connector.CloseIdle(unused)
			c.Cancels.CloseIdle()
			if c.Sampler != nil { // a Server that sends no reads to standbys needs none
				c.Sampler.CloseIdle(unused)
			}
		}
	}
}
