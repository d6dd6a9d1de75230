package pool

import "sort"

// maxVacancies limits the new connections that Vacancies counts for one pool, which may have no limit.
const maxVacancies = 64

// Vacancies is a snapshot of the queues on standbys, and of the room that their databases and users have on each backend.
// It is not safe for concurrent use.
type Vacancies struct {
	queued map[userOnBackend]bool
	room   map[userOnBackend]int // only positive numbers
}

type userOnBackend struct {
	user    User
	backend string
}

// Empty reports whether no backend has room for a request that is queued on a standby.
func (v Vacancies) Empty() bool { return len(v.room) == 0 }

// HasQueue reports whether requests of the database and user are waiting for room on the standby.
func (v Vacancies) HasQueue(standby string, of User) bool {
	return v.queued[userOnBackend{of, standby}]
}

// Claim reports whether the backend has room for one more request of the database and user, and subtracts that room from
// the snapshot. It reserves nothing in the pool.
func (v Vacancies) Claim(backend string, of User) bool {
	at := userOnBackend{of, backend}
	n := v.room[at]
	if n > 1 {
		v.room[at] = n - 1
	} else {
		delete(v.room, at)
	}
	return n > 0
}

// StandbyQueued returns a channel that receives a value after a request has joined a queue on a standby. Only one
// goroutine may receive from it.
func (p *Pool) StandbyQueued() <-chan struct{} { return p.standbyQueued }

// Vacancies returns a new snapshot. Its cost does not depend on the number of waiters.
func (p *Pool) Vacancies() Vacancies {
	v := Vacancies{queued: map[userOnBackend]bool{}, room: map[userOnBackend]int{}}
	p.mu.Lock()
	defer p.mu.Unlock()
	for standby, bp := range p.mu.byName {
		if bp.primary {
			continue
		}
		for _, up := range bp.queues {
			v.queued[userOnBackend{up.key, standby}] = true
			for name, other := range p.mu.byName {
				if n := other.room(up.key); n > 0 {
					v.room[userOnBackend{up.key, name}] = n
				}
			}
		}
	}
	return v
}

// room returns the number of idle connections of the database and user, plus that of the new ones that the limits allow.
func (bp *backendPool) room(of User) int {
	up := bp.users[of]
	if up == nil {
		up = bp.newUserPool(of)
	}
	if bp.backoff.active || up.waiting.Len() > 0 {
		return 0
	}
	return len(up.idle) + sort.Search(maxVacancies, func(n int) bool { return bp.exceededBound(up, n+1) != boundNone })
}
