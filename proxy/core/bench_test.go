package core

import (
	"fmt"
	"maps"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// benchEnv is an Env with negligible cost. It looks up verdicts by the first letter of the query, and its
// standby has always caught up.
type benchEnv struct {
	fakeEnv
	verdicts [256]*lb.Verdict
}

func (e *benchEnv) Classify(sql []byte) *lb.Verdict { return e.verdicts[sql[0]] }
func (e *benchEnv) RequestSample(string, uint64)    {}
func (e *benchEnv) NoteWrites([]lb.Tables)          {}

// roundTrip is the bytes that the client sends in one write, and the server's response.
type roundTrip struct{ client, server []byte }

func roundTripOf(t testing.TB, client, server []string) (x roundTrip) {
	for _, line := range client {
		x.client = append(x.client, clientMessage(t, line)...)
	}
	for _, line := range server {
		x.server = append(x.server, serverMessage(t, line)...)
	}
	return x
}

// simpleBatch returns the round trip of a simple query that returns no rows.
func simpleBatch(t testing.TB, sql, tag, tx string) roundTrip {
	return roundTripOf(t, []string{"Q " + sql}, []string{"C " + tag, "Z " + tx})
}

var selectRow = []string{"T column", "D value", "C SELECT 1", "Z I"}

// benchTransactions returns transactions like those of pgbench.
func benchTransactions(t testing.TB) map[string][]roundTrip {
	const sql = "SELECT abalance FROM pgbench_accounts WHERE aid = 12345"
	prepared := roundTripOf(t, []string{"B - s", "D P -", "E -", "S"}, append([]string{"2"}, selectRow...))
	return map[string][]roundTrip{
		"simple":   {roundTripOf(t, []string{"Q " + sql}, selectRow)},
		"extended": {roundTripOf(t, []string{"P - " + sql, "B - -", "D P -", "E -", "S"}, append([]string{"1", "2"}, selectRow...))},
		"prepared": {prepared},
		"pipeline": {{client: slices.Repeat(prepared.client, 100), server: slices.Repeat(prepared.server, 100)}},
		"tpcb": {
			simpleBatch(t, "BEGIN;", "BEGIN", "T"),
			simpleBatch(t, "UPDATE pgbench_accounts SET abalance = abalance + 4 WHERE aid = 12345;", "UPDATE 1", "T"),
			roundTripOf(t, []string{"Q " + sql}, append(slices.Clone(selectRow[:3]), "Z T")),
			simpleBatch(t, "UPDATE pgbench_tellers SET tbalance = tbalance + 4 WHERE tid = 5;", "UPDATE 1", "T"),
			simpleBatch(t, "UPDATE pgbench_branches SET bbalance = bbalance + 4 WHERE bid = 1;", "UPDATE 1", "T"),
			simpleBatch(t, "INSERT INTO pgbench_history (tid, bid, aid, delta) VALUES (5, 1, 12345, 4);", "INSERT 0 1", "T"),
			simpleBatch(t, "END;", "COMMIT", "I"),
		},
		"tpcb_extended": {
			extendedBatch(t, "BEGIN;", "BEGIN", "T"),
			extendedBatch(t, "UPDATE pgbench_accounts SET abalance = abalance + 4 WHERE aid = 12345;", "UPDATE 1", "T"),
			extendedBatch(t, "UPDATE pgbench_branches SET bbalance = bbalance + 4 WHERE bid = 1;", "UPDATE 1", "T"),
			extendedBatch(t, "END;", "COMMIT", "I"),
		},
	}
}

func extendedBatch(t testing.TB, sql, tag, tx string) roundTrip {
	return roundTripOf(t, []string{"P - " + sql, "B - -", "D P -", "E -", "S"}, []string{"1", "2", "n", "C " + tag, "Z " + tx})
}

// benchSession is a session with a minimal stand-in for the proxy and one pooled connection.
type benchSession struct {
	core    *Core
	idle    [numSlots]Attachment
	pieces  [][]byte
	written int // number of bytes written to the client
}

func newBenchEnv(t testing.TB) *benchEnv {
	p := newPlay(t)
	env := &benchEnv{fakeEnv: *p.env}
	env.samples = &cluster.Samples{Primary: "h1", Timeline: 1, Round: 1 << 62, Replayed: []cluster.Replayed{{Backend: "h2", Timeline: 1, LSN: 1, Round: 1 << 62}}}
	for _, sql := range []string{"BEGIN", "UPDATE t SET a = 1", "SELECT a FROM t", "INSERT INTO t VALUES (1)", "END", "COPY t FROM STDIN"} {
		env.verdicts[sql[0]] = p.env.Classify([]byte(sql))
	}
	return env
}

// newBenchSession returns a session that is ready to run the benchmark transactions.
func newBenchSession(t testing.TB, statements *Statements, choose string) *benchSession {
	env := newBenchEnv(t)
	env.choose = choose
	return startBenchSession(t, New(env), statements)
}

func startBenchSession(t testing.TB, core *Core, statements *Statements) *benchSession {
	s := &benchSession{core: core}
	for slot, name := range map[Slot]string{Primary: "h1", Standby: "h2"} {
		s.idle[slot] = Attachment{Backend: name, ID: uint64(slot), Name: "pgbench", Fresh: true}
	}
	if statements != nil {
		core.Begin(Start{Statements: statements, MaxStatements: 100, Renames: true, AppName: "pgbench"})
	} else {
		core.Attach(Primary, s.idle[Primary])
	}
	return s
}

// all runs one transaction. It prepares the statement "s" before the first transaction that uses it.
func (s *benchSession) all(b testing.TB, transaction []roundTrip) {
	if transaction[0].client[0] == pgwire.Bind && len(s.core.statements.known) == 0 {
		// the core also describes the statement
		s.run(b, roundTripOf(b, []string{"P s SELECT abalance FROM pgbench_accounts WHERE aid = $1", "S"}, []string{"1", "t", "T column", "Z I"}))
	}
	for i := range transaction {
		s.run(b, transaction[i])
	}
}

// run performs one round trip, calling the core as the proxy does.
func (s *benchSession) run(b testing.TB, x roundTrip) {
	c := s.core
	done := c.Client(x.client)
	if slot := c.Requests().Conn.Slot; slot != None {
		s.idle[slot].Uses++
		c.Attach(slot, s.idle[slot])
		s.idle[slot].Fresh = false
		done += c.Client(x.client[done:])
	}
	if done != len(x.client) {
		b.Fatalf("the core has taken %d of %d bytes", done, len(x.client))
	}
	slot := Primary
	if c.ToServer(slot).Empty() {
		slot = Standby
	}
	s.pieces = c.ToServer(slot).Take(s.pieces[:0], x.client)
	if len(s.pieces) == 0 {
		b.Fatal("nothing for a server")
	}
	if n := c.Server(slot, x.server); n != len(x.server) {
		b.Fatalf("the core has taken %d of %d bytes", n, len(x.server))
	}
	c.Settle()
	for _, d := range c.Requests().Released {
		s.idle[d.Slot].State = d.State
	}
	s.pieces = c.ToClient().Take(s.pieces[:0], x.server)
	for _, piece := range s.pieces {
		s.written += len(piece)
	}
}

// benchModes lists the configurations to measure: session mode and transaction mode, with reads on the
// primary or on a standby.
var benchModes = []struct {
	name    string
	session func(testing.TB) *benchSession
}{
	{"session", func(t testing.TB) *benchSession { return newBenchSession(t, nil, "") }},
	{"transaction", func(t testing.TB) *benchSession { return newBenchSession(t, NewStatements(), "") }},
	{"standby", func(t testing.TB) *benchSession { return newBenchSession(t, NewStatements(), "h2") }},
}

// BenchmarkTransaction measures the core's cost per transaction.
func BenchmarkTransaction(b *testing.B) {
	for _, mode := range benchModes {
		transactions := benchTransactions(b)
		for _, name := range slices.Sorted(maps.Keys(transactions)) {
			b.Run(mode.name+"/"+name, func(b *testing.B) {
				s := mode.session(b)
				b.ReportAllocs()
				for b.Loop() {
					s.all(b, transactions[name])
				}
			})
		}
	}
}

// BenchmarkColdTransaction measures the core's cost per transaction with cold CPU caches. In production, the
// servers and the kernel evict the core's data between transactions.
func BenchmarkColdTransaction(b *testing.B) {
	transactions := benchTransactions(b)
	others := make([]byte, 64<<20)
	for _, name := range slices.Sorted(maps.Keys(transactions)) {
		for _, used := range []int{0, 1 << 20, 4 << 20, 64 << 20} { // roughly the sizes of the L2 and L3 caches
			b.Run(fmt.Sprintf("%s/%dMB", name, used>>20), func(b *testing.B) {
				s := newBenchSession(b, NewStatements(), "h2")
				var took time.Duration
				for b.Loop() {
					for i := 0; i < used; i += 64 {
						others[i]++
					}
					begin := time.Now()
					s.all(b, transactions[name])
					took += time.Since(begin)
				}
				b.ReportMetric(float64(took)/float64(b.N), "ns/transaction")
			})
		}
	}
}

// benchRow is a DataRow of 100 bytes.
var benchRow = pgwire.AppendMessage(nil, pgwire.DataRow, make([]byte, 95))

// BenchmarkRows measures the core's cost per row of a large result that arrives in 64 KB buffers.
func BenchmarkRows(b *testing.B) {
	s := newBenchSession(b, nil, "")
	query := roundTripOf(b, []string{"Q SELECT a FROM t"}, []string{"T column"})
	s.run(b, query)
	rows := slices.Repeat(benchRow, (64<<10)/len(benchRow))
	b.ReportAllocs()
	n := 0
	for b.Loop() {
		s.core.Server(Primary, rows)
		s.pieces = s.core.ToClient().Take(s.pieces[:0], rows)
		n += len(rows) / len(benchRow)
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(n), "ns/row")
}

// BenchmarkCopyIn measures the core's cost per row of COPY FROM STDIN.
func BenchmarkCopyIn(b *testing.B) {
	s := newBenchSession(b, nil, "")
	s.run(b, roundTripOf(b, []string{"Q COPY t FROM STDIN"}, []string{"G"}))
	data := slices.Repeat(pgwire.AppendMessage(nil, pgwire.CopyData, make([]byte, 95)), (64<<10)/len(benchRow))
	b.ReportAllocs()
	n := 0
	for b.Loop() {
		s.core.Client(data)
		s.pieces = s.core.ToServer(Primary).Take(s.pieces[:0], data)
		n += len(data) / len(benchRow)
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(n), "ns/row")
}

// idleBytes returns the heap size of a session in transaction mode between two transactions, including its
// application_name.
func idleBytes(t testing.TB, transaction []roundTrip) float64 {
	const sessions = 1000
	statements := NewStatements()
	cores := make([]*Core, sessions)
	heap := func() float64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc)
	}
	play := func(core *Core) *Core {
		s := startBenchSession(t, core, statements)
		s.all(t, transaction)
		s.all(t, transaction)
		clear(core.detached[:1]) // the connection's state belongs to the pool, not the session
		return core
	}
	env := newBenchEnv(t)
	play(New(env)) // exclude one-time allocations
	before := heap()
	for i := range cores {
		cores[i] = play(New(env))
	}
	after := heap()
	runtime.KeepAlive(cores)
	return (after - before) / sessions
}

// BenchmarkIdle reports the heap size of an idle session.
func BenchmarkIdle(b *testing.B) {
	transactions := benchTransactions(b)
	for _, name := range slices.Sorted(maps.Keys(transactions)) {
		b.Run(name, func(b *testing.B) {
			bytes := 0.0
			for b.Loop() {
				bytes = idleBytes(b, transactions[name])
			}
			b.ReportMetric(bytes, "B/session")
		})
	}
}

// TestIdleSessionIsSmall limits the heap size of an idle session, because there may be ten thousand of them.
func TestIdleSessionIsSmall(t *testing.T) {
	if bytes := idleBytes(t, benchTransactions(t)["simple"]); bytes > 1500 {
		t.Errorf("%v bytes", bytes)
	}
}
