package proxy

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/cancel"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// signalRig is a proxy with a primary h1, a standby h2 and a read-only port. The route "single" has a pool of one
// connection.
type signalRig struct {
	leased
	ctx context.Context
}

const signalRoles = `CREATE ROLE stranger LOGIN PASSWORD 'stranger-password';
	CREATE ROLE heir LOGIN PASSWORD 'heir-password' IN ROLE app;
	CREATE ROLE deputy LOGIN NOINHERIT PASSWORD 'deputy-password' IN ROLE app;
	CREATE ROLE signaler LOGIN PASSWORD 'signaler-password' IN ROLE pg_signal_backend`

func TestSignals(t *testing.T) {
	for _, mode := range []pool.Mode{pool.Session, pool.Transaction} {
		t.Run(fmt.Sprint(mode), func(t *testing.T) {
			t.Parallel()
			l := newLeased(t, 1, func(cfg *Config, s *Server) {
				cfg.Pool.Mode, cfg.Listen.ReadOnly, cfg.Balance.Consistency = mode, "127.0.0.1:0", lb.ConsistencyEventual
				cfg.Routes = []RouteConfig{{Database: "single", DBName: pgtest.AppDatabase, Pool: pool.RouteConfig{Size: new(1)}}}
				if s != nil {
					s.cluster.StillRunning = func(context.Context, string, uint64) bool { return true }
					s.cluster.Observations = func() map[string]cluster.Observation {
						return map[string]cluster.Observation{"h2": {Backend: "h2", Alive: true, Ready: true, Role: s.cluster.State().Backend("h2").Role}}
					}
				}
			})
			l.exec("h1", "postgres", signalRoles)
			run := func(name string, test func(*signalRig)) {
				t.Run(name, func(t *testing.T) {
					ctx, done := context.WithTimeout(t.Context(), testPatience)
					defer done()
					r := &signalRig{*l, ctx}
					r.t = t
					test(r)
				})
			}
			run("forms", (*signalRig).testForms)
			run("terminate", (*signalRig).testTerminate)
			run("idle", (*signalRig).testIdle)
			run("self", (*signalRig).testSelf)
			run("read-only", (*signalRig).testReadOnly)
			run("portals", (*signalRig).testPortals)
			run("same ID", (*signalRig).testSameID)
			run("next holder", (*signalRig).testNextHolder)
			run("pause", (*signalRig).testPause)
			if mode == pool.Transaction {
				run("full pool", (*signalRig).testFullPool)
			}
			run("rights", (*signalRig).testRights)
		})
	}
}

func (r *signalRig) login(user, database string) *pgx.Conn {
	return connect(r.t, dsn(r.Addr(), user, pgtest.Password(user), database, ""))
}

// valueOrCode returns the first column as name=value, or the SQLSTATE.
func valueOrCode(result *pgconn.Result) string {
	if e, ok := errors.AsType[*pgconn.PgError](result.Err); ok {
		return e.Code
	}
	if result.Err != nil || len(result.Rows) == 0 {
		return fmt.Sprint(result.Err)
	}
	return result.FieldDescriptions[0].Name + "=" + string(result.Rows[0][0])
}

func (r *signalRig) query(conn *pgx.Conn, sql string) string {
	results, err := conn.PgConn().Exec(r.ctx, sql).ReadAll()
	if err != nil {
		return valueOrCode(&pgconn.Result{Err: err})
	}
	return valueOrCode(results[0])
}

func (r *signalRig) want(what, got, want string) {
	r.t.Helper()
	if got != want {
		r.t.Fatalf("%s returned %q, want %q", what, got, want)
	}
}

func (r *signalRig) wantQuery(conn *pgx.Conn, sql, want string) {
	r.t.Helper()
	r.want(sql, r.query(conn, sql), want)
}

func signalOf(verb string, target *pgx.Conn) string {
	return fmt.Sprintf("SELECT pg_%s_backend(%d) AS ok", verb, target.PgConn().PID())
}

// start sends sql. The returned function waits for the result and compares it.
func (r *signalRig) start(conn *pgx.Conn, sql string) (wantResult func(string)) {
	result := conn.PgConn().Exec(r.ctx, sql)
	return func(want string) {
		r.t.Helper()
		r.want(sql, valueOrCode(&pgconn.Result{Err: result.Close()}), want)
	}
}

const sleeping = "wait_event = 'PgSleep'"

