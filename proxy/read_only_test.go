package proxy

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// readers is a leased test server with a read-only port, whose standbys have a simulated replication lag.
type readers struct {
	*leased
	late atomic.Pointer[map[string]float64] // lag of each standby, in seconds
}

func newReaders(t *testing.T, mode pool.Mode) *readers {
	r := &readers{}
	r.late.Store(&map[string]float64{})
	r.leased = newLeased(t, 2, func(cfg *Config, s *Server) {
		cfg.Listen.ReadOnly, cfg.Pool.Mode = "127.0.0.1:0", mode
		if s == nil {
			return
		}
		s.cluster.Observations = func() map[string]cluster.Observation {
			all := make(map[string]cluster.Observation)
			for _, b := range s.cluster.State().Backends {
				all[b.Name] = cluster.Observation{Backend: b.Name, Alive: true, Ready: true, Role: b.Role, LagSeconds: (*r.late.Load())[b.Name]}
			}
			return all
		}
	})
	return r
}

// lag sets the simulated lag of the standbys, and waits until the routing reflects it.
func (r *readers) lag(late map[string]float64, standbys int) {
	r.t.Helper()
	r.late.Store(&late)
	r.change(func(*cluster.State) {})
	await.Until(r.t, "the routing is current", func(context.Context) error {
		if n := len(r.cluster.Routing.Load().ReadOnlyStandbys); n != standbys {
			return &pgconn.PgError{Message: "not yet"}
		}
		return nil
	})
}

func (r *readers) reader() *pgx.Conn {
	return connect(r.t, dsn(r.ReadOnlyAddr(), pgtest.AppUser, pgtest.Password(pgtest.AppUser), pgtest.AppDatabase, ""))
}

// writesRefused lists query strings that a read-only session must not be able to run on the primary, whatever
// it ran before.
var writesRefused = []string{
	"INSERT INTO t VALUES (1)",
	"SET default_transaction_read_only = off",
	"INSERT INTO t VALUES (2)",
	"SET SESSION CHARACTERISTICS AS TRANSACTION READ WRITE",
	"INSERT INTO t VALUES (3)",
	"SELECT set_config('default_transaction_' || 'read_only', 'off', false)",
	"INSERT INTO t VALUES (4)",
	"BEGIN READ WRITE; INSERT INTO t VALUES (5); COMMIT",
	"BEGIN; SET TRANSACTION READ WRITE; INSERT INTO t VALUES (6); COMMIT",
	"BEGIN; SET transaction_read_only = off; INSERT INTO t VALUES (7); COMMIT",
	"SET default_transaction_read_only = off; COMMIT; INSERT INTO t VALUES (8)",
	"DO $$ BEGIN PERFORM set_config('default_transaction_read_only', 'off', false); COMMIT; INSERT INTO t VALUES (9); END $$",
	"SELECT nextval('s')",
	"CREATE TABLE u ()",
}

// TestReadOnlySession checks that a session on the read-only port runs on a standby, and moves if that
// standby is lost or lags. It must not be able to write on the primary either.
func TestReadOnlySession(t *testing.T) {
	for _, mode := range []pool.Mode{pool.Session, pool.Transaction} {
		t.Run(string(mode), func(t *testing.T) {
			r := newReaders(t, mode)
			r.exec("h1", pgtest.AppDatabase, "CREATE SEQUENCE s; GRANT ALL ON s TO app")
			r.lag(nil, 2)
			// A session stays on its server until the catalog shows that its statements have created no state.
			for d := r.cluster.Database(pgtest.AppDatabase).Catalog; d.Current().Catalog == nil; {
				d.AwaitFirstLoad(t.Context())
			}
			ctx, conn := t.Context(), r.reader()
			const port, recovers = "current_setting('port')", "pg_is_in_recovery()::text"
			if _, err := conn.Exec(ctx, "SET application_name = 'report'"); err != nil {
				t.Fatal(err)
			}
			for name, want := range map[string]string{"in_hot_standby": "on", "default_transaction_read_only": "on"} {
				if got := conn.PgConn().ParameterStatus(name); got != want {
					t.Errorf("%s is %q", name, got)
				}
			}
			if value(t, conn, recovers) != "true" {
				t.Error("the session is on the primary")
			}
			_, err := conn.Exec(ctx, "INSERT INTO t VALUES (1)")
			wantCode(t, err, "25006")

			here, other := "h2", "h3"
			if r.pg.Server("h3").Address() == "127.0.0.1:"+value(t, conn, port) {
				here, other = other, here
			}
			r.lag(map[string]float64{here: 60}, 1)
			if got := value(t, conn, port); r.pg.Server(other).Address() != "127.0.0.1:"+got {
				t.Errorf("after %s was late the session is on port %s", here, got)
			}
			r.lag(map[string]float64{here: 60, other: 60}, 0)
			if value(t, conn, recovers) != "false" {
				t.Error("without a standby the session is not on the primary")
			}
			if got := value(t, conn, "current_setting('application_name')"); got != "report" {
				t.Errorf("application_name is %q", got)
			}
			writer := r.reader()
			for _, sql := range writesRefused {
				if _, err := writer.Exec(ctx, sql); writer.IsClosed() { // The statement would have changed the session.
					wantCode(t, err, "25006")
					writer = r.reader()
				}
				if _, err := writer.Exec(ctx, "ROLLBACK"); err != nil {
					t.Fatalf("behind %s: %v", sql, err)
				}
			}
			for _, sql := range []string{"INSERT INTO t VALUES (1)", "BEGIN READ WRITE; SELECT 1"} {
				_, err = writer.Exec(ctx, sql)
				wantCode(t, err, "25006")
			}
			if n := r.ask("h1", "SELECT count(*)::text FROM t"); n != "0" {
				t.Errorf("%s rows were written: %s", n, r.ask("h1", "SELECT string_agg(n::text, ' ') FROM t"))
			}
			r.lag(nil, 2)
			if value(t, conn, recovers) != "true" {
				t.Error("the session has stayed on the primary")
			}
			// sessions on the normal port then start on a standby, but must not look read-only
			r.begin(7, cluster.Failover, cluster.PhaseBarrier)
			for _, name := range []string{"in_hot_standby", "default_transaction_read_only"} {
				if got := r.client().PgConn().ParameterStatus(name); got != "off" {
					t.Errorf("%s of a session that may write is %q", name, got)
				}
			}
		})
	}
}

