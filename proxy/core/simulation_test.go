package core

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// TestSimulation sends random client messages through a session to model servers, with events in random order
// and a standby that lags, fails and disconnects. The client must receive the same responses as from a single
// server.
func TestSimulation(t *testing.T) {
	for seed := range uint64(5000) {
		if !t.Run("", func(t *testing.T) { simulate(t, seed, nil) }) {
			return
		}
	}
}

// simulation is the state of one simulation run.
type simulation struct {
	*play
	t         *testing.T
	r         *rand.Rand
	data      *modelData
	faults    bool
	batchwise bool // see sendable

	replayed *int // replay position of the standby
	servers  [Standby + 1]*modelServer
	inbox    [Standby + 1][]byte
	sent     []byte // bytes that the client has yet to send
	arrived  []byte // client bytes in the socket that the proxy has not read
	blocked  bool   // the core is paused, so the proxy does not read from the client
	client   []byte // bytes that the client has received
	taking   *cluster.Samples
	trace    []string
	ids      uint64

	pool  *modelPool // nil in session mode
	conns [Standby + 1]*modelConn

	losses   int  // number of lost primary connections; negative disables losses
	lockLost bool // an advisory lock was lost with a primary connection
	rowSeen  bool // the standby sent a row or an error since it was last outside a transaction
	// alwaysMovable is true if the script has no read-only transaction. rowSeen then concerns one batch only.
	alwaysMovable bool
}

// simulate runs one simulation and returns its session. extend is as for simulatePooled.
func simulate(t *testing.T, seed uint64, extend func(s *simulation, script, reads []string) []string) *simulation {
	r := rand.New(rand.NewPCG(seed, 0))
	s := &simulation{play: newPlay(t), t: t, replayed: new(int), losses: -1, r: r, data: &modelData{history: []int{0}}, faults: seed%2 == 1}
	s.env.choose, s.env.untilWrite = "h2", seed%4 > 1
	s.env.readsAlone = seed%8 > 3
	s.attach(Primary, "h1")

	script := randomScript(r)
	for slices.ContainsFunc(script, weakerWhenPooled) || needsPortalMoved(script) {
		script = randomScript(r)
	}
	if extend != nil {
		script = extend(s, script, []string{"SELECT d FROM t", "SELECT bad FROM t", "SELECT n FROM t", "SELECT * FROM w0"})
	}
	s.run(seed, script)
	return s
}

// run sends the script through the session, and compares the responses with those of a single server.
func (s *simulation) run(seed uint64, script []string) {
	t := s.t
	reference := newModelServer(&modelData{history: []int{0}}, nil)
	for _, line := range script {
		b := clientMessage(t, line)
		reference.take(b[0], b[pgwire.HeaderLen:])
		s.sent = append(s.sent, b...)
	}
	for idle := 0; len(s.client) < len(reference.out) && idle < 2000; idle++ {
		if s.step() {
			idle = 0
		}
		if s.core.Closed() {
			break
		}
	}
	s.client = normalizeFailedTxErrors(s.client)
	s.compare(seed, script, normalizeFailedTxErrors(reference.out))
	checkPlaceholders(t)
}

// compare checks the client's responses against those of a single server.
func (s *simulation) compare(seed uint64, script []string, out []byte) {
	t := s.t
	t.Helper()
	if string(s.client) != string(out) {
		got, want := decode(s.client, true), decode(out, true)
		same := 0
		for same < len(got) && same < len(want) && got[same] == want[same] {
			same++
		}
		t.Fatalf("seed %d, script:\n%s\n\nevents:\n%s\n\n%d lines:\n%s\n\nthen the client got:\n%s\n\none server says:\n%s",
			seed, strings.Join(script, "\n"), strings.Join(s.trace, "\n"), same, strings.Join(want[:same], "\n"),
			strings.Join(got[same:], "\n"), strings.Join(want[same:], "\n"))
	}
}

