package robustness

import (
	"fmt"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// repetitions returns how often a test repeats an action that could leak. It exceeds slack, so that a leak is
// detected.
func repetitions() int { return amount(25, 15) }

// amount returns few with -short, and all otherwise.
func amount(all, few int) int {
	if testing.Short() {
		return few
	}
	return all
}

// TestClients disconnects clients abruptly in various protocol states, and checks that nothing is left
// behind.
func TestClients(t *testing.T) {
	r := startRig(t, 1, proxytest.Options{})
	must(t, r.cluster.Primary().Exec(t.Context(), pgtest.AppDatabase,
		"CREATE TABLE t (v text); INSERT INTO t VALUES ('row'); ALTER TABLE t OWNER TO app"))
	must(t, r.cluster.WaitForCatchup(t.Context()))
	r.run(t, "half-closed", func(t *testing.T) { testHalfClosed(t, r) })
	for i, where := range []struct {
		name string
		test func(t *testing.T, r *rig, leave func(*wire))
	}{
		{"in a result", testLeaveInResult},
		{"in a transaction", testLeaveInTransaction},
		{"in COPY FROM", testLeaveInCopyIn},
		{"in COPY TO", testLeaveInCopyOut},
		{"in a pipeline", testLeaveInPipeline},
		{"in a message", testLeaveInMessage},
	} {
		for k, how := range ways {
			if testing.Short() && k != i%len(ways) {
				continue // With -short, test each state with only one way of disconnecting.
			}
			r.run(t, how.name+" "+where.name, func(t *testing.T) { where.test(t, r, how.leave) })
		}
	}
}

// ways lists the ways in which a client can disconnect.
var ways = []struct {
	name  string
	leave func(*wire)
}{
	{"reset", (*wire).reset},
	{"closed", func(w *wire) { must(w.t, w.Close()) }},
	{"terminated", func(w *wire) { w.send(pgwire.AppendEmpty(nil, pgwire.Terminate)); must(w.t, w.Close()) }},
}

// testHalfClosed closes the client's sending side after a query. The client must still receive the response
// before the connection ends.
func testHalfClosed(t *testing.T, r *rig) {
	for range repetitions() {
		w := r.wire(t)
		w.query("SELECT pg_sleep(0.01), v FROM t")
		w.halfClose()
		w.expect(pgwire.DataRow)
		w.expect(pgwire.ReadyForQuery)
		if last := w.ends(); last.typ != 0 {
			t.Errorf("at the end: %s %s", last.code(), last.text())
		}
	}
	// Large responses also arrive completely, from the primary and from a standby.
	for _, hint := range []string{"primary", "standby"} {
		w := r.wire(t)
		w.query("/* pgproxy: " + hint + " */ SELECT repeat('x', 1000), generate_series(1, 20000)")
		w.halfClose()
		for range 20_000 {
			w.expect(pgwire.DataRow)
		}
		w.expect(pgwire.ReadyForQuery)
		w.ends()
	}
	// A transaction that is cut off in the middle of COPY must not commit.
	w := r.wire(t)
	w.exec("BEGIN")
	w.exec("INSERT INTO t VALUES ('half')")
	w.query("COPY t FROM STDIN")
	w.expect(pgwire.CopyInResponse)
	w.halfClose()
	w.ends()
	r.untouched(t)
}

// testLeaveInResult disconnects while rows are arriving from the primary or the standby.
func testLeaveInResult(t *testing.T, r *rig, leave func(*wire)) {
	for i := range repetitions() {
		w := r.wire(t)
		w.query([]string{"/* pgproxy: primary */ ", "/* pgproxy: standby */ "}[i%2] + endless)
		w.expect(pgwire.DataRow)
		leave(w)
	}
	for _, s := range r.cluster.Servers {
		r.on(t, s, "SELECT NOT EXISTS (SELECT FROM pg_stat_activity WHERE query LIKE '%%1000000000%%' AND state = 'active' AND pid <> pg_backend_pid())")
	}
}

// testLeaveInTransaction disconnects in a transaction. Its locks must be released and its update rolled back.
func testLeaveInTransaction(t *testing.T, r *rig, leave func(*wire)) {
	for i := range repetitions() {
		w := r.wire(t)
		w.exec("BEGIN")
		w.exec("LOCK TABLE t IN ACCESS EXCLUSIVE MODE")
		w.exec("UPDATE t SET v = 'lost'")
		w.exec("SELECT pg_advisory_lock(7)")
		if i%2 == 1 {
			w.query("SELECT 1/0")
			w.fails("22012")
			w.expect(pgwire.ReadyForQuery)
		}
		leave(w)
		r.onPrimary(t, "SELECT NOT EXISTS (SELECT FROM pg_locks WHERE relation = 't'::regclass OR locktype = 'advisory')")
	}
	r.untouched(t)
}

func testLeaveInCopyIn(t *testing.T, r *rig, leave func(*wire)) {
	line := pgwire.AppendMessage(nil, pgwire.CopyData, []byte("copied\n"))
	for i := range repetitions() {
		w := r.wire(t)
		w.query("COPY t FROM STDIN")
		w.expect(pgwire.CopyInResponse)
		for range i * 100 {
			w.send(line)
		}
		leave(w)
	}
	r.untouched(t)
}

func testLeaveInCopyOut(t *testing.T, r *rig, leave func(*wire)) {
	for range repetitions() {
		w := r.wire(t)
		w.query("COPY (" + endless + ") TO STDOUT")
		w.expect(pgwire.CopyOutResponse)
		w.expect(pgwire.CopyData)
		leave(w)
	}
	r.untouched(t)
}

// testLeaveInPipeline disconnects before sending Sync.
func testLeaveInPipeline(t *testing.T, r *rig, leave func(*wire)) {
	for i := range repetitions() {
		w := r.wire(t)
		b := pgwire.AppendParse(nil, "", "INSERT INTO t VALUES ('pipeline')", nil)
		b = pgwire.AppendMessage(b, pgwire.Bind, make([]byte, 8))
		b = pgwire.AppendMessage(b, pgwire.Execute, make([]byte, 5))
		if i%2 == 1 {
			b = pgwire.AppendEmpty(b, pgwire.Flush)
		}
		w.send(b)
		if i%2 == 1 {
			w.expect(pgwire.CommandComplete)
		}
		leave(w)
	}
	r.untouched(t)
}

// testLeaveInMessage disconnects in the middle of messages of various sizes.
func testLeaveInMessage(t *testing.T, r *rig, leave func(*wire)) {
	for i := range repetitions() {
		w := r.wire(t)
		b := pgwire.AppendQuery(nil, fmt.Sprintf("INSERT INTO t VALUES ('%*d')", 1+i*20_000, i))
		w.send(b[:len(b)-1])
		leave(w)
	}
	r.untouched(t)
}

// untouched waits until the disconnected clients have no locks or transactions left on the primary. It then
// checks that none of their unfinished writes was committed.
func (r *rig) untouched(t *testing.T) {
	t.Helper()
	r.onPrimary(t, "SELECT NOT EXISTS (SELECT FROM pg_locks WHERE relation = 't'::regclass AND pid <> pg_backend_pid())")
	// The witness stays in its transaction.
	r.onPrimary(t, "SELECT count(*) <= 1 FROM pg_stat_activity WHERE usename = 'app' AND state <> 'idle'")
	got, err := r.cluster.Primary().QueryValue(t.Context(), pgtest.AppDatabase, "SELECT string_agg(v, ' ') FROM t")
	must(t, err)
	if got != "row" {
		t.Errorf("table t has %q", got)
	}
}
