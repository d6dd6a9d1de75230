package upstream

import "time"

// leaveStoppingServers closes the connections for which a smart shutdown would wait. left holds, for each backend, the
// start of the last shutdown in which all sessions have left the server.
func (c *Cluster) leaveStoppingServers(left map[string]time.Time) {
	for name := range c.Observations() {
		since := c.Vitals(name).StoppingSince
		if since.IsZero() {
			continue
		}
		c.Pools.CloseIdle(name)
		c.Connector.CloseIdle(0)
		c.Cancels.CloseIdle()
		if !c.ServerStopping(name, since) || left[name].Equal(since) {
			continue
		}
		left[name] = since
		c.Log.Info("the server has begun a smart shutdown, so pgproxy closes its connections to it", "backend", name)
		if name == c.State().Primary {
			c.Pools.AbandonPrimary() // also ends the schema watches, shared LISTEN and replication connections
		}
	}
}