// sleep is like start for a statement that runs on server until it gets a signal.
func (r *signalRig) sleep(conn *pgx.Conn, server string) (wantResult func(string)) {
	r.await(server, ofClients(sleeping), "0")
	sql := "/* pgproxy:standby */ SELECT pg_sleep(60)"
	if server == "h1" {
		sql = "INSERT INTO t SELECT 1 FROM pg_sleep(60)"
	}
	wantResult = r.start(conn, sql)
	r.await(server, ofClients(sleeping), "1")
	return wantResult
}

func (r *signalRig) testForms() {
	caller, target := r.client(), r.client()
	raw, id := caller.PgConn(), target.PgConn().PID()
	text, packed := [][]byte{fmt.Append(nil, id)}, [][]byte{binary.BigEndian.AppendUint32(nil, id)}
	if _, err := raw.Prepare(r.ctx, "named", "SELECT pg_cancel_backend($1) ok", nil); err != nil {
		r.t.Fatal(err)
	}
	for _, server := range []string{"h1", "h2"} {
		cancels := func(what, want string, call func() *pgconn.ResultReader) {
			ended := r.sleep(target, server)
			r.want(what, valueOrCode(call().Read()), want)
			ended("57014")
		}
		for form, want := range map[string]string{
			"SELECT pg_cancel_backend($1);":                                   "pg_cancel_backend=t",
			`/* a */ select PG_CATALOG.pg_cancel_backend(($1)::int) as "O k"`: "O k=t",
			"SELECT pg_cancel_backend(CAST($1 AS integer))::text -- a":        "pg_cancel_backend=true",
			"SELECT * FROM pg_cancel_backend($1) ok":                          "ok=t",
		} {
			ended := r.sleep(target, server)
			r.wantQuery(caller, strings.Replace(form, "$1", fmt.Sprintf("'%d'", id), 1), want)
			ended("57014")
			cancels(form, want, func() *pgconn.ResultReader { return raw.ExecParams(r.ctx, form, text, nil, nil, nil) })
		}
		for _, control := range []string{"BEGIN", "COMMIT", "BEGIN READ ONLY", "COMMIT"} {
			r.wantQuery(caller, control, "<nil>")
			cancels("a binary call after "+control, "ok=\x01", func() *pgconn.ResultReader {
				return raw.ExecPrepared(r.ctx, "named", packed, []int16{1}, []int16{1})
			})
		}
		cancels("a bigint", "ok=t", func() *pgconn.ResultReader {
			return raw.ExecParams(r.ctx, "SELECT pg_cancel_backend($1::int4) ok", [][]byte{binary.BigEndian.AppendUint64(nil, uint64(id))}, []uint32{20}, []int16{1}, nil)
		})
		r.want("the same unnamed statement with NULL", valueOrCode(raw.ExecPrepared(r.ctx, "", [][]byte{nil}, nil, nil).Read()), "ok=")
	}
}

func (r *signalRig) testTerminate() {
	caller := r.client()
	for _, server := range []string{"h1", "h2"} {
		target := r.client()
		ended := r.sleep(target, server)
		r.wantQuery(caller, signalOf("terminate", target), "ok=t")
		ended("57P01")
		r.await(server, ofClients(sleeping), "0")
	}
	idle := r.client()
	r.wantQuery(caller, signalOf("terminate", idle), "ok=t")
	wantCode(r.t, idle.PgConn().WaitForNotification(r.ctx), "57P01")

	if strings.HasPrefix(r.ask("h1", "SHOW server_version"), "13") {
		r.t.Skip("the timeout argument needs PostgreSQL 14")
	}
	target := r.client()
	r.wantQuery(target, "BEGIN; LOCK t", "<nil>")
	process, id := value(r.t, target, "pg_backend_pid()"), fmt.Append(nil, target.PgConn().PID())
	for _, c := range [][2]string{{"-1", "22003"}, {"60000", "ok=t"}} {
		result := caller.PgConn().ExecParams(r.ctx, "SELECT pg_terminate_backend($2, timeout => $1) ok", [][]byte{[]byte(c[0]), id}, nil, nil, nil)
		r.want("a timeout of "+c[0], valueOrCode(result.Read()), c[1])
	}
	r.want("the count of the target's processes", r.ask("h1", ofClients("pid = "+process)), "0")
}

