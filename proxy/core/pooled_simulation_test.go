package core

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// TestPooledSimulation is TestSimulation for two sessions in transaction mode that share a few connections.
// Each client must receive the responses that a dedicated server would send. One session writes, and the
// other changes settings and prepares statements.
func TestPooledSimulation(t *testing.T) {
	for seed := range uint64(5000) {
		if !t.Run("", func(t *testing.T) { simulatePooled(t, seed, nil) }) {
			return
		}
	}
}

// modelPool is the connection pool that the two sessions share.
type modelPool struct {
	idle [Standby + 1][]*modelConn
	open [Standby + 1]int
	ids  uint64

	limit int // maximum connections per server, not counting pinned ones
	both  [2]*simulation
}

// full reports whether the pool has reached its limit for slot.
func (p *modelPool) full(slot Slot) bool {
	open := p.open[slot]
	for _, s := range p.both {
		if slot == Primary && s.conns[Primary] != nil && s.core.settings.pins&pinBound != 0 {
			open--
		}
	}
	return open >= p.limit
}

// modelConn is a connection in a modelPool.
type modelConn struct {
	server   *modelServer
	carried  *ConnState
	id, uses uint64
}

// simulatePooled runs one simulation and returns its sessions. extend, if not nil, may change each session and
// its script. It also gets some reads whose results do not depend on the other session.
func simulatePooled(t *testing.T, seed uint64, extend func(s *simulation, script, reads []string) []string) [2]*simulation {
	r := rand.New(rand.NewPCG(seed, 1))
	data := &modelData{history: []int{0}}
	pool := &modelPool{limit: 2}
	if seed%5 == 0 {
		pool.limit = 1 // exposes deadlocks from holding one connection while waiting for another
	}
	statements := NewStatements()
	replayed := new(int)
	var both [2]*simulation
	var scripts [2][]string
	var references [2]*modelServer
	for i := range both {
		s := &simulation{play: newPlay(t), t: t, losses: -1, r: r, data: data, faults: seed%2 == 1, pool: pool, replayed: replayed}
		s.core.Begin(Start{Statements: statements, MaxStatements: 1 + r.IntN(4)})
		s.env.choose, s.env.confirms = "h2", seed%5 < 2
		s.env.untilWrite, s.env.readsAlone = seed%4 > 1, seed%8 > 3
		s.env.suspects, s.env.awaited = seed%3 > 0, seed%3 > 1
		for scripts[i] == nil || slices.ContainsFunc(scripts[i], weakerWhenPooled) || needsPortalMoved(scripts[i]) {
			scripts[i] = randomScript(r)
			if i == 1 {
				scripts[i] = append(modelBatches(r, settingStatements, "d"), "Q ROLLBACK", "Q SELECT d FROM t")
			}
		}
		if extend != nil {
			scripts[i] = extend(s, scripts[i], []string{"SELECT d FROM t", "SELECT bad FROM t", []string{"SELECT n FROM t", "SELECT d FROM t"}[i], "SELECT * FROM w" + strconv.Itoa(i)})
		}
		references[i] = newModelServer(&modelData{history: []int{0}}, nil)
		for _, line := range scripts[i] {
			b := clientMessage(t, line)
			references[i].take(b[0], b[pgwire.HeaderLen:])
			s.sent = append(s.sent, b...)
		}
		both[i] = s
	}
	pool.both = both
	for idle := 0; idle < 4000; idle++ {
		i := r.IntN(2)
		if both[i].step() {
			idle = 0
		}
		if both[0].ended(references[0]) && both[1].ended(references[1]) {
			break
		}
	}
	for i, s := range both {
		s.client = normalizeFailedTxErrors(s.client)
		s.compare(seed, scripts[i], normalizeFailedTxErrors(references[i].out))
	}
	checkPlaceholders(t)
	for _, s := range both {
		if s.core.settings.pins&pinBound == 0 && s.servers[Primary] != nil || s.servers[Standby] != nil {
			t.Fatalf("seed %d: a session at rest has a connection\n%s", seed, strings.Join(s.trace, "\n"))
		}
	}
	return both
}

// normalizeFailedTxErrors rewrites the errors that may legitimately differ from a direct connection. In a
// failed transaction, the core cannot prepare the statement that a Parse or Bind refers to. The core also
// detects changed result columns before the server detects a duplicate portal name.
func normalizeFailedTxErrors(b []byte) []byte {
	b = bytes.ReplaceAll(b, changedResult(), pgwire.AppendMessage(nil, pgwire.ErrorResponse, []byte("SERROR\x00VERROR\x00C42P03\x00Mtext\x00\x00")))
	b = bytes.ReplaceAll(b, []byte("C42P05"), []byte("C25P02"))
	b = bytes.ReplaceAll(b, []byte("C34000"), []byte("C25P02")) // a completed portal does not move with its transaction
	const end = "\x00Mtext\x00\x00Z\x00\x00\x00\x05E"
	return bytes.ReplaceAll(b, []byte("C26000"+end), []byte("C25P02"+end))
}

