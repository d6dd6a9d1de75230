package simulation

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

const writeEvery = 100 * time.Millisecond

// client models a client that writes one record at a time through one member.
type client struct {
	generation int // incremented whenever the member closes its server connections
	running    int // number of writes that were sent and have no response yet
}

// startClient starts a client that writes periodically.
func (m *member) startClient() {
	m.every(writeEvery, func() {
		if m.client.running == 0 && !m.sim.harmless.idle {
			m.write()
		}
	})
}

// write sends one record to the primary if the member holds a lease. The lease check and the send are
// separate events, so the process can be suspended between them.
func (m *member) write() {
	s := m.sim
	p, timeline := m.holder.Primary()
	if p == "" && s.mutant != routeWithoutLease {
		return
	}
	if o := m.state.Operation; o != nil && o.Phase == cluster.PhaseDrain {
		return // writes are held during a switchover
	}
	if s.mutant == routeWithoutLease {
		p, timeline = m.state.Primary, m.state.Timeline
		if p == "" {
			return
		}
	} else if !m.mayWrite(p, timeline) {
		return
	}
	s.assertHandOver(m, p, timeline)
	generation, v := m.client.generation, s.server(p)
	m.client.running++
	s.writes++
	id := s.writes
	m.soon(func() {
		s.carry(m.host, v.host, func() {
			answer := func() {
				s.carry(v.host, m.host, func() {
					m.guard(func() { m.answered(id, p, timeline, generation) })()
				})
			}
			unknown := func() { // the commit's wait was canceled, so the client gets error 08007
				s.carry(v.host, m.host, func() { m.guard(func() { m.client.running = 0 })() })
			}
			if s.mutant == warningOverlooked {
				unknown = answer
			}
			v.afterFlush(func() { v.write(id, answer, unknown) })
		})
	})
	// A connection that gets no response is eventually closed.
	m.in(3*time.Second, func() {
		if m.client.generation == generation && m.client.running > 0 {
			m.client.generation++
			m.client.running = 0
		}
	})
}

// answered forwards the server's response to the client if the member's lease is still valid.
func (m *member) answered(id uint64, backend string, timeline uint32, generation int) {
	s := m.sim
	if m.client.generation != generation {
		return
	}
	m.client.running = 0
	m.nudgeDrained()
	if s.mutant != forwardWithoutLease && !m.mayWrite(backend, timeline) {
		return
	}
	s.acknowledged(m, id, backend, timeline)
}

func (m *member) nudgeDrained() {
	if o := m.state.Operation; o != nil && o.Phase == cluster.PhaseDrain {
		m.nudge()
	}
}

// drained returns the ID of the operation o if no write is in progress. It returns 0 if a write is in
// progress or o is nil.
func (c *client) drained(o *cluster.Operation) uint64 {
	if o == nil || c.running > 0 {
		return 0
	}
	return o.ID
}
