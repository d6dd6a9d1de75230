package pool

import "time"

// Several pgproxy processes can use one server without knowing each other's pools. Each therefore learns from
// every health probe how many connection slots the server has left (KeepRoom). If few are left, it closes
// idle connections by these rules:
//
//  1. At each probe, it closes as many as are needed to restore the reserve of free slots.
//  2. While some slots are free, a connection must have been idle for idleAgeWhenLow. If none is free,
//     idleAgeWhenFull is enough, because a client may be waiting. Recently used connections stay open, so
//     that two pgproxy processes do not force each other to reconnect repeatedly.
//  3. The last connection of a database and user is closed only after all other candidates. Apart from that,
//     the longest-idle connection is closed first.
//  4. The connections required by pool.min stay open.
const (
	// minFreeSlots is the smallest number of connection slots that the pool tries to keep free on a server.
	minFreeSlots = 3
	// The pool also tries to keep 1/freeSlotsDivisor of the server's slots free, if that is more than
	// minFreeSlots.
	freeSlotsDivisor = 20
	idleAgeWhenFull  = 5 * time.Second
	idleAgeWhenLow   = time.Minute
)

// KeepRoom closes idle connections if a backend is short of connection slots. slots is the number of slots
// available to clients, and free is the number that are unused. It is called once per probe.
func (p *Pool) KeepRoom(backend string, slots, free int) {
	p.locked(func() (out []*BackendConn) {
		bp := p.mu.byName[backend]
		if bp == nil || p.mu.shutdown {
			return nil
		}
		free = max(free, 0)
		if free > 0 {
			bp.retrySlotRefusals()
			bp.raiseCeiling(free)
		}
		age := idleAgeWhenLow
		if free == 0 {
			age = idleAgeWhenFull
		}
		now := time.Now()
		for few := max(slots/freeSlotsDivisor, minFreeSlots); free < few; free++ {
			c := bp.unused(now, age)
			if c == nil {
				break
			}
			bp.evict(c, &out)
		}
		if len(out) > 0 {
			out = append(out, bp.dispatch()...)
		}
		return out
	})
}

// Starved reports whether clients are waiting because the backend has no free connection slot, while the pool has
// no connection there that could become free.
func (p *Pool) Starved(backend string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	bp := p.mu.byName[backend]
	if bp == nil || len(bp.conns) > 0 {
		return false
	}
	for _, up := range bp.queues {
		if r := up.refusal; r != nil && r.scope == limitServer {
			return true
		}
	}
	return false
}

// unused returns the connection to close first among those that have been idle for at least age and are not
// required by pool.min. It returns nil if there is none.
func (bp *backendPool) unused(now time.Time, age time.Duration) *BackendConn {
	var first *BackendConn
	for _, up := range bp.users {
		if len(up.idle) <= up.minIdle(now) || now.Sub(up.idle[0].idleSince) < age {
			continue
		}
		if c := up.idle[0]; first == nil || c.closesBefore(first) {
			first = c
		}
	}
	return first
}

// closesBefore reports whether the idle connection c should be closed before o. The last connection of a
// database and user is closed last. Otherwise the one that has been idle longer is closed first.
func (c *BackendConn) closesBefore(o *BackendConn) bool {
	if last, others := c.userPool.reserved == 1, o.userPool.reserved == 1; last != others {
		return others
	}
	return c.idleSince.Before(o.idleSince)
}

// retrySlotRefusals triggers an immediate login attempt for the waiters that were refused because of the
// server's max_connections.
func (bp *backendPool) retrySlotRefusals() {
	for _, up := range bp.queues {
		if r := up.refusal; r != nil && r.scope == limitServer {
			r.next = time.Now()
			bp.parent.wake.Set()
		}
	}
}