// randomScript returns random client messages in the notation of clientMessage. It omits two cases in which
// the session may differ from PostgreSQL. One is a write after the COMMIT of a read-only transaction in the
// same batch, which fails with 40001. The other is an unnamed statement whose result columns change before it
// is described.
func randomScript(r *rand.Rand) (lines []string) {
	lines = modelBatches(r, modelStatements, "n")
	return append(lines, "Q ROLLBACK", "Q SELECT n FROM t", "Q SELECT d FROM t")
}

// modelBatches returns random batches built from the given statements. Statements created by PREPARE read the
// given column. If the column is "n", the batches also include COPY.
func modelBatches(r *rand.Rand, statements []string, column string) (lines []string) {
	names := []string{"-", "-", "s1", "s2"}
	name := func() string { return names[r.IntN(len(names))] }
	sql := func() string { return statements[r.IntN(len(statements))] }
	for range 1 + r.IntN(12) {
		kind := r.IntN(12)
		if kind < 2 && column != "n" {
			kind = 2
		}
		switch kind {
		case 0:
			lines = append(lines, "Q COPY t FROM STDIN", "d 1", "d 2", []string{"c", "f"}[r.IntN(2)])
		case 1:
			lines = append(lines, "P - COPY t FROM STDIN", "B - -", "E -", "S", "d 1", []string{"c", "f"}[r.IntN(2)], "S", "C S -", "S")
		case 2:
			lines = append(lines, []string{
				"Q DISCARD ALL", "Q PREPARE s1 AS SELECT " + column + " FROM t", "Q EXECUTE s1", "Q EXECUTE s2",
			}[r.IntN(4)])
		case 3, 4, 5, 6:
			lines = append(lines, "Q "+sql())
		default:
		batch:
			for range 1 + r.IntN(3) {
				n := name()
				if n == "-" && slices.ContainsFunc(lines, mayChange) {
					n = "s1"
				}
				switch r.IntN(7) {
				case 0:
					lines = append(lines, "P "+n+" "+sql(), "D S "+n)
				case 1:
					lines = append(lines, "C S "+n)
				case 6: // the client fetches from a portal after another statement
					text := sql()
					for text == "COMMIT" || text == "ROLLBACK" {
						text = sql()
					}
					lines = append(lines, "B p "+n, "H", "P - "+text, "B - -", "E -", "E p")
				case 2, 3:
					lines = append(lines, "B - "+n, "E -")
				default:
					text := sql()
					lines = append(lines, "P "+n+" "+text, "B - "+n, "D P -", "E -")
					if text == "COMMIT" || text == "ROLLBACK" {
						break batch
					}
				}
				if r.IntN(4) == 0 {
					lines = append(lines, "H")
				}
			}
			lines = append(lines, "S")
		}
	}
	return lines
}

// needsPortalMoved reports whether the script runs a non-read statement in a read-only transaction while a
// portal is open. Such a statement may fail with 40001.
func needsPortalMoved(script []string) bool {
	open := false
	for _, line := range script {
		switch {
		case strings.HasPrefix(line, "B p"):
			open = slices.ContainsFunc(script, func(l string) bool { return strings.Contains(l, "BEGIN READ ONLY") })
		case line == "S":
			open = false
		case open && strings.HasPrefix(line, "P ") && !strings.Contains(line, " SELECT"):
			return true
		}
	}
	return false
}

// mayChange reports whether line is a Parse of an unnamed statement whose result columns ALTER TABLE can
// change.
func mayChange(line string) bool {
	return strings.HasPrefix(line, "P - ") && strings.Contains(line, "FROM w")
}

func (s *simulation) note(format string, args ...any) {
	s.trace = append(s.trace, fmt.Sprintf(format, args...))
}

