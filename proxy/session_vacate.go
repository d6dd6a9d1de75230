package proxy

import (
	"context"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
)

// vacancy is the state of a batch with a statement such as DROP DATABASE.
type vacancy struct {
	pending  int           // number of statements whose databases are not vacant yet
	answered chan struct{} // closed when the server has completed the batch
	cancels  []context.CancelFunc
}

// Vacate implements core.Env.
func (e *sessionEnv) Vacate(sql []byte, parameters [][]byte) {
	s := e.session
	uses, sv := lb.DatabaseUses(sql, e.settings, parameters), s.mu.servers[core.Primary]
	if len(uses) == 0 || sv == nil || s.client.readOnly {
		return
	}
	if e.vacancy == nil {
		e.vacancy = &vacancy{answered: make(chan struct{})}
	}
	ctx, cancel := context.WithCancel(s.context())
	v, by := e.vacancy, sv.serverConn.Owner.(*connExtras).account
	v.pending, v.cancels = v.pending+1, append(v.cancels, cancel)
	s.spawn(func() {
		defer cancel()
		e.cluster.Room.Vacate(ctx, &by, uses, func() { s.callCore(func(*core.Core) { v.pending-- }) }, v.answered)
	})
}

// Vacating implements core.Env.
func (e *sessionEnv) Vacating() bool { return e.vacancy != nil && e.vacancy.pending > 0 }

// endVacancy is called after each batch. It lets pgproxy return to the databases that the batch needed.
func (e *sessionEnv) endVacancy() {
	if v := e.vacancy; v != nil && v.pending == 0 {
		close(v.answered)
		e.vacancy = nil
	}
}

// abandonVacancy stops closing connections for a batch that has been canceled before it was sent.
func (e *sessionEnv) abandonVacancy() {
	if v := e.vacancy; v != nil {
		for _, cancel := range v.cancels {
			cancel()
		}
		e.vacancy = nil
	}
}
