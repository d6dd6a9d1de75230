package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/clustertest"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// realPools returns a pool with a limit of one connection to a real server.
func realPools(t *testing.T) (*pool.Pool, *backend.Connector, cluster.Backend, *client) {
	t.Helper()
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	log := clustertest.NewLog(testState(primary.Address()))
	cfg := testConfig(t)
	cfg.Pool.Mode, cfg.Pool.Size = pool.Transaction, 1
	to := testConnector(t)
	p := pool.New(cfg.pools(), pool.Deps{
		Cluster: log, Lease: unlimitedLease{}, RequestProbe: func(string) {}, Nudge: func() {}, Waited: func(time.Duration) {},
		Connect: func(ctx context.Context, b cluster.Backend, t *pool.PrimaryTerm, r *pool.Request) (*pool.BackendConn, error) {
			return connectFor(ctx, to, b, t, r)
		},
		GoesOn: func(context.Context, string, uint64) bool { return true }, Log: slog.New(slog.DiscardHandler),
	})
	ctx, stop := context.WithCancel(context.Background())
	var run sync.WaitGroup
	run.Go(func() { p.Run(ctx) })
	c := &client{transactionMode: true, ClientInfo: admission.ClientInfo{
		User: pgtest.AppUser, Database: pgtest.AppDatabase, Credential: auth.NewPasswordCredential(pgtest.Password(pgtest.AppUser)),
	}}
	c.loop.Store(&eventLoop{Loop: runLoop(t)})
	t.Cleanup(func() { // runs before the event loop is stopped
		stop()
		run.Wait()
	})
	return p, to, log.State().Backends[0], c
}

// query runs one query and returns the SQLSTATE of its error.
func query(t *testing.T, sc *pool.LeasedConn, sql string) (code string) {
	t.Helper()
	if _, err := sc.Write(pgwire.AppendQuery(nil, sql)); err != nil {
		t.Fatal(err)
	}
	var buf []byte
	for {
		typ, body, err := pgwire.ReadMessage(sc, &buf, 1<<20)
		if err != nil {
			t.Fatal(err)
		}
		switch typ {
		case pgwire.ErrorResponse:
			code = string(pgwire.ErrorField(body, 'C'))
		case pgwire.ReadyForQuery:
			return code
		}
	}
}

// TestPostgresLateCancelHitsNobodyElse checks that a cancel request that arrives after its statement has
// finished does not hit another session. This includes transaction mode, where only an empty query separates
// two users of a connection.
func TestPostgresLateCancelHitsNobodyElse(t *testing.T) {
	p, to, b, c := realPools(t)
	rounds := 300
	if testing.Short() {
		rounds = 60
	}
	hit := 0
	for range rounds {
		sc, err := p.Acquire(t.Context(), b, c.request())
		if err != nil {
			t.Fatal(err)
		}
		c.adoptAccount(sc.BackendConn, p) // as every session does at its start
		var cancels sync.WaitGroup
		for range 3 {
			if !sc.BeginCancel() {
				t.Fatal("the loan has not ended")
			}
			cancels.Go(func() {
				lost, _ := to.Cancel(context.Background(), sc.Address, sc.PID, sc.Secret)
				sc.EndCancel(lost)
			})
		}
		if query(t, sc, "SELECT count(*) FROM generate_series(1, 3000)") != "" {
			hit++
		}
		p.Release(sc, true)
		next, err := p.Acquire(t.Context(), b, c.request())
		if err != nil {
			t.Fatal(err)
		}
		if next.ID != sc.ID {
			t.Fatal("another connection")
		}
		if code := query(t, next, "SELECT count(*) FROM generate_series(1, 3000)"); code != "" {
			t.Fatalf("the next loan got %s", code)
		}
		p.Release(next, true)
		cancels.Wait()
	}
	t.Logf("%d of %d statements were cancelled themselves", hit, rounds)
}

func TestPostgresLoginTellsTheRunOfTheServer(t *testing.T) {
	p, _, b, c := realPools(t)
	hostile := &client{ClientInfo: c.ClientInfo}
	hostile.loop.Store(c.loop.Load())
	hostile.Params = []pgwire.Parameter{
		{Name: "search_path", Value: "evil, public"}, {Name: "client_encoding", Value: "SJIS"}, {Name: "datestyle", Value: "German"},
	}
	var runs []uint64
	for _, c := range []*client{c, c, hostile} {
		sc, err := p.Acquire(t.Context(), b, c.request())
		if err != nil {
			t.Fatal(err)
		}
		runs = append(runs, sc.Started)
		if code := query(t, sc, "DO $$ BEGIN ASSERT (SELECT extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint = "+
			strconv.FormatUint(sc.Started, 10)+"; END $$"); code != "" {
			t.Errorf("%d is not the start of the server: %s", sc.Started, code)
		}
		sc.Close()
	}
	if runs[0] == 0 || runs[0] != runs[1] || runs[0] != runs[2] {
		t.Errorf("runs %v of one server", runs)
	}
}