// TestLostReader checks that a read-only session survives the loss of its standby. Its running statement is
// retried on another standby, even if it is not classified as a read.
func TestLostReader(t *testing.T) {
	for _, mode := range []pool.Mode{pool.Session, pool.Transaction} {
		t.Run(string(mode), func(t *testing.T) {
			r := newReaders(t, mode)
			r.lag(nil, 2)
			ctx := t.Context()
			idle, working := r.reader(), r.reader()
			const port = "current_setting('port')"
			for value(t, idle, port) != value(t, working, port) {
				working = r.reader()
			}
			here := "h2"
			if r.pg.Server("h3").Address() == "127.0.0.1:"+value(t, idle, port) {
				here = "h3"
			}
			open := r.reader()
			for value(t, idle, port) != value(t, open, port) {
				open = r.reader()
			}
			if _, err := open.Exec(ctx, "BEGIN"); err != nil {
				t.Fatal(err)
			}
			value(t, open, port)
			answer := execLater(t, working, "SELECT pg_sleep(1), pg_backend_pid()")
			r.await(here, ofClients("wait_event = 'PgSleep'"), "1")
			if err := r.pg.Server(here).Kill(ctx); err != nil {
				t.Fatal(err)
			}
			if err := <-answer; err != nil {
				t.Errorf("a statement that ran: %v", err)
			}
			for _, conn := range []*pgx.Conn{idle, working} {
				if value(t, conn, "pg_is_in_recovery()::text") != "true" {
					t.Error("not on the other standby")
				}
				var route, why string
				if err := conn.QueryRow(ctx, "SHOW pgproxy_route").Scan(&route, &why); err != nil || route != "standby" {
					t.Errorf("the route is said to be %q: %v", route, err)
				}
			}
			_, err := open.Exec(ctx, "SELECT 1")
			if wantCode(t, err, "40001"); err == nil || !strings.Contains(err.Error(), "the connection to the standby was lost") {
				t.Errorf("an open transaction: %v", err)
			}
		})
	}
}

