package proxy

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// shortLimit is the timeout for activities that never end by themselves. Activities that should succeed run
// without a timeout, because a busy machine could exceed any value.
const shortLimit = 50 * time.Millisecond

// limited is a test server with a set of active limits, each for a different user.
type limited struct {
	*leased
	entries []LimitConfig
}

// limit applies entry until lift is called.
func (l *limited) limit(entry LimitConfig) (lift func()) {
	l.entries = append(l.entries, entry)
	l.setLimits(slices.Clone(l.entries))
	return func() {
		l.entries = slices.DeleteFunc(l.entries, func(e LimitConfig) bool { return e == entry })
		l.setLimits(slices.Clone(l.entries))
	}
}

// TestLimitsOfTime triggers each timeout against a real server, while a session without limits keeps working.
func TestLimitsOfTime(t *testing.T) {
	l := &limited{leased: newLeased(t, 0, nil)}
	for _, user := range []string{"copy", "query", "transaction", "waiting", "idle", "few"} {
		l.exec("h1", "postgres", "CREATE ROLE "+pgx.Identifier{user}.Sanitize()+" LOGIN PASSWORD 'secret' IN ROLE app")
	}
	free := l.client()
	exec(t, free, "BEGIN")
	copied := startEndlessCopy(t, l)
	t.Run("query", func(t *testing.T) { testQueryLimit(t, l) })
	t.Run("transaction", func(t *testing.T) { testTransactionLimit(t, l) })
	t.Run("idle in transaction", func(t *testing.T) { testIdleInTransactionLimit(t, l) })
	t.Run("pipeline", func(t *testing.T) { testOpenPipelineLimit(t, l) })
	t.Run("idle", func(t *testing.T) { testIdleLimit(t, l) })
	t.Run("max_clients", func(t *testing.T) { testMaxClientsLimit(t, l) })
	err := l.end(copied)
	wantCode(t, err, pgerrcode.QueryCanceled)
	contains(t, err, "FATAL: pgproxy: terminating connection: a statement ran for longer than 50ms, "+
		"and the server did not cancel it: its outcome is unknown")
	l.await("h1", "SELECT count(*)::text FROM pg_stat_activity WHERE usename = 'copy'", "0")
	exec(t, free, "COMMIT")
}

// as connects as the given user. Each user in these tests is named after the limit that it exercises.
func (l *leased) as(t *testing.T, user string) *pgx.Conn {
	t.Helper()
	return connect(t, dsn(l.Addr(), user, "secret", pgtest.AppDatabase, ""))
}

// wantEnd waits until the session is ended with the given error.
func wantEnd(t *testing.T, conn *pgx.Conn, code, message string) {
	t.Helper()
	ctx, done := context.WithTimeout(t.Context(), testPatience)
	defer done()
	pe, ok := errors.AsType[*pgconn.PgError](conn.PgConn().WaitForNotification(ctx))
	if !ok || pe.Code != code || pe.Message != message || pe.Severity != pgwire.SeverityFatal {
		t.Errorf("ended with %+v, want %s %s", pe, code, message)
	}
}

// wantCancelled checks that err is PostgreSQL's error for a canceled statement.
func wantCancelled(t *testing.T, err error) {
	t.Helper()
	wantCode(t, err, pgerrcode.QueryCanceled)
	contains(t, err, "canceling statement due to user request")
}

func exec(t *testing.T, conn *pgx.Conn, sql string) {
	t.Helper()
	if _, err := conn.Exec(t.Context(), sql); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
}

// startEndlessCopy starts a COPY whose client never sends data. That counts as a running statement, and
// PostgreSQL does not act on a cancel while it waits for the client.
func startEndlessCopy(t *testing.T, l *limited) <-chan error {
	conn, ended := l.as(t, "copy"), make(chan error, 1)
	go func() {
		_, err := conn.PgConn().CopyFrom(t.Context(), untilDone(t), "COPY t FROM STDIN")
		ended <- err
	}()
	l.await("h1", "SELECT count(*)::text FROM pg_stat_activity WHERE usename = 'copy' AND query LIKE 'COPY%' AND wait_event = 'ClientRead'", "1")
	l.limit(LimitConfig{User: "copy", Query: shortLimit})
	return ended
}

// untilDone returns a reader that blocks until the test ends.
func untilDone(t *testing.T) readerFunc {
	return func([]byte) (int, error) {
		<-t.Context().Done()
		return 0, t.Context().Err()
	}
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }

func testQueryLimit(t *testing.T, l *limited) {
	conn := l.as(t, "query")
	strike := func() {
		t.Helper()
		defer l.limit(LimitConfig{User: "query", Query: shortLimit})()
		_, err := conn.Exec(t.Context(), "SELECT pg_sleep(600)")
		wantCancelled(t, err)
	}
	for range 3 {
		strike()
		exec(t, conn, "SELECT 1")
	}
	exec(t, conn, "BEGIN")
	strike()
	_, err := conn.Exec(t.Context(), "SELECT 1")
	wantCode(t, err, "25P02")
	exec(t, conn, "ROLLBACK")
	// The block stands for a server that loses the first cancel request.
	lift := l.limit(LimitConfig{User: "query", Query: 10 * shortLimit})
	_, err = conn.Exec(t.Context(), "DO $$ BEGIN PERFORM pg_sleep(600); EXCEPTION WHEN query_canceled THEN PERFORM pg_sleep(600); END $$")
	lift()
	wantCancelled(t, err)
	// The timeout applies to each batch of a pipeline separately.
	locks := connect(t, l.pg.Primary().DSN(pgtest.AppDatabase, pgtest.Superuser))
	exec(t, locks, "SELECT pg_advisory_lock(1), pg_advisory_lock(2)")
	p := conn.PgConn().StartPipeline(t.Context())
	for _, sql := range []string{"SELECT pg_advisory_xact_lock(1)", "SELECT pg_advisory_xact_lock(2)"} {
		p.SendQueryParams(sql, nil, nil, nil, nil)
		if err := p.Sync(); err != nil {
			t.Fatal(err)
		}
	}
	l.await("h1", "SELECT count(*)::text FROM pg_locks WHERE locktype = 'advisory' AND objid = 1 AND NOT granted", "1")
	since := l.clockOf(t, "query").since.Load
	first := since()
	exec(t, locks, "SELECT pg_advisory_unlock(1)")
	await.Until(t, "the time counts for the second batch", func(context.Context) error {
		if since() == first {
			return errors.New("it still counts for the first one")
		}
		return nil
	})
	exec(t, locks, "SELECT pg_advisory_unlock(2)")
	if err := p.Close(); err != nil {
		t.Error(err)
	}
}

// clockOf returns the activityClock of the user's only session.
func (l *leased) clockOf(t *testing.T, user string) *activityClock {
	t.Helper()
	var found []*clientSession
	for _, s := range l.all() {
		if s.client.User == user {
			found = append(found, s)
		}
	}
	if len(found) != 1 {
		t.Fatalf("%d sessions of %s", len(found), user)
	}
	return &found[0].clock
}

func testTransactionLimit(t *testing.T, l *limited) {
	const gone = "pgproxy: terminating connection: a transaction lasted longer than 50ms"
	limit := LimitConfig{User: "transaction", Transaction: shortLimit}
	conn := l.as(t, "transaction")
	exec(t, conn, "BEGIN") // each of several consecutive transactions must restart the clock
	began := l.clockOf(t, "transaction").transaction.Load
	for range 2 {
		first := began()
		exec(t, conn, "COMMIT AND CHAIN")
		await.Until(t, "the time counts for the next transaction", func(context.Context) error {
			if began() == first {
				return errors.New("it still counts for the last one")
			}
			return nil
		})
	}
	exec(t, conn, "COMMIT")

	lift := l.limit(limit)
	exec(t, conn, "SELECT pg_sleep(0.3)") // not in a transaction block, so the limit does not apply
	lift()
	exec(t, conn, "BEGIN")
	lift = l.limit(limit)
	// stay busy until a statement is canceled, or the session is ended between two statements
	for err := error(nil); err == nil; {
		_, err = conn.Exec(t.Context(), "INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING")
		if pe, ok := errors.AsType[*pgconn.PgError](err); ok && pe.Code == codeTransactionTimeout {
			break
		} else if err != nil {
			wantCancelled(t, err)
			wantEnd(t, conn, codeTransactionTimeout, gone)
		}
	}
	lift()
	l.await("h1", "SELECT count(*)::text FROM pg_stat_activity WHERE usename = 'transaction' AND state <> 'idle'", "0")

	conn = l.as(t, "transaction")
	exec(t, conn, "BEGIN")
	defer l.limit(limit)()
	_, err := conn.Exec(t.Context(), "SELECT pg_sleep(600)", pgx.QueryExecModeSimpleProtocol)
	// the session was not ended, so the statement must have been canceled
	if pe, ok := errors.AsType[*pgconn.PgError](err); !ok || pe.Code != codeTransactionTimeout {
		wantCancelled(t, err)
		wantEnd(t, conn, codeTransactionTimeout, gone)
	}
}