// testIdle checks that the caller's result waits for the signal, which would otherwise hit the target's next statement.
func (r *signalRig) testIdle() {
	caller, target := r.client(), r.client()
	r.wantQuery(caller, signalOf("cancel", target), "ok=t")
	r.wantQuery(target, "SELECT 1 AS n FROM pg_sleep(0.01)", "n=1")

	s := r.sessionOf(caller)
	delivering, finish := context.WithCancel(r.ctx)
	defer finish()
	s.locked(func() { s.holdOutputDuring(func() { <-delivering.Done() }) })
	answered := r.start(caller, "SELECT 1")
	await.True(r.t, "the result is held back", func() (held bool) {
		s.writable(s.client.sock)
		s.locked(func() { held = len(s.mu.client.queue) > 0 })
		return held
	})
	finish()
	answered("<nil>")
}

func (r *signalRig) sessionOf(conn *pgx.Conn) *clientSession {
	all := r.all()
	return all[slices.IndexFunc(all, func(s *clientSession) bool { return s.client.Addr() == conn.PgConn().Conn().LocalAddr().String() })]
}

func (r *signalRig) testSelf() {
	conn := r.client()
	r.wantQuery(conn, signalOf("cancel", conn), "57014")
	r.wantQuery(conn, signalOf("terminate", conn), "57P01")
}

func (r *signalRig) testReadOnly() {
	port := &readers{leased: &r.leased}
	reader, target, writer := port.reader(), port.reader(), r.client()
	for _, caller := range []*pgx.Conn{reader, writer} {
		ended := r.sleep(target, "h2")
		r.wantQuery(caller, signalOf("cancel", target), "ok=t")
		ended("57014")
	}
	r.wantQuery(reader, signalOf("terminate", writer), "ok=f")
	defer r.cancels.Unregister(r.cancels.Register(writer.PgConn().PID(), false, r.sessionOf(target), r.cluster.Cancels))
	r.wantQuery(r.client(), signalOf("terminate", writer), "55000")
	r.wantQuery(writer, "SELECT 1 AS n", "n=1")
}

// exchange sends messages, and fails at any error before the next response of the same type as last.
func (r *signalRig) exchange(conn *pgx.Conn, last pgproto3.BackendMessage, messages ...pgproto3.FrontendMessage) {
	r.t.Helper()
	for _, m := range messages {
		conn.PgConn().Frontend().Send(m)
	}
	r.want("Flush", fmt.Sprint(conn.PgConn().Frontend().Flush()), "<nil>")
	for {
		m, err := conn.PgConn().ReceiveMessage(r.ctx)
		if _, failed := m.(*pgproto3.ErrorResponse); failed || err != nil {
			r.t.Fatalf("received %+v, %v, want %T", m, err, last)
		}
		if fmt.Sprintf("%T", m) == fmt.Sprintf("%T", last) {
			return
		}
	}
}

// testPortals checks that the row of a cursor does not count as that of the call whose portal it has replaced.
func (r *signalRig) testPortals() {
	caller, target := r.login("stranger", pgtest.AppDatabase), r.client()
	r.wantQuery(caller, "BEGIN", "<nil>")
	r.exchange(caller, &pgproto3.ReadyForQuery{},
		&pgproto3.Parse{Query: signalOf("terminate", target)}, &pgproto3.Bind{DestinationPortal: "p"}, &pgproto3.Close{ObjectType: 'P', Name: "p"},
		&pgproto3.Parse{Query: "DECLARE p CURSOR FOR SELECT true"}, &pgproto3.Bind{}, &pgproto3.Execute{},
		&pgproto3.Execute{Portal: "p"}, &pgproto3.Sync{})
	r.wantQuery(target, "SELECT 1 AS n", "n=1")
}

// testSameID registers a session under the IDs of others, as can happen after a failover.
func (r *signalRig) testSameID() {
	caller, target, other := r.client(), r.client(), r.client()
	direct, err := r.pg.Primary().Conn(r.ctx, pgtest.AppDatabase, pgtest.AppUser)
	if err != nil {
		r.t.Fatal(err)
	}
	defer direct.Close(r.ctx)
	for _, conn := range []*pgx.Conn{direct, other} {
		entry := r.cancels.Register(conn.PgConn().PID(), false, r.sessionOf(target), r.cluster.Cancels)
		r.wantQuery(caller, signalOf("terminate", conn), "55000")
		r.cancels.Unregister(entry)
		r.wantQuery(conn, "SELECT 1 AS n", "n=1")
	}
	const id = 1 << 29
	anotherCluster := new(cancel.Sender)
	defer r.cancels.Unregister(r.cancels.Register(id, false, r.sessionOf(target), anotherCluster))
	r.wantQuery(caller, fmt.Sprintf("SELECT pg_terminate_backend(%d) ok", id), "ok=f")
	r.wantQuery(target, "SELECT 1 AS n", "n=1")
}

