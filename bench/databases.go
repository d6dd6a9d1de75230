package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

const (
	databasesTable = "databases"
	// visitInterval is the time between two statements in one database.
	visitInterval = 5 * time.Second
	// writeEvery is the number of statements among which one is an update, in the case with writes. Without any commit on
	// the server, pgproxy checks all schemas with a single query.
	writeEvery = 10
)

func databasesCase(o options) string {
	return fmt.Sprintf("%d databases with the event trigger, each used every %.0f s", o.databases, visitInterval.Seconds())
}

// databasesBound returns the target of databasesCase. With the few databases of -quick, the health checks cost more than
// the load does.
func databasesBound(o options) float64 {
	if o.databases < 100 {
		return 10
	}
	return 1.5
}

func databasesMethod(o options) string {
	return fmt.Sprintf("Each system runs once, for %.0f s after a warm-up", o.databasesTime.Seconds())
}

// databasesStage returns the stage that measures what many lightly used databases cost the server.
func databasesStage(o options, size int) stage {
	st := stage{alone: true, cases: []benchCase{
		{databasesCase(o), "tx", nil, visits{}.run, []setup{useTenantServer}},
		{databasesCase(o) + ", with writes", "tx", nil, visits{writes: true}.run, []setup{useTenantServer}},
	}}
	for _, s := range systems(size, o.databases+20, o.loops) {
		if s.name == pgbouncer || strings.TrimSuffix(s.name, otherSuffix) == pgproxyP {
			st.systems = append(st.systems, s)
		}
	}
	return st
}

// tenantDatabaseSchema creates 20 tables with a sequence, an index, defaults and a constraint each.
const tenantDatabaseSchema = `SET ROLE app;
DO $$ BEGIN FOR i IN 1..20 LOOP
	EXECUTE format('CREATE TABLE t%s (id serial PRIMARY KEY, n int DEFAULT 0 CHECK (n >= 0), name text, at timestamptz)', i);
END LOOP; END $$;
INSERT INTO t1 (name) SELECT 'name' FROM generate_series(1, 100)`

func tenantDatabase(i int) string { return fmt.Sprint("tenant", i) }

// useTenantServer is a setup that replaces the testbed's servers with one that has a database for each tenant. That server
// runs autovacuum, as a production server does.
func useTenantServer(ctx context.Context, b *testbed) (undo func() error, err error) {
	own, err := pgtest.New(ctx, pgtest.Options{Settings: map[string]string{
		"max_connections": fmt.Sprint(b.databases + 200), "shared_buffers": fmt.Sprintf("%dMB", buffersMB), "autovacuum": "on",
	}})
	if err != nil {
		return func() error { return nil }, err
	}
	usual := b.Cluster
	b.Cluster = own
	undo = func() error {
		b.Cluster = usual
		return own.Close(context.WithoutCancel(ctx))
	}
	setup, err := exec.CommandContext(ctx, b.pgproxy, "setup-sql").Output()
	if err != nil {
		return undo, fmt.Errorf("run pgproxy setup-sql: %w", err)
	}
	run := func(database, sql string) {
		if err == nil {
			err = own.Primary().Exec(ctx, database, sql)
		}
	}
	run("postgres", string(setup))
	run("postgres", fmt.Sprintf("ALTER ROLE %s PASSWORD '%s'", pgtest.AppUser, b.verifier))
	run(pgtest.AppDatabase, string(setup))
	run(pgtest.AppDatabase, tenantDatabaseSchema+"; CREATE TABLE pgbench_branches ()") // awaitReady reads that table
	run(pgtest.AppDatabase, "VACUUM (FREEZE, ANALYZE)")
	if err != nil {
		return undo, err
	}
	return undo, copyDatabases(ctx, own.Primary(), b.databases)
}

func copyDatabases(ctx context.Context, s *pgtest.Server, n int) error {
	conn, err := s.Conn(ctx, "postgres", pgtest.Superuser)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	var strategy string // the default since PostgreSQL 15 writes the whole template to the WAL
	const since15 = "SELECT CASE WHEN current_setting('server_version_num')::int >= 150000 THEN 'STRATEGY file_copy' ELSE '' END"
	err = conn.QueryRow(ctx, since15).Scan(&strategy)
	for i := 0; i < n && err == nil; i++ {
		_, err = conn.Exec(ctx, fmt.Sprintf("CREATE DATABASE %s TEMPLATE %s %s", tenantDatabase(i), pgtest.AppDatabase, strategy))
	}
	return err
}

// visits is a load that keeps one client in each database.
type visits struct{ writes bool }

// run measures the CPU time per statement.
func (v visits) run(ctx context.Context, b *testbed, s *system) (m measurement, err error) {
	clients := make([]*pgconn.PgConn, b.databases)
	defer func() {
		for _, conn := range clients {
			if conn != nil {
				_ = conn.Close(context.WithoutCancel(ctx))
			}
		}
	}()
	var logins errgroup.Group
	logins.SetLimit(4)
	for i := range clients {
		logins.Go(func() (err error) {
			if clients[i], err = pgconn.Connect(ctx, s.dsn("dbname="+tenantDatabase(i))); err != nil {
				return err
			}
			return visit(ctx, clients[i], v.writes)
		})
	}
	if err := logins.Wait(); err != nil {
		return m, err
	}
	// A reload makes autovacuum schedule all databases now. Otherwise the first system could miss a part of its work.
	if err := b.Primary().Exec(ctx, "postgres", "SELECT pg_reload_conf()"); err != nil {
		return m, err
	}
	// The warm-up includes the first check of each schema.
	if _, err := v.steadily(ctx, clients, b.databasesTime/4); err != nil {
		return m, err
	}
	before := s.usage()
	statements, err := v.steadily(ctx, clients, b.databasesTime)
	after := s.usage()
	m.Throughput = statements / after.at.Sub(before.at).Seconds()
	m.spent(before, after, statements)
	return m, err
}

// steadily uses the clients in turn, at even intervals, and returns the number of statements.
func (v visits) steadily(ctx context.Context, clients []*pgconn.PgConn, duration time.Duration) (statements float64, err error) {
	step, start := visitInterval/time.Duration(len(clients)), time.Now()
	total := int(duration / step)
	var running errgroup.Group
	for i, conn := range clients {
		running.Go(func() error {
			for n := i; n < total; n += len(clients) {
				select {
				case <-time.After(time.Until(start.Add(time.Duration(n) * step))):
				case <-ctx.Done():
					return ctx.Err()
				}
				if err := visit(ctx, conn, v.writes && (i+n/len(clients))%writeEvery == 0); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return float64(total), running.Wait()
}

// visit reads or updates one row.
func visit(ctx context.Context, conn *pgconn.PgConn, write bool) error {
	sql := "SELECT n FROM t1 WHERE id = 7"
	if write {
		sql = "UPDATE t1 SET n = n + 1 WHERE id = 7"
	}
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err == nil && results[0].CommandTag.RowsAffected() != 1 {
		return errors.New(sql + ": " + results[0].CommandTag.String() + ", want one row")
	}
	return err
}