// testIdleInTransactionLimit checks that a session that waits for a lock does not count as idle. Another
// session of the same user is ended meanwhile, which proves that the limit was checked.
func testIdleInTransactionLimit(t *testing.T, l *limited) {
	const gone = "pgproxy: terminating connection: idle in a transaction for longer than 50ms"
	working, idle := l.as(t, "waiting"), l.as(t, "waiting")
	open := l.blockStatements("h1")
	exec(t, idle, "BEGIN")
	exec(t, working, "BEGIN")
	exec(t, working, "LOCK TABLE t")
	done := l.run(working, "SELECT "+waits)
	l.await("h1", "SELECT count(*)::text FROM pg_stat_activity WHERE usename = 'waiting' AND "+waiting, "1")
	defer l.limit(LimitConfig{User: "waiting", IdleInTransaction: shortLimit})()
	wantEnd(t, idle, pgerrcode.IdleInTransactionSessionTimeout, gone)
	open()
	if err := l.end(done); err != nil {
		t.Errorf("a statement of a session that is not idle: %v", err)
	}
	wantEnd(t, working, pgerrcode.IdleInTransactionSessionTimeout, gone)
	l.await("h1", "SELECT count(*)::text FROM pg_locks WHERE relation = 't'::regclass", "0")
}

// testOpenPipelineLimit checks the limit on an implicit transaction that a pipeline without Sync leaves open.
func testOpenPipelineLimit(t *testing.T, l *limited) {
	conn := hijack(t, l.as(t, "waiting"))
	b := pgwire.AppendParse(nil, "", "INSERT INTO t VALUES (2)", nil)
	b = pgwire.AppendMessage(b, pgwire.Bind, make([]byte, 8))
	b = pgwire.AppendMessage(b, pgwire.Execute, make([]byte, 5))
	send(t, conn, pgwire.AppendEmpty(b, pgwire.Flush))
	wantMessage(t, conn, pgwire.ParseComplete)
	wantMessage(t, conn, pgwire.BindComplete)
	wantMessage(t, conn, pgwire.CommandComplete)
	defer l.limit(LimitConfig{User: "waiting", IdleInTransaction: shortLimit})()
	wantError(t, conn, pgerrcode.IdleInTransactionSessionTimeout, "pgproxy: terminating connection: idle in a transaction for longer than 50ms")
	wantClosed(t, conn)
	l.await("h1", "SELECT count(*)::text FROM pg_locks WHERE relation = 't'::regclass", "0")
	l.await("h1", "SELECT count(*)::text FROM app.public.t WHERE n = 2", "0")
}

// testIdleLimit checks that an idle session is ended, while an active session and one in a transaction are
// not.
func testIdleLimit(t *testing.T, l *limited) {
	const gone = "pgproxy: terminating connection: idle for longer than 50ms"
	working, within, idle := l.as(t, "idle"), l.as(t, "idle"), l.as(t, "idle")
	open := l.blockStatements("h1")
	exec(t, within, "BEGIN")
	done := l.run(working, "SELECT "+waits)
	l.await("h1", "SELECT count(*)::text FROM pg_stat_activity WHERE usename = 'idle' AND "+waiting, "1")
	defer l.limit(LimitConfig{User: "idle", Idle: shortLimit})()
	wantEnd(t, idle, pgerrcode.IdleSessionTimeout, gone)
	open()
	if err := l.end(done); err != nil {
		t.Errorf("a statement: %v", err)
	}
	exec(t, within, "COMMIT")
	for _, conn := range []*pgx.Conn{working, within} {
		wantEnd(t, conn, pgerrcode.IdleSessionTimeout, gone)
	}
}

func testMaxClientsLimit(t *testing.T, l *limited) {
	lift := l.limit(LimitConfig{User: "few", Database: pgtest.AppDatabase, MaxClients: 2})
	first, second := l.as(t, "few"), l.as(t, "few")
	refused := func(text string) {
		t.Helper()
		_, err := pgx.Connect(t.Context(), dsn(l.Addr(), "few", "secret", pgtest.AppDatabase, ""))
		wantCode(t, err, pgerrcode.TooManyConnections)
		contains(t, err, text)
	}
	refused(`pgproxy: too many clients for database "app", user "few": at most 2 at a time`)
	connect(t, dsn(l.Addr(), "few", "secret", "postgres", "")) // the limit does not apply to this database
	exec(t, first, "SELECT 1")
	if err := first.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	await.Until(t, "a client takes the free place", func(context.Context) error {
		conn, err := pgx.Connect(t.Context(), dsn(l.Addr(), "few", "secret", pgtest.AppDatabase, ""))
		if err == nil {
			t.Cleanup(func() { _ = conn.Close(context.Background()) })
		}
		return err
	})
	lift()
	defer l.limit(LimitConfig{User: "few", MaxClients: 1})()
	refused(`pgproxy: too many clients for user "few": at most 1 at a time`)
	exec(t, second, "SELECT 1") // connected clients are not affected
}
