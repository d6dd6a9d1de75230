package proxy

// A session can change its event loop at any time, even during a statement, because the session's lock guards all its
// state and any loop may serve it. An event or task that the former loop has already fetched still runs there. The one
// exception is deferred output, which lies in the buffer of the loop and is sent by that loop.

// moveTo makes l the session's event loop. If the session has deferred work, it moves when that is done. s.mu must be
// held.
func (s *clientSession) moveTo(l *eventLoop) {
	c := s.client
	s.io.movingTo = nil
	switch {
	case s.over(), c.loop.Load() == l:
		return
	case s.io.deferred:
		s.io.movingTo = l
		return
	}
	if err := c.sock.moveTo(l); err != nil {
		s.upstream.log.Debug("session stays on its event loop", "session", s.id, "error", err)
		return
	}
	c.loop.Store(l)
	c.poolRequest.Store(c.request().OnWorker(l, l.index))
	s.env.useShard(uint64(l.index))
	for _, sv := range s.mu.servers {
		if sv != nil {
			_ = sv.sock.moveTo(l) // after a failure, the former loop continues to serve the connection
		}
	}
}

// leaveUnusedLoop moves a new session whose event loop went out of use during the login. The session must be
// registered, so that Server.useLoops finds it if that happens later. s.mu must be held.
func (s *clientSession) leaveUnusedLoop() {
	if server := s.upstream.server; s.client.loop.Load().index >= int(server.loopsInUse.Load()) {
		s.moveTo(server.leastLoadedLoop())
	}
}