// ended reports whether the client has received all responses and the session holds no connection other than
// a pinned one.
func (s *simulation) ended(reference *modelServer) bool {
	return len(s.client) >= len(reference.out) && (s.servers[Primary] == nil || s.core.settings.pins&pinBound != 0) && s.servers[Standby] == nil
}

// weakerWhenPooled reports whether a script line relies on behavior that transaction mode does not guarantee.
// A DEALLOCATE sent with the extended protocol may not remove the statement within the same batch. A
// duplicate statement name may not be rejected in a failed transaction.
func weakerWhenPooled(line string) bool {
	named := strings.HasPrefix(line, "P s")
	return strings.HasPrefix(line, "P ") && strings.Contains(line, "DEALLOCATE") ||
		named && (strings.Contains(line, "ROLLBACK") || strings.Contains(line, "COMMIT"))
}

// settingStatements lists statements whose results do not depend on the other session's writes.
var settingStatements = slices.Concat(
	slices.Repeat([]string{"SELECT d FROM t"}, 6),
	slices.Repeat([]string{"SELECT * FROM w1"}, 3),
	slices.Repeat([]string{"BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT a", "ROLLBACK TO a"}, 2),
	[]string{"SET DateStyle = 'SQL'", "SET DateStyle = 'German'", "DEALLOCATE s1", "DEALLOCATE ALL", "SELECT bad FROM t", "ALTER TABLE w1 ADD c int"},
)

// attachPooled attaches a pooled connection to the session. It returns false if all connections are in use.
func (s *simulation) attachPooled(slot Slot, backend string) bool {
	p := s.pool
	var conn *modelConn
	switch idle := p.idle[slot]; {
	case len(idle) > 0 && (p.full(slot) || s.r.IntN(2) == 0):
		i := s.r.IntN(len(idle))
		conn = idle[i]
		p.idle[slot] = slices.Delete(idle, i, i+1)
	case !p.full(slot):
		p.open[slot]++
		p.ids++
		conn = &modelConn{server: newModelServer(s.data, nil), id: p.ids}
	default:
		return false
	}
	if !s.core.Suits(conn.carried) {
		s.t.Fatal("no custom setting was made, and a connection does not suit")
	}
	conn.uses++
	sv := conn.server
	sv.refuses = func() bool { return s.faults && s.core.exchange.server[slot].resetting() && s.r.IntN(8) == 0 }
	if slot == Standby {
		sv.replayed = s.replayed
		sv.fault = func() bool { return s.faults && !s.rowSeen && !rowIn(sv.out) && s.r.IntN(8) == 0 }
		s.rowSeen = false
	}
	s.servers[slot], s.conns[slot], s.inbox[slot], s.rest[slot] = sv, conn, nil, nil
	s.note("attach %v %d", slot, conn.id)
	run := uint64(slot)
	s.core.Attach(slot, Attachment{Backend: backend, ID: conn.id, Uses: conn.uses, Server: run, Fresh: conn.uses == 1, State: conn.carried})
	s.collect()
	return true
}

// take returns a released connection to the pool.
func (p *modelPool) take(s *simulation, d Detachment) {
	conn := s.conns[d.Slot]
	s.conns[d.Slot] = nil
	sv := conn.server
	s.note("gives back %v %d clean %t", d.Slot, conn.id, d.Clean)
	if d.Disposal != Reuse {
		p.open[d.Slot]--
		return
	}
	if len(s.inbox[d.Slot])+len(sv.out)+len(s.rest[d.Slot]) > 0 || sv.status != pgwire.TxIdle || sv.started || sv.skipping {
		s.t.Fatalf("a connection comes back at work:\n%s", strings.Join(s.trace, "\n"))
	}
	conn.carried = d.State
	if !d.Clean {
		clear(sv.statements)
		sv.setting, conn.carried = "ISO", nil
	}
	for name := range sv.statements {
		if name != "" && !isShared(name) {
			s.t.Fatalf("the statement %q of a session is left:\n%s", name, strings.Join(s.trace, "\n"))
		}
	}
	p.idle[d.Slot] = append(p.idle[d.Slot], conn)
}

// resetting reports whether the oldest pending response belongs to a reset.
func (s *server) resetting() bool {
	e := s.next()
	return e != nil && e.purpose == purposeReset
}
