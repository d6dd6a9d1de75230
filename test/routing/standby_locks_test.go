package routing

import (
	"cmp"
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// awaitOnStandbys waits until a query returns want on all standbys.
func (f *fixture) awaitOnStandbys(t *testing.T, sql, want string) {
	t.Helper()
	for _, s := range f.Standbys() {
		await.Until(t, sql+" = "+want, func(ctx context.Context) error {
			got, err := s.QueryValue(ctx, pgtest.AppDatabase, sql)
			return cmp.Or(err, await.Equal(got, want))
		})
	}
}

// TestLocksOnStandbys checks that the locks of balanced reads do not stall other clients.
func TestLocksOnStandbys(t *testing.T) {
	f := newFixture(t, "CREATE TABLE jobs AS SELECT 0 AS v; CREATE TABLE n AS SELECT 0 AS v")
	for _, s := range f.Standbys() {
		must(t, s.Exec(t.Context(), "postgres", "ALTER SYSTEM SET max_standby_streaming_delay = -1"))
		must(t, s.Exec(t.Context(), "postgres", "SELECT pg_reload_conf()"))
	}
	for _, mode := range []string{"session", "transaction"} {
		t.Run(mode, func(t *testing.T) {
			p := f.start(t, proxytest.Options{Balance: "transactions: until_write, consistency: eventual, max_lag: 0s", Sections: "pool: {mode: " + mode + "}\n"})
			f.awaitStandbys(t, p)
			t.Run("idle transactions", func(t *testing.T) { f.parkTransactions(t, p) })
			t.Run("blocked replay", func(t *testing.T) { f.readBehindReplay(t, p) })
		})
	}
}

func (f *fixture) parkTransactions(t *testing.T, p *proxytest.Proxy) {
	const read = "SELECT v FROM jobs -> standby"
	scripts := [][2]string{ // before and after the idle time
		{"BEGIN; " + read, read + "; UPDATE n SET v = 7 -> primary; ROLLBACK; SELECT v FROM n FOR SHARE -> = 0"},
		{"BEGIN; " + read, "UPDATE n SET v = 7; ROLLBACK; SELECT v FROM n FOR SHARE -> = 0"},
		{"BEGIN; " + read, "COMMIT"},
		{"BEGIN READ ONLY; " + read, read + "; UPDATE n SET v = 7 -> 25006; ROLLBACK"},
		{"BEGIN; SET LOCAL work_mem = '77kB'; SAVEPOINT a; " + read, "ROLLBACK TO a; SHOW work_mem -> = 77kB; COMMIT"},
		{"BEGIN READ ONLY; SET LOCAL work_mem = '77kB'; " + read, "SHOW work_mem -> = 77kB; COMMIT"},
	}
	must(t, f.Primary().Exec(t.Context(), pgtest.AppDatabase, "UPDATE n SET v = 5"))
	must(t, f.WaitForCatchup(t.Context()))
	snapshot := connect(t, p)
	f.runTransactions(t, snapshot, simple, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT v FROM n -> standby")
	must(t, f.Primary().Exec(t.Context(), pgtest.AppDatabase, "UPDATE n SET v = 0"))
	var conns []*pgconn.PgConn
	for i := range len(scripts) * int(protocols) {
		conns = append(conns, connect(t, p))
		f.runTransactions(t, conns[i], protocol(i/len(scripts)), scripts[i%len(scripts)][0])
	}
	prepares := connect(t, p) // Parse takes the locks too
	f.runTransactions(t, prepares, simple, "BEGIN")
	_, err := prepares.Prepare(t.Context(), "jobs", "SELECT v FROM jobs", nil)
	must(t, err)
	f.awaitOnStandbys(t, "SELECT count(*)::text FROM pg_locks WHERE relation = 'jobs'::regclass", "0")
	must(t, prepares.ExecPrepared(t.Context(), "jobs", nil, nil, nil).Read().Err)
	f.runTransactions(t, prepares, simple, "UPDATE n SET v = 7; ROLLBACK; SELECT v FROM n FOR SHARE -> = 0")
	f.runTransactions(t, snapshot, simple, "SELECT v FROM n -> = 5; COMMIT")
	for i, conn := range conns {
		f.runTransactions(t, conn, protocol(i/len(scripts)), scripts[i%len(scripts)][1])
	}
}

func (f *fixture) readBehindReplay(t *testing.T, p *proxytest.Proxy) {
	reader := connect(t, p)
	for _, s := range f.Standbys() {
		holder, err := s.Conn(t.Context(), pgtest.AppDatabase, pgtest.Superuser)
		must(t, err)
		defer holder.Close(context.Background())
		must(t, holder.PgConn().Exec(t.Context(), "BEGIN; SELECT FROM jobs").Close())
	}
	must(t, f.Primary().Exec(t.Context(), pgtest.AppDatabase, "BEGIN; LOCK jobs; UPDATE jobs SET v = 0; COMMIT"))
	// Reads follow each other closely, so that one of them waits behind the replay before a probe notices.
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for role := ""; role != "primary"; {
		sql, tag := f.mark("SELECT v FROM jobs")
		_, err := queryValue(ctx, reader, simple, "", sql)
		must(t, err)
		role = f.role(t, tag)
	}
}