// testNextHolder lets the target leave between the call's Bind and its Execute.
func (r *signalRig) testNextHolder() {
	for _, verb := range []string{"cancel", "terminate"} {
		caller, target := r.client(), r.login(pgtest.AppUser, "single")
		r.wantQuery(target, "BEGIN; LOCK t", "<nil>")
		r.exchange(caller, &pgproto3.BindComplete{}, &pgproto3.Parse{Query: signalOf(verb, target)}, &pgproto3.Bind{}, &pgproto3.Flush{})
		_ = target.Close(r.ctx)
		r.await("h1", ofClients("state = 'idle in transaction'"), "0")
		next, open := r.login(pgtest.AppUser, "single"), r.blockStatements("h1")
		ended := r.start(next, "SELECT "+waits)
		r.await("h1", ofClients(waiting), "1")
		r.exchange(caller, &pgproto3.ReadyForQuery{}, &pgproto3.Execute{}, &pgproto3.Sync{})
		open()
		ended("<nil>")
	}
}

// testPause checks the ID of a session that has had to give up its first connection.
func (r *signalRig) testPause() {
	target := r.client()
	r.pause(true)
	await.True(r.t, "the target has no connection", func() bool {
		_, pids, _ := r.sessionOf(target).serversAndPins()
		return len(pids) == 0
	})
	r.pause(false)
	r.await("h1", ofClients(fmt.Sprint("pid = ", target.PgConn().PID())), "0")
	caller, ended := r.client(), r.sleep(target, "h1")
	r.wantQuery(caller, signalOf("cancel", target), "ok=t")
	ended("57014")
}

func (r *signalRig) testFullPool() {
	login := func() *pgx.Conn { return r.login(pgtest.AppUser, "single") }
	caller, running, queued := login(), login(), login()
	ended := r.sleep(running, "h1")
	for _, c := range [][2]string{{"cancel", "57014"}, {"terminate", "57P01"}} {
		left := r.start(queued, "INSERT INTO t VALUES (2)")
		await.True(r.t, "the statement is queued", func() bool { return r.cluster.Pools.Queued() == 1 })
		r.wantQuery(caller, signalOf(c[0], queued), "ok=t")
		left(c[1])
	}
	_, err := caller.Exec(r.ctx, "SELECT pg_cancel_backend($1)", running.PgConn().PID())
	r.want("a prepared call", fmt.Sprint(err), "<nil>")
	ended("57014")
	r.want("the count of rows", r.ask("h1", "SELECT count(*)::text FROM t"), "0")
}

// testRights compares the outcomes through pgproxy with PostgreSQL's own.
func (r *signalRig) testRights() {
	check := func(user, role, of, want string) {
		r.t.Helper()
		for _, direct := range []bool{true, false} {
			login := func(user string) *pgx.Conn {
				if !direct {
					return r.login(user, pgtest.AppDatabase)
				}
				return connect(r.t, fmt.Sprintf("postgres://%s:%s@%s/app", user, pgtest.Password(user), r.pg.Primary().Address()))
			}
			caller, target := login(user), login(of)
			r.wantQuery(caller, "BEGIN; SET LOCAL ROLE "+role+"; SAVEPOINT s", "<nil>")
			for _, verb := range []string{"cancel", "terminate"} {
				r.want(fmt.Sprintf("%s of %s by %s as %s (direct: %t)", verb, of, user, role, direct), r.query(caller, signalOf(verb, target)), want)
				if want == "42501" {
					r.wantQuery(caller, signalOf(verb, target), "25P02")
					r.wantQuery(caller, "ROLLBACK TO s", "<nil>")
					r.wantQuery(target, "/* pgproxy:primary */ SELECT 1 AS n", "n=1")
				}
			}
			_, _ = caller.Close(r.ctx), target.Close(r.ctx)
		}
	}
	check("stranger", "NONE", "app", "42501")
	check("heir", "NONE", "app", "ok=t")
	check("app", "NONE", "heir", "42501")
	check("deputy", "NONE", "app", "42501")
	check("deputy", "app", "app", "ok=t")
	check("deputy", "app", "deputy", "42501")
	check("signaler", "NONE", "app", "ok=t")
	check("signaler", "NONE", "postgres", "42501")
	check("postgres", "NONE", "postgres", "ok=t")
	check("postgres", "stranger", "app", "42501")
	r.exec("h1", pgtest.AppDatabase, "REVOKE EXECUTE ON FUNCTION pg_cancel_backend, pg_terminate_backend FROM PUBLIC")
	check("app", "NONE", "app", "42501")
}
