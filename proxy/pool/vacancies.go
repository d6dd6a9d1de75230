package pool

// QueueID identifies the queue of one database and user on one backend.
type QueueID struct {
	Backend string
	User    User
}

// Vacancies maps the queues on standbys to the names of the backends that have room for the same database and user.
type Vacancies map[QueueID][]string

// StandbyQueued returns a channel that receives a value after a request has joined a queue on a standby. Only one
// goroutine may receive from it.
func (p *Pool) StandbyQueued() <-chan struct{} { return p.standbyQueued }

// Vacancies returns the queues on standbys for which another backend has room. Its cost does not depend on the number of
// waiters.
func (p *Pool) Vacancies() Vacancies {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := Vacancies{}
	for full, bp := range p.mu.byName {
		if bp.primary {
			continue
		}
		for _, up := range bp.queues {
			id := QueueID{Backend: full, User: up.key}
			for name, other := range p.mu.byName {
				if other.hasRoom(up.key) {
					all[id] = append(all[id], name)
				}
			}
		}
	}
	return all
}

// hasRoom reports whether the backend has an idle connection for the database and user, or the limits allow a new one.
func (bp *backendPool) hasRoom(of User) bool {
	if bp.backoff.active {
		return false
	}
	up := bp.userPool(of)
	return up.waiting.Len() == 0 && (len(up.idle) > 0 || bp.exceededBound(up, 1) == boundNone)
}
