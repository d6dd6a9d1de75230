package pool

import "time"

// Shortage describes clients that wait because a server or one of its databases has no free connection slot.
type Shortage struct {
	Backend  string
	Database string        // empty if the whole server is full
	Waited   time.Duration // wait of the first client so far
}

// Shortages returns the shortages that the pool cannot end by closing an idle connection.
func (p *Pool) Shortages() (all []Shortage) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for name, bp := range p.mu.byName {
		for _, up := range bp.queues {
			first := up.waiting.Front()
			if first == nil || !bp.lacksSlot(up) || up.refusal.closing || bp.evictionCandidate(up.key, up.refusal.scope) != nil {
				continue
			}
			s := Shortage{Backend: name, Waited: time.Since(first.Value.(*Waiter).queuedAt)}
			if up.refusal.scope == limitDatabase {
				s.Database = up.key.Database
			}
			all = append(all, s)
		}
	}
	return all
}

// lacksSlot reports whether up cannot grow because its server or database is full.
func (bp *backendPool) lacksSlot(up *userPool) bool {
	r := up.refusal
	return r != nil && (r.scope == limitServer || r.scope == limitDatabase) && bp.exceededBound(up, 1) == boundServer
}

// TurnedAway returns the number of requests that have timed out or given up because the primary or their database was full.
func (p *Pool) TurnedAway() uint64 { return p.turnedAway.Load() }

// CloseUnassigned begins to close the idle connections for which selected returns true, and suspends pool.min for
// their pools until the next request. selected gets a database and BackendConn.Account, and must not call the pool.
//
// CloseUnassigned reports whether the primary has no such connection left, apart from those that are checked out.
func (p *Pool) CloseUnassigned(selected func(database string, account any) bool) (gone bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.shutdown {
		return true
	}
	gone = true
	for _, bp := range p.mu.byName {
		left := 0
		for _, up := range bp.users {
			if selected(up.key.Database, up.account) {
				up.lastRequest = nil
				left += up.warming
			}
		}
		for c := range bp.conns {
			if c.status == connCheckedOut || !selected(c.userPool.key.Database, c.Account) {
				continue
			}
			if left++; c.status == connIdle {
				bp.closeAndWait(c, func() {})
			}
		}
		gone = gone && (left == 0 || !bp.primary)
	}
	return gone
}
