package pool

import "sync/atomic"

// LoginReason is the reason why a server connection had to be opened. It describes what happened to the
// connection that the new one replaces.
type LoginReason uint32

const (
	// LoginDemand means that the connection replaces no other. It was opened because more connections were
	// needed.
	LoginDemand LoginReason = iota
	// LoginLost means that the old connection was lost, or that its server is no longer the primary.
	LoginLost
	// LoginLeftover means that a session left state in the old connection that a reset cannot remove, or
	// ended in the middle of an operation.
	LoginLeftover
	// LoginUnsuitable means that the old connection held state from other sessions that the next session must
	// not see.
	LoginUnsuitable
	// LoginRetired means that the old connection was idle or open for too long, was closed to free capacity,
	// or belonged to a role or database that has changed.
	LoginRetired

	loginReasons
)

// String returns the metric label for r.
func (r LoginReason) String() string {
	return [loginReasons]string{"demand", "lost", "leftover", "unsuitable", "retired"}[r]
}

// loginCounts counts the logins of all user pools, by LoginReason.
type loginCounts [loginReasons]atomic.Uint64

// Logins returns the number of connections opened so far, indexed by LoginReason.
func (p *Pool) Logins() (n [loginReasons]uint64) {
	for r := range n {
		n[r] = p.logins[r].Load()
	}
	return n
}

// CloseFor is like Close, but records why the connection cannot be reused.
func (lc *LeasedConn) CloseFor(why LoginReason) {
	lc.closedFor.Store(uint32(why))
	_ = lc.Close()
}

// noteClosed records why c was closed, so that a later login can be attributed to that reason. The caller
// must hold Pool.mu.
func (up *userPool) noteClosed(c *BackendConn) {
	why := LoginReason(c.closedFor.Load())
	switch {
	case why != LoginDemand:
	case c.checkout != nil:
		// The connection was closed while checked out, because it was broken or the lease had ended.
		why = LoginLost
	default:
		why = LoginRetired
	}
	up.unreplaced[why]++
}

// noteLogin counts a login. It uses the reason of a closed connection that has not been replaced yet, or
// LoginDemand if there is none. The caller must hold Pool.mu.
func (up *userPool) noteLogin() {
	why := LoginDemand
	for r := LoginLost; r < loginReasons; r++ {
		if up.unreplaced[r] > 0 {
			up.unreplaced[r]--
			why = r
			break
		}
	}
	up.pool.parent.logins[why].Add(1)
}