func (s *simulation) attach(slot Slot, backend string) {
	s.ids++
	sv := newModelServer(s.data, nil)
	if slot == Standby {
		sv.replayed = s.replayed
		sv.fault = func() bool { return s.faults && !s.rowSeen && !rowIn(sv.out) && s.r.IntN(8) == 0 }
		s.rowSeen = false
	}
	s.servers[slot], s.inbox[slot] = sv, nil
	s.rest[slot] = nil
	s.note("attach %v", slot)
	s.core.Attach(slot, Attachment{Backend: backend, ID: s.ids, Fresh: true})
	s.collect()
}

// step attempts one random event and reports whether anything happened.
func (s *simulation) step() bool {
	slot := Primary + Slot(s.r.IntN(2))
	sv := s.servers[slot]
	if sv != nil && sv.ended && len(sv.out) == 0 {
		s.note("%v closes the connection", slot)
		s.forget(slot)
		s.core.ServerLost(slot, LossPlain)
		s.collect()
		return true
	}
	switch s.r.IntN(10) {
	case 0, 1:
		return s.clientSends()
	case 2, 3, 4:
		return sv != nil && s.serverReceives(slot, sv)
	case 5, 6, 7:
		return sv != nil && s.serverSends(slot, sv)
	case 8:
		if number := s.core.Requests().Shown.Number; number > 0 {
			shows := s.r.IntN(4) > 0
			s.note("the primary shows what the standby has shown: %v", shows)
			s.core.ShownChecked(number, shows)
			s.collect()
			return true
		}
		if want := s.core.Requests().Conn; want.Slot != None && (want.Slot == Standby || !s.draining) {
			backend := max(want.Standby, "h1")
			if s.pool != nil {
				return s.attachPooled(want.Slot, backend)
			}
			s.attach(want.Slot, backend)
			return true
		}
		if s.core.Requests().Sample && s.r.IntN(4) == 0 {
			s.note("give up waiting")
			s.core.StopWaiting()
			s.collect()
			return true
		}
		if s.faults && s.servers[Standby] != nil && !s.rowSeen && s.r.IntN(30) == 0 {
			s.note("lose standby")
			s.forget(Standby)
			s.core.ServerLost(Standby, LossPlain)
			s.collect()
			return true
		}
	case 9:
		s.sample()
		s.primaryLeaves()
		if s.core.HasTxOnStandby() && s.r.IntN(2) == 0 {
			s.note("park")
			s.core.ParkTransaction(true)
			s.collect()
		}
	}
	return false
}

// primaryLeaves starts or ends a switchover, or closes an idle primary connection.
func (s *simulation) primaryLeaves() {
	if s.r.IntN(4) > 0 {
		return
	}
	if s.faults && s.servers[Primary] != nil && !s.core.OnPrimary() && s.core.settings.pins&pinBound == 0 && s.r.IntN(4) == 0 {
		s.note("lose primary")
		s.forget(Primary)
		s.core.ServerLost(Primary, LossPlain)
		s.collect()
		return
	}
	s.draining = !s.draining
	s.env.absent = s.draining && s.faults
	s.note("draining %t", s.draining)
	s.core.SetDraining(s.draining)
	s.collect()
}

// forget removes a closed connection from the simulation.
func (s *simulation) forget(slot Slot) {
	if s.pool != nil {
		s.pool.open[slot]--
	}
	s.servers[slot], s.conns[slot] = nil, nil
}

// sample advances the standby's replay, starts a sampling round or publishes one.
func (s *simulation) sample() {
	switch {
	case s.r.IntN(3) == 0:
		*s.replayed += s.r.IntN(s.data.last() - *s.replayed + 1)
	case s.taking == nil:
		s.env.mark++
		s.taking = &cluster.Samples{Round: s.env.mark, Primary: "h1", Timeline: 1, LSN: cluster.LSN(s.data.last())}
	default:
		r := cluster.Replayed{Backend: "h2", Timeline: 1, LSN: cluster.LSN(*s.replayed)}
		if r.LSN >= s.taking.LSN {
			r.Round = s.taking.Round
		}
		s.taking.Replayed = []cluster.Replayed{r}
		s.env.samples, s.taking = s.taking, nil
	}
	s.collect()
}

