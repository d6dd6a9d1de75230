package core

// MayCommit reports whether the primary may currently be committing a write for the client. That is the case
// if a statement in flight may write outside a transaction block or may commit a transaction, or if the
// client sent malformed input.
func (c *Core) MayCommit() bool {
	s := c.exchange.conn(Primary)
	all := lostBatches(s, false)
	return c.input.malformed || firstUncertain(all, txStateOf(s.tx)) < len(all)
}

// AwaitsServer reports whether the client's statement has yet to start on a server, because the session is
// waiting for a connection or the connection is still being set up. A cancel request sent now would find no
// statement, or would cancel an internal query.
func (c *Core) AwaitsServer() bool {
	slot := c.exchange.busy()
	if slot == None {
		return c.exchange.replayPending() || c.input.routable()
	}
	all := lostBatches(c.exchange.conn(slot), false)
	return len(all) > 0 && !all[0].fromClient
}
