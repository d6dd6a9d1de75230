package pool

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// connStatus is the state of a connection, as an index into States. It is guarded by Pool.mu.
type connStatus int

const (
	connIdle connStatus = iota
	connCheckedOut
	connCleaning
)

// ConnInfo describes one server connection for SHOW and the metrics.
type ConnInfo struct {
	ID                      uint64
	Backend, Database, User string
	PID                     uint32
	Created                 time.Time
	IdleSince               time.Time // when the connection last became idle; zero if it never has
	Uses                    uint64
	Lent                    bool
}

// Conns returns a description of every connection that is checked out or idle.
func (p *Pool) Conns() (conns []ConnInfo) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, bp := range p.mu.byName {
		for c := range bp.conns {
			if c.status == connCleaning {
				continue
			}
			conns = append(conns, ConnInfo{
				ID: c.ID, Backend: c.Backend, Database: c.Database, User: c.User,
				PID: c.PID, Created: c.Created, IdleSince: c.idleSince, Uses: c.Uses, Lent: c.status == connCheckedOut,
			})
		}
	}
	return conns
}

// Open returns the number of server connections, including those that are being opened.
func (p *Pool) Open() (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, bp := range p.mu.byName {
		n += bp.reserved
	}
	return n
}

// Info counts the server connections of one backend, database and user.
type Info struct {
	Backend, Database, User string
	Idle, Used              int
	Cleaning, Opening       int
	Waiting                 int // number of clients waiting for a connection
	Size                    int // pool.size; 0 if it does not limit these connections
	Mode                    Mode
}

// Users returns the counts for each backend, database and user that has an idle or checked-out connection or
// a waiter. The result is sorted by those three names. Pools of different routes or modes have separate entries.
func (p *Pool) Users() []Info {
	p.mu.Lock()
	type entry struct {
		backend string
		User
	}
	all := make(map[entry]*Info)
	entryOf := func(up *userPool) entry {
		key := up.key
		key.Replication = false // replication and ordinary connections share one entry
		return entry{up.pool.backend.Name, key}
	}
	for name, bp := range p.mu.byName {
		for key, up := range bp.users {
			of := entryOf(up)
			if all[of] == nil {
				all[of] = &Info{Backend: name, Database: key.Database, User: key.Name, Mode: up.mode}
			}
			all[of].Waiting += up.waiting.Len() + up.pending
			// up.reserved includes the established connections. The loop below subtracts them.
			all[of].Opening += up.reserved
			if up.bounded {
				all[of].Size = up.size
			}
		}
		for c := range bp.conns {
			info := all[entryOf(c.userPool)]
			info.Opening--
			switch c.status {
			case connCheckedOut:
				info.Used++
			case connIdle:
				info.Idle++
			case connCleaning:
				info.Cleaning++
			}
		}
	}
	p.mu.Unlock()
	infos := make([]Info, 0, len(all))
	for _, i := range all {
		if i.Idle+i.Used+i.Waiting > 0 {
			infos = append(infos, *i)
		}
	}
	slices.SortFunc(infos, func(a, b Info) int {
		return cmp.Or(strings.Compare(a.Backend, b.Backend), strings.Compare(a.Database, b.Database), strings.Compare(a.User, b.User),
			cmp.Compare(a.Mode, b.Mode), cmp.Compare(a.Size, b.Size))
	})
	return infos
}

// States lists the names of the states that a server connection can be in.
var States = [...]string{"idle", "used", "cleaning", "opening"}

// Counts returns the number of connections in each of the States, by backend name.
func (p *Pool) Counts() map[string][len(States)]int {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := make(map[string][len(States)]int, len(p.mu.byName))
	for name, bp := range p.mu.byName {
		var n [len(States)]int
		for c := range bp.conns {
			n[c.status]++
		}
		n[len(n)-1] = bp.opening
		all[name] = n
	}
	return all
}