func (s *simulation) clientSends() bool {
	n := s.sendable()
	if n == 0 || len(s.arrived) > 300 {
		return false
	}
	s.arrived = append(s.arrived, s.sent[:n]...)
	s.sent = s.sent[n:]
	s.collect()
	return true
}

func (s *simulation) serverReceives(slot Slot, sv *modelServer) bool {
	typ, n, ok, _ := pgwire.Header(s.inbox[slot])
	if !ok || len(s.inbox[slot]) < n {
		return false
	}
	s.note("%v takes %s", slot, decode(s.inbox[slot][:n], false)[0])
	body := s.inbox[slot][pgwire.HeaderLen:n]
	s.inbox[slot] = s.inbox[slot][n:]
	sv.take(typ, body)
	return true
}

// serverSends passes part of a server's output to the core. If the standby may be lost at any time, it passes
// only whole messages.
func (s *simulation) serverSends(slot Slot, sv *modelServer) bool {
	n := min(len(sv.out), 1+s.r.IntN(40))
	if slot == Standby && s.faults || s.losses >= 0 {
		typ, whole, ok, _ := pgwire.Header(sv.out)
		if !ok {
			return false
		}
		n = whole
		switch {
		case typ == pgwire.DataRow, typ == pgwire.ErrorResponse:
			s.rowSeen = true
		case typ == pgwire.ReadyForQuery && (sv.out[n-1] == pgwire.TxIdle || s.alwaysMovable):
			s.rowSeen = false
		}
	}
	if n == 0 {
		return false
	}
	b := slices.Clone(sv.out[:n])
	sv.out = sv.out[n:]
	s.note("%v says %d bytes of %q", slot, n, b[0])
	s.server(slot, b)
	s.collect()
	return true
}

// collect imitates the proxy after each call into the core (proxy/session_input.go). While the core is
// paused, it passes only the unconsumed bytes again. Otherwise it reads more from the client.
func (s *simulation) collect() {
	s.emit(nil)
	for progress := true; progress && !s.core.Closed() && (s.blocked || len(s.arrived) > 0); {
		if !s.blocked {
			s.unread, s.arrived = append(s.unread, s.arrived...), nil
		}
		s.yield()
		n := s.core.Client(s.unread)
		s.blocked = s.core.Paused()
		s.emit(s.unread)
		s.unread = s.unread[n:]
		progress = !s.blocked || !s.core.Paused()
	}
}

// yield repeats the SetDraining call while the primary is draining.
func (s *simulation) yield() {
	if s.draining {
		s.core.SetDraining(true)
	}
}

// emit delivers the core's outputs to the client and the servers, and handles released connections.
func (s *simulation) emit(input []byte) {
	s.yield()
	detached := released(s.core)
	s.take(input)
	s.client = append(s.client, s.got[None].String()...)
	for slot := Primary; slot <= Standby; slot++ {
		s.inbox[slot] = append(s.inbox[slot], s.got[slot].String()...)
	}
	for i := range s.got {
		s.got[i].Reset()
	}
	for _, d := range detached {
		if s.pool != nil {
			s.pool.take(s, d)
		}
		s.servers[d.Slot] = nil
	}
	s.env.events = nil
	if p := s.core.exchange.conn(Primary); p.writing && len(p.writes) > 0 && !s.env.inFlight {
		s.t.Fatalf("a write is in flight, and other sessions do not know it:\n%s", strings.Join(s.trace, "\n"))
	}
}

// rowIn reports whether the messages in b include a DataRow.
func rowIn(b []byte) bool {
	for len(b) > 0 {
		typ, n, ok, _ := pgwire.Header(b)
		if typ == pgwire.DataRow {
			return true
		}
		if !ok || n > len(b) {
			return false
		}
		b = b[n:]
	}
	return false
}
