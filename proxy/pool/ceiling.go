package pool

import "time"

// With many roles or databases, most logins belong to a user pool that the server has not refused yet. If idle
// connections fill the server, each of these logins would be refused once, and cause a line in the server log. A
// backend pool therefore remembers that its server was full:
//
//  1. A refusal because of max_connections sets a ceiling, which is a little below the number of open connections.
//  2. A login that would exceed the ceiling closes the longest-idle connections. The slots above the ceiling let it
//     begin before their processes have exited, and also serve pgproxy's own and direct logins.
//  3. The ceiling makes no request wait. If no connection is idle, the login is attempted anyway.
//  4. A probe that finds enough free slots raises the ceiling, and it ends refusalAge after the last refusal.
type ceiling struct {
	conns int
	until time.Time
}

// headroom returns how far the ceiling stays below the number of connections that the server allows this pool.
func headroom(allowed int) int {
	return min(max(allowed/10, minFreeSlots), allowed/4)
}

// noteServerFull applies rule 1.
func (bp *backendPool) noteServerFull() {
	bp.ceiling = ceiling{len(bp.conns) - headroom(len(bp.conns)), time.Now().Add(refusalAge)}
}

// raiseCeiling applies rule 4 after a probe.
func (bp *backendPool) raiseCeiling(free int) {
	allowed := len(bp.conns) + free
	bp.ceiling.conns = max(bp.ceiling.conns, allowed-headroom(allowed))
}

// atCeiling reports whether another login would exceed the ceiling. In a pool that is too small for headroom, the
// login would race with the exit of the closed connection's process, so such a pool has no ceiling.
func (bp *backendPool) atCeiling() bool {
	c := bp.ceiling
	return len(bp.conns)+bp.opening >= c.conns && headroom(c.conns) > 0 && time.Now().Before(c.until)
}

// stayBelowCeiling applies rule 2 before a login, and appends the connections to close to out. It closes at most two,
// so that the pool shrinks only while logins keep coming.
func (bp *backendPool) stayBelowCeiling(out *[]*BackendConn) {
	for n := 0; n < 2 && bp.atCeiling(); n++ {
		c := bp.longestIdle(func(*userPool) bool { return true })
		if c == nil {
			return
		}
		bp.evict(c, out)
	}
}
