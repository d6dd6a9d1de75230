package robustness

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// A situation is the state of a session at the moment its server is lost.
type situation struct {
	name  string
	enter func(*wire)
	code  string // SQLSTATE that the client must get; empty for no error
	next  bool   // the error arrives with the client's next statement
	open  bool   // the client must send Sync after the error
	ends  bool   // the session ends, because its state cannot be restored
	// inMessage is true if the client may have received part of a server message. In that case pgproxy cannot
	// send an error.
	inMessage   bool
	awaitActive bool // the test must wait until the statement is active, because it sends no output
}

var situations = []situation{
	{name: "idle", enter: func(*wire) {}, code: ""},
	{name: "in a result", code: "40001", enter: func(w *wire) {
		w.query("/* pgproxy: primary */ " + endless)
		for range 100 {
			w.expect(pgwire.DataRow)
		}
	}, inMessage: true},
	{name: "in a statement", code: "08007", awaitActive: true, enter: func(w *wire) {
		w.query("SELECT pg_sleep(1000)")
	}},
	{name: "in COPY FROM", code: "08007", enter: func(w *wire) {
		w.query("COPY t FROM STDIN")
		w.expect(pgwire.CopyInResponse)
		w.send(pgwire.AppendMessage(nil, pgwire.CopyData, []byte("copied\n")))
	}},
	{name: "in a transaction", code: "40001", next: true, enter: func(w *wire) {
		w.exec("BEGIN")
		w.exec("INSERT INTO t VALUES ('lost')")
	}},
	{name: "in a pipeline", code: "08007", open: true, enter: func(w *wire) {
		b := pgwire.AppendParse(nil, "", "INSERT INTO t VALUES ('pipeline')", nil)
		b = pgwire.AppendMessage(b, pgwire.Bind, make([]byte, 8))
		w.send(pgwire.AppendEmpty(pgwire.AppendMessage(b, pgwire.Execute, make([]byte, 5)), pgwire.Flush))
		w.expect(pgwire.CommandComplete)
	}},
	{name: "with a temporary table", code: "57P01", ends: true, enter: func(w *wire) { w.exec("CREATE TEMP TABLE x (n int)") }},
}

// losses lists the ways in which a session loses its connection to the primary.
var losses = []struct {
	name string
	told string // SQLSTATE that the server sends first; empty if it crashes
	lose func(*testing.T, *rig, string)
	down bool // the server must be started again
}{
	{name: "pg_terminate_backend", told: "57P01", lose: func(t *testing.T, r *rig, pid string) {
		must(t, r.cluster.Primary().Exec(t.Context(), "postgres", "SELECT pg_terminate_backend("+pid+")"))
	}},
	{name: "SIGKILL of the process", lose: func(t *testing.T, _ *rig, pid string) {
		n, err := strconv.Atoi(pid)
		must(t, err)
		must(t, syscall.Kill(n, syscall.SIGKILL))
	}},
	{name: "immediate stop", down: true, lose: func(t *testing.T, r *rig, _ string) {
		must(t, r.cluster.Primary().Stop(t.Context(), pgtest.StopImmediate))
	}},
	{name: "SIGKILL of the postmaster", down: true, lose: func(t *testing.T, r *rig, _ string) {
		must(t, r.cluster.Primary().Kill(t.Context()))
	}},
}

// TestServers combines every way of losing the primary with every session state. A read must wait while the
// primary is down, and reads and writes must work again when it is back.
func TestServers(t *testing.T) {
	r := startRig(t, 1, proxytest.Options{})
	must(t, r.cluster.Primary().Exec(t.Context(), pgtest.AppDatabase, "CREATE TABLE t (v text); ALTER TABLE t OWNER TO app"))
	must(t, r.cluster.WaitForCatchup(t.Context()))
	for _, l := range losses {
		t.Run(l.name, func(t *testing.T) {
			var all []*wire
			for _, s := range situations {
				w := r.wire(t)
				pid := w.value("SELECT pg_backend_pid()")
				s.enter(w)
				if s.awaitActive {
					r.onPrimary(t, "SELECT state = 'active' FROM pg_stat_activity WHERE pid = %s", pid)
				}
				all = append(all, w)
				if l.told == "" { // A crash ends all sessions, so it is triggered once after the loop.
					continue
				}
				l.lose(t, r, pid)
				r.lost(t, s, w, l.told)
			}
			if l.told == "" {
				l.lose(t, r, all[0].value("SELECT pg_backend_pid()"))
				if l.down {
					r.readWaitsForStart(t)
				}
				for i := len(all) - 1; i >= 0; i-- { // Check the idle session last, when pgproxy has noticed its loss.
					r.lost(t, situations[i], all[i], l.told)
				}
			}
			r.servesAgain(t)
		})
	}
}

// lost checks the error that a session gets after losing its server. If the session should survive, lost also
// checks that it still works.
func (r *rig) lost(t *testing.T, s situation, w *wire, told string) {
	t.Helper()
	if told != "" && !s.inMessage { // A server that is blocked on writing cannot send its final error.
		if last := w.ends(); last.code() != told {
			t.Errorf("%s: SQLSTATE %s (%s), want %q", s.name, last.code(), last.text(), told)
		}
		return
	}
	if s.ends {
		if last := w.ends(); last.code() != s.code {
			t.Errorf("%s: SQLSTATE %s (%s), want %q", s.name, last.code(), last.text(), s.code)
		}
		return
	}
	if s.next {
		w.query("SELECT 1")
	}
	for got := ""; got != s.code; {
		m, err := w.read()
		if err != nil && s.inMessage {
			return
		}
		if err != nil {
			t.Fatalf("%s: %v", s.name, err)
		}
		if m.typ == pgwire.ReadyForQuery && s.next { // The statement ran before the server was lost.
			w.query("SELECT 1")
		}
		if m.typ == pgwire.ErrorResponse {
			if m.code() == told {
				return
			}
			if got = m.code(); got != s.code {
				t.Fatalf("%s: SQLSTATE %s (%s), want %q", s.name, got, m.text(), s.code)
			}
		}
	}
	if s.open {
		w.send(pgwire.AppendEmpty(nil, pgwire.Sync))
	}
	if s.code != "" {
		w.ready()
	}
	w.exec("ROLLBACK")
	w.exec("INSERT INTO t SELECT 'x' WHERE false")
}

