package pool

import (
	"maps"
	"time"
)

// A backend's address may lead to different servers over time, or for each connection. The pool tells them apart
// by BackendConn.Started, and learns from NoteServer which one the health probes reach.
//
//  1. All connections of a PrimaryTerm lead to one server. The term ends when another server is noted.
//  2. A standby's address may lead to several servers at once. The pool keeps connections to all of them, because
//     replacing the others would never end, and prefers those to the probed server. Only that server's WAL
//     position is known, so sessions use the others only for reads that depend on no recent write.
//  3. When the probes reach a standby for the first time, the address may have moved for good. Older connections to
//     other servers are closed when they are idle, and otherwise after moveGrace, unless a probe reaches their
//     server again. Connections to a server that no probe has reached for serverMemory are closed too.
const (
	moveGrace    = time.Minute
	serverMemory = 10 * time.Minute
	// maxIdleElsewhere is the number of idle connections to other servers at which a user pool stops opening
	// further connections in the hope of reaching the probed server.
	maxIdleElsewhere = 4
)

// NoteServer records that the address of a backend leads to the server with the given start time (see
// BackendConn.Started). It closes the connections that must no longer be used, including checked-out ones. It
// returns true if it has ended the primary's term.
func (p *Pool) NoteServer(backend string, started uint64) (ended bool) {
	p.locked(func() []*BackendConn {
		out := p.reconcile()
		bp := p.mu.byName[backend]
		if bp == nil || p.mu.shutdown {
			return out
		}
		before := bp.server
		bp.server = started
		if !bp.primary {
			return append(out, bp.closeVanished()...)
		}
		if t := p.mu.term; t != nil && before != 0 && before != started {
			out = append(out, p.endTerm()...)
			t.expired, ended = false, true
			bp.endBackoff() // the new server has just accepted a login
			out = append(out, p.reconcile()...)
		}
		return out
	})
	return ended
}

// closeVanished closes the connections to standbys that may no longer be behind the backend's address. It returns
// the idle ones for the caller to close.
func (bp *backendPool) closeVanished() (out []*BackendConn) {
	now := time.Now()
	maps.DeleteFunc(bp.probed, func(_ uint64, at time.Time) bool { return now.Sub(at) > serverMemory })
	if _, known := bp.probed[bp.server]; !known && len(bp.probed) > 0 {
		bp.moved = now
	}
	if bp.probed == nil {
		bp.probed = make(map[uint64]time.Time)
	}
	bp.probed[bp.server] = now
	for c := range bp.conns {
		if !bp.elsewhere(c) {
			continue
		}
		seen := c.Created // when the address was last known to lead to the server of c
		if at := bp.probed[c.Started]; at.After(seen) {
			seen = at
		}
		forgotten := now.Sub(seen) > serverMemory
		switch {
		case !forgotten && !seen.Before(bp.moved):
		case c.status == connIdle:
			bp.evict(c, &out)
		case forgotten || now.Sub(bp.moved) > moveGrace:
			_ = Abandon(c.Raw) // its holder gets an I/O error, as in retire
		}
	}
	if len(out) == 0 {
		return nil
	}
	return append(out, bp.dispatch()...)
}

// elsewhere reports whether c is known to lead to another standby than the probed one.
func (bp *backendPool) elsewhere(c *BackendConn) bool {
	return c.Started != bp.server && c.Started != 0 && bp.server != 0 && !bp.primary
}

// bestElsewhere returns the index of an idle connection for r that leads to another standby than the probed one.
// It returns -1 if there is none, or if it is worth opening a new connection instead.
func (up *userPool) bestElsewhere(r *Request) int {
	found, n := -1, 0
	for i, c := range up.idle {
		if r.accepts(c) {
			found, n = i, n+1
		}
	}
	if n < min(maxIdleElsewhere, up.pool.parent.mu.cfg.Size) && up.pool.exceededBound(up, 1) == boundNone {
		return -1
	}
	return found
}