// TestWaitingTakesNoGoroutine checks that sessions wait in the pool's queue without a goroutine each, and are
// served in order of arrival.
func TestWaitingTakesNoGoroutine(t *testing.T) {
	l := newShared(t, func(cfg *Config, _ *Server) {
		cfg.Pool.Mode, cfg.Pool.Size = pool.Transaction, 1
	})
	const waiters = 50
	conns := make([]net.Conn, waiters)
	for i := range conns {
		conns[i] = hijack(t, l.client())
	}
	holder := l.client()
	tx, err := holder.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := tx.Exec(t.Context(), "INSERT INTO t VALUES (0)"); err != nil {
		t.Fatal(err)
	}
	before := runtime.NumGoroutine()
	for i, conn := range conns {
		send(t, conn, pgwire.AppendQuery(nil, fmt.Sprintf("INSERT INTO t SELECT max(n) + 1 FROM t HAVING max(n) = %d", i)))
		l.awaitWaiting(i + 1)
	}
	if more := runtime.NumGoroutine() - before; more > waiters/2 {
		t.Errorf("%d goroutines for %d sessions that wait", more, waiters)
	}
	if err := tx.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	for i, conn := range conns {
		if tag := wantMessage(t, conn, pgwire.CommandComplete); string(tag) != "INSERT 0 1\x00" {
			t.Errorf("session %d was not served in its turn: %q", i, tag)
		}
	}
}

// awaitWaiting waits until n sessions are in the pool's queue.
func (l *leased) awaitWaiting(n int) {
	l.t.Helper()
	await.Until(l.t, "the sessions are in the pool's queue", func(context.Context) error {
		return await.Equal(l.cluster.Pools.Queued(), n)
	})
}

// TestWaitOfASessionEnds checks that a session in the pool's queue gets an error after pool.wait, and remains
// usable.
func TestWaitOfASessionEnds(t *testing.T) {
	l := newShared(t, func(cfg *Config, _ *Server) {
		cfg.Pool.Mode, cfg.Pool.Size = pool.Transaction, 1
	})
	holder, other := l.client(), l.client()
	tx, err := holder.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	l.mustReload(func(cfg *Config) { cfg.Pool.Wait = 50 * time.Millisecond })
	_, err = other.Exec(t.Context(), "INSERT INTO t VALUES (1)")
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != pgerrcode.TooManyConnections {
		t.Fatalf("error %v, want %s", err, pgerrcode.TooManyConnections)
	}
	// long enough for the next statement to get a connection
	l.mustReload(func(cfg *Config) { cfg.Pool.Wait = testPatience })
	if err := tx.Rollback(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := other.Exec(t.Context(), "INSERT INTO t VALUES (1)"); err != nil {
		t.Error(err)
	}
	if n := l.cluster.Pools.Queued(); n != 0 {
		t.Errorf("%d sessions are still queued", n)
	}
}

// TestPostgresPathsShareThePool checks that tenants with different search_paths all make progress, each with
// its own types. There are fewer connections than clients, and each connection can serve only one
// search_path.
func TestPostgresPathsShareThePool(t *testing.T) {
	ctx := t.Context()
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	sql := `SET check_function_bodies = off; CREATE FUNCTION price(x text) RETURNS text LANGUAGE plpgsql AS 'DECLARE p o.price%TYPE; BEGIN p := x; RETURN p; END'; GRANT EXECUTE ON FUNCTION price TO PUBLIC;`
	types := []string{"int", "numeric", "text"}
	for i, typ := range types {
		sql += fmt.Sprintf("CREATE SCHEMA s%d; GRANT USAGE ON SCHEMA s%d TO PUBLIC; CREATE TABLE s%d.o (price %s);", i, i, i, typ)
	}
	if err := primary.Exec(ctx, pgtest.AppDatabase, sql); err != nil {
		t.Fatal(err)
	}
	s := servePostgres(t, primary, func(cfg *Config) { cfg.Pool.Mode, cfg.Pool.Size, cfg.Pool.Wait = pool.Transaction, 2, testPatience })
	var all sync.WaitGroup
	for i := range 2 * len(types) {
		conn := connect(t, appDSN(s, ""))
		all.Go(func() {
			if _, err := conn.Exec(ctx, fmt.Sprintf("SET search_path = s%d, public", i%len(types)), pgx.QueryExecModeSimpleProtocol); err != nil {
				t.Error(err)
			}
			for range 10 {
				var got string
				if err := conn.QueryRow(ctx, "SELECT price('7')", pgx.QueryExecModeSimpleProtocol).Scan(&got); err != nil || got != "7" {
					t.Errorf("client %d: %q, %v", i, got, err)
					return
				}
			}
		})
	}
	all.Wait()
}