// readWaitsForStart sends a read in a new session while the primary is down, and then starts the primary. The standby cannot
// prove that it has every commit, so the read must wait until then.
func (r *rig) readWaitsForStart(t *testing.T) {
	t.Helper()
	w := r.wire(t)
	w.query("SELECT count(*) FROM t")
	await.Until(t, "the read waits for a primary", func(context.Context) error {
		return await.Equal(r.proxy.Metric(t, "pgproxy_held_clients"), 1)
	})
	must(t, r.cluster.Primary().Start(t.Context()))
	w.expect(pgwire.DataRow)
	w.expect(pgwire.ReadyForQuery)
	must(t, w.Close())
}

// runOnce runs sql in a new session.
func (r *rig) runOnce(t *testing.T, sql string) ([]*pgconn.Result, error) {
	t.Helper()
	ctx, done := context.WithTimeout(t.Context(), hangTimeout)
	defer done()
	conn, err := pgconn.Connect(ctx, r.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser))
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	return conn.Exec(ctx, sql).ReadAll()
}

// servesAgain waits until writes through pgproxy work again, and checks that the interrupted sessions
// committed no rows.
func (r *rig) servesAgain(t *testing.T) {
	t.Helper()
	await.Until(t, "the rows of the lost sessions are gone", func(context.Context) error {
		results, err := r.runOnce(t, "CREATE TEMP TABLE again AS SELECT 1; SELECT count(*) FROM t")
		if err != nil {
			return err
		}
		if n := string(results[1].Rows[0][0]); n != "0" {
			return fmt.Errorf("%s rows of lost sessions", n)
		}
		return nil
	})
	must(t, r.cluster.WaitForStreaming(t.Context()))
}

// TestStandbyLost stops the standby abruptly while reads are in various states, and checks the outcome of
// each.
func TestStandbyLost(t *testing.T) {
	r := startRig(t, 1, proxytest.Options{})
	must(t, r.cluster.Primary().Exec(t.Context(), pgtest.AppDatabase, "CREATE TABLE locked (n int); ALTER TABLE locked OWNER TO app"))
	idle, rows, waiting, readOnly := r.standbyWire(t), r.standbyWire(t), r.standbyWire(t), r.standbyWire(t)
	rows.query("/* pgproxy: standby */ " + endless)
	rows.expect(pgwire.DataRow)
	const count = "/* pgproxy: standby */ SELECT count(*) FROM locked"
	await.Until(t, "the standby serves the read", func(context.Context) error { // pgproxy uses the primary until the standby is known to have the table.
		waiting.value(count)
		n, err := r.cluster.Standbys()[0].QueryValue(t.Context(), "postgres", "SELECT count(*) FROM pg_stat_activity WHERE query = '"+count+"'")
		if err == nil && n != "1" {
			err = errors.New("the primary answers")
		}
		return err
	})
	// This lock blocks the next read, on the primary and on the standby.
	lock, err := r.cluster.Primary().Conn(t.Context(), pgtest.AppDatabase, pgtest.Superuser)
	must(t, err)
	defer lock.Close(context.Background())
	mustExec(t, lock, "BEGIN")
	mustExec(t, lock, "LOCK TABLE locked IN ACCESS EXCLUSIVE MODE")
	must(t, r.cluster.WaitForCatchup(t.Context()))
	waiting.query(count)
	readOnly.exec("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY") // keeps its standby while it is idle
	readOnly.value("SELECT count(*) FROM generate_series(1, 10)")
	r.on(t, r.cluster.Standbys()[0], "SELECT count(*) = 2 FROM pg_stat_activity WHERE usename = 'app' AND state = 'active'")
	must(t, r.cluster.Standbys()[0].Stop(t.Context(), pgtest.StopImmediate)) // Do not wait for running queries.
	mustExec(t, lock, "ROLLBACK")

	if got := idle.value("SELECT count(*) FROM generate_series(1, 10)"); got != "10" {
		t.Errorf("an idle session got %q", got)
	}
	// A read that has returned no rows is retried transparently. A read that has returned rows fails with
	// SQLSTATE 40001.
	row := waiting.expect(pgwire.DataRow)
	waiting.expect(pgwire.ReadyForQuery)
	if got := string(row.head[6:]); got != "0" {
		t.Errorf("a waiting read got %q", got)
	}
	for {
		m, err := rows.read()
		if err != nil { // In the middle of a row, pgproxy can only close the connection.
			break
		}
		if m.typ == pgwire.ErrorResponse {
			if m.code() != "40001" {
				t.Errorf("a read with rows under way: SQLSTATE %s", m.code())
			}
			break
		}
	}
	readOnly.query("SELECT 1")
	readOnly.fails("40001")
	readOnly.ready()
	readOnly.exec("ROLLBACK")
	must(t, r.cluster.Standbys()[0].Start(t.Context()))
	must(t, r.cluster.WaitForStreaming(t.Context()))
}
