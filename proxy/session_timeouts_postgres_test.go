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

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// soon is a limit that strikes what does not end by itself. What is to end well runs without: on a busy
// machine it may take longer than any.
const shortLimit = 50 * time.Millisecond

// limited has limits in force, each for a user of its own.
type limited struct {
	*leased
	entries []LimitConfig
}

// limit puts a limit in force until lift is called.
func (l *limited) limit(entry LimitConfig) (lift func()) {
	l.entries = append(l.entries, entry)
	l.sessions.setLimits(slices.Clone(l.entries))
	return func() {
		l.entries = slices.DeleteFunc(l.entries, func(e LimitConfig) bool { return e == entry })
		l.sessions.setLimits(slices.Clone(l.entries))
	}
}

// TestLimitsOfTime has every limit strike in front of a real server, while a session without limits works.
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
		"and the server does not cancel it: its outcome is unknown")
	l.await("h1", "SELECT count(*)::text FROM pg_stat_activity WHERE usename = 'copy'", "0")
	exec(t, free, "COMMIT")
}

// as connects as a user that has the name of a limit.
func (l *leased) as(t *testing.T, user string) *pgx.Conn {
	t.Helper()
	return connect(t, dsn(l.Addr(), user, "secret", pgtest.AppDatabase, ""))
}

// wantEnd waits until the session is ended with that error.
func wantEnd(t *testing.T, conn *pgx.Conn, code, message string) {
	t.Helper()
	ctx, done := context.WithTimeout(t.Context(), testPatience)
	defer done()
	pe, ok := errors.AsType[*pgconn.PgError](conn.PgConn().WaitForNotification(ctx))
	if !ok || pe.Code != code || pe.Message != message || pe.Severity != pgwire.SeverityFatal {
		t.Errorf("ended with %+v, want %s %s", pe, code, message)
	}
}

// wantCancelled wants what PostgreSQL says when a statement is cancelled.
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

// startEndlessCopy has a client not go on with its COPY. It is in a statement, too, and PostgreSQL does not
// cancel that before it hears of the client.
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

// untilDone is a source that gives nothing before the test is over.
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
	// Each batch of a pipeline has the time for itself.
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
	eventually(t, "begin to count for the second batch", func() error {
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

// clockOf returns the clock of the only session of a user.
func (l *leased) clockOf(t *testing.T, user string) *activityClock {
	t.Helper()
	var found []*clientSession
	for _, s := range l.sessions.all() {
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
	exec(t, conn, "BEGIN") // one transaction after the other
	began := l.clockOf(t, "transaction").transaction.Load
	for range 2 {
		first := began()
		exec(t, conn, "COMMIT AND CHAIN")
		eventually(t, "begin to count for the next transaction", func() error {
			if began() == first {
				return errors.New("it still counts for the last one")
			}
			return nil
		})
	}
	exec(t, conn, "COMMIT")

	lift := l.limit(limit)
	exec(t, conn, "SELECT pg_sleep(0.3)") // is none
	lift()
	exec(t, conn, "BEGIN")
	lift = l.limit(limit)
	for err := error(nil); err == nil; { // busy all the time; the last statement is cancelled or the session is ended before it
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
	if pe, ok := errors.AsType[*pgconn.PgError](err); !ok || pe.Code != codeTransactionTimeout { // else it came too late
		wantCancelled(t, err)
		wantEnd(t, conn, codeTransactionTimeout, gone)
	}
}

// testIdleInTransactionLimit has one session wait for a lock while another one of that user is ended: so
// the limit has been looked at, and who waits is not idle.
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

// testOpenPipelineLimit leaves a transaction open that has no BEGIN.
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

// testIdleLimit has one session work and one be in a transaction while an idle one is ended.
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
	connect(t, dsn(l.Addr(), "few", "secret", "postgres", "")) // is another database
	exec(t, first, "SELECT 1")
	if err := first.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "come in the place of one who has left", func() error {
		conn, err := pgx.Connect(t.Context(), dsn(l.Addr(), "few", "secret", pgtest.AppDatabase, ""))
		if err == nil {
			t.Cleanup(func() { _ = conn.Close(context.Background()) })
		}
		return err
	})
	lift()
	defer l.limit(LimitConfig{User: "few", MaxClients: 1})()
	refused(`pgproxy: too many clients for user "few": at most 1 at a time`)
	exec(t, second, "SELECT 1") // who is in stays
}