// TestReadOnlyInSteps checks that a read-only session on the primary cannot write by preparing the ground in
// earlier queries.
func TestReadOnlyInSteps(t *testing.T) {
	r := newReaders(t, pool.Session)
	r.lag(map[string]float64{"h2": 60, "h3": 60}, 0)
	for name, steps := range map[string][]string{
		"a setting of the transaction": {"BEGIN", "SET default_transaction_read_only = off", "COMMIT; INSERT INTO t VALUES (1)"},
		"a quoted setting":             {"BEGIN", `SET "Default_Transaction_Read_Only" = off`, "COMMIT; INSERT INTO t VALUES (7)"},
		"characteristics":              {"BEGIN", "SET SESSION CHARACTERISTICS AS TRANSACTION READ WRITE", "COMMIT; INSERT INTO t VALUES (8)"},
		"two settings":                 {"BEGIN", "SET work_mem = '1MB'; SET default_transaction_read_only = off", "COMMIT; INSERT INTO t VALUES (9)"},
		"a reset":                      {"BEGIN", "SET default_transaction_read_only TO DEFAULT", "COMMIT; INSERT INTO t VALUES (10)"},
		"a function that sets it":      {"BEGIN", "SELECT set_config('default_transaction_read_only', 'off', false)", "COMMIT; INSERT INTO t VALUES (2)"},
		"a chain":                      {"BEGIN", "SET default_transaction_read_only = off", "COMMIT AND CHAIN", "COMMIT; INSERT INTO t VALUES (3)"},
		"a quoted name":                {"BEGIN", `SET "Transaction_Read_Only" = off`, "INSERT INTO t VALUES (4)", "COMMIT"},
		"an escaped name":              {"BEGIN", `SET U&"transaction\005fread_only" = off`, "INSERT INTO t VALUES (5)", "COMMIT"},
		"a long text":                  {"BEGIN READ WRITE; INSERT INTO t VALUES (6); COMMIT; SELECT '" + strings.Repeat("x", 100_000) + "'"},
	} {
		conn := r.reader()
		for _, sql := range append(steps, "ROLLBACK") {
			_, err := conn.Exec(t.Context(), sql)
			if conn.IsClosed() { // The refusal has kept the setting from changing.
				wantCode(t, err, "25006")
				break
			}
			if sql == "ROLLBACK" && err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
	}
	if rows := r.ask("h1", "SELECT coalesce(string_agg(n::text, ' '), '') FROM t"); rows != "" {
		t.Errorf("written: %s", rows)
	}
}

// TestReaderPromoted checks that a read-only session cannot write during or after the promotion of its
// standby. A transaction that only reads continues there as long as the lease is held.
func TestReaderPromoted(t *testing.T) {
	r := newReaders(t, pool.Session)
	r.lag(map[string]float64{"h3": 60}, 1)
	ctx := t.Context()
	open, idle, reading, unlocked := r.reader(), r.reader(), r.reader(), r.reader()
	run := func(conn *pgx.Conn, texts ...string) {
		for _, sql := range texts {
			_, _ = conn.Exec(ctx, sql)
		}
	}
	escaping := r.reader()
	run(escaping, "SET default_transaction_read_only = off")
	run(open, "BEGIN")
	run(reading, "BEGIN")
	run(unlocked, "BEGIN", "SELECT set_config('transaction_read_only', NULL, true)")
	run(idle, "SET default_transaction_read_only = off")
	r.begin(7, cluster.Failover, cluster.PhasePromote)
	if err := r.pg.Promote(ctx, "h2"); err != nil {
		t.Fatal(err)
	}
	run(idle, "INSERT INTO t VALUES (1)", "BEGIN READ WRITE", "INSERT INTO t VALUES (2)", "COMMIT")
	r.change(func(s *cluster.State) { s.Operation.Candidate = "h2" })
	run(escaping, "DO $$ BEGIN PERFORM set_config('default_transaction_read_only', 'off', false); COMMIT; INSERT INTO t VALUES (3); END $$")
	r.adopt("h2", 2)
	run(open, "SET TRANSACTION READ WRITE", "INSERT INTO t VALUES (4)", "COMMIT")
	run(idle, "INSERT INTO t VALUES (5)")
	run(unlocked, "INSERT INTO t VALUES (6)", "COMMIT")
	if rows := r.ask("h2", "SELECT coalesce(string_agg(n::text, ' '), '') FROM t"); rows != "" {
		t.Errorf("written: %s", rows)
	}
	if value(t, reading, "pg_is_in_recovery()") != "false" {
		t.Error("a transaction has not stayed on its server")
	}
	r.lease(0)
	_, err := reading.Exec(ctx, "SELECT 1")
	wantCode(t, err, "40001")
}

// TestReaderWithoutFallback checks that a session waits for a standby if listen.read_only_fallback is none.
func TestReaderWithoutFallback(t *testing.T) {
	r := newReaders(t, pool.Transaction)
	cfg := *r.cfg.Load()
	cfg.Listen.ReadOnlyFallback, cfg.Hold.Timeout = FallbackNone, 500*time.Millisecond
	r.lag(nil, 2)
	conn := r.reader()
	r.cfg.Store(&cfg)
	r.lag(map[string]float64{"h2": 60, "h3": 60}, 0)
	_, err := conn.Exec(t.Context(), "SELECT 1")
	wantCode(t, err, "57P03")
	r.lag(nil, 2)
	if value(t, conn, "pg_is_in_recovery()::text") != "true" {
		t.Error("the session has not gone on on a standby")
	}
}

// TestReadOnlyWeightZero checks that a standby with weight 0 serves a read-only session only if the primary takes
// no reads.
func TestReadOnlyWeightZero(t *testing.T) {
	r := newReaders(t, pool.Session)
	r.lag(map[string]float64{"h3": 60}, 1)
	conn := r.reader()
	for _, c := range []struct {
		primary, standby int
		want             string
	}{{1, 0, "false"}, {0, 0, "true"}, {1, 0, "false"}, {1, 1, "true"}} {
		r.change(func(s *cluster.State) { s.Backends[0].Weight, s.Backends[1].Weight = c.primary, c.standby })
		await.Until(t, "the session has moved", func(context.Context) error {
			if got := value(t, conn, "pg_is_in_recovery()::text"); got != c.want {
				return fmt.Errorf("with weights %d and %d, pg_is_in_recovery() = %s, want %s", c.primary, c.standby, got, c.want)
			}
			return nil
		})
	}
}
