package session

// MayCommit reports that the primary may be committing a write of the client now: something is not
// answered that is neither known to be a read nor inside of a transaction block that goes on.
func (c *Core) MayCommit() bool {
	s := c.exchange.conn(Primary)
	all := lostBatches(s, false)
	return c.input.malformed || firstUncertain(all, txStateOf(s.tx)) < len(all)
}

// AwaitsServer reports that no server works for the client's statement yet: it waits for a connection,
// or the connection is still being set up. A cancel request would hit nothing, or a statement that is
// not the client's.
func (c *Core) AwaitsServer() bool {
	slot := c.exchange.busy()
	if slot == None {
		return c.exchange.replayPending() || c.input.routable()
	}
	all := lostBatches(c.exchange.conn(slot), false)
	return len(all) > 0 && !all[0].fromClient
}
