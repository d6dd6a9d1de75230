package pgupgrade

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
)

// tablesQuery returns the tables of a database as arguments of ANALYZE. Unlike vacuumdb, it includes partitioned
// tables, which autovacuum never analyzes. Before PostgreSQL 18, their partitions are then analyzed twice.
const tablesQuery = `SELECT oid::regclass, CASE WHEN relkind = 'p' AND current_setting('server_version_num')::int >= 180000 THEN 'ONLY ' END
	FROM pg_class WHERE relkind IN ('r', 'm', 'p') AND relpersistence <> 't' ORDER BY oid < 16384, relpages DESC`

// crashRecord is a file in Directory that exists if the server has crashed in the last call of sample.
const crashRecord = "crashed"

// sample gives the planner first statistics on the running private server s. That is optional, so it takes at most half
// of the time that ctx has left. It ignores a table that fails, because Analyze repeats the work and reports it.
func (s server) sample(ctx context.Context) error {
	cfg, err := s.connection()
	if err != nil {
		return err
	}
	witness, err := pgconn.ConnectConfig(ctx, cfg) // The crash of any session also ends this one.
	if err != nil {
		return err
	}
	defer witness.Close(ctx)
	limited, cancel := halfOf(ctx)
	defer cancel()
	cfg = cfg.Copy()
	cfg.RuntimeParams["default_statistics_target"], cfg.RuntimeParams["vacuum_cost_delay"] = "1", "0"
	analyze(limited, cfg, runtime.NumCPU())
	record := filepath.Join(s.h.Dir, crashRecord)
	if witness.Ping(ctx) == nil {
		return os.RemoveAll(record)
	}
	s.awaitRecovery(ctx)
	return atomicfile.Write(record, nil, 0o600)
}

// halfOf returns a context that ends after half of the time that ctx has left.
func halfOf(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithTimeout(ctx, time.Until(deadline)/2)
	}
	return context.WithCancel(ctx)
}

// awaitRecovery waits until the private server accepts connections again, or is gone. A fast shutdown can hang if it begins
// during the recovery from a crash.
func (s server) awaitRecovery(ctx context.Context) {
	for ctx.Err() == nil {
		if _, err := s.query(ctx, "SELECT"); err == nil || errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ENOENT) {
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// Analyze analyzes all tables on the live server of the new version, and returns a warning for each failure. It does
// so even if pg_upgrade has kept the statistics, because those lack the extended ones and the counters of autovacuum.
func (h *Host) Analyze(ctx context.Context) (warnings []string) {
	cfg := withSession(h.Live, h.To)
	cfg.RuntimeParams["lock_timeout"] = "1min"
	if exists(filepath.Join(h.Dir, crashRecord)) {
		warnings = []string{"the new version has crashed while it sampled the tables, which empties all unlogged tables"}
	}
	return shorten(append(warnings, analyze(ctx, cfg, 1)...), "warnings")
}

// analyze analyzes the tables of all databases with the given number of connections, and describes the failures.
func analyze(ctx context.Context, cfg *pgconn.Config, jobs int) (warnings []string) {
	databases, err := query(ctx, cfg, "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1")
	if err != nil {
		return []string{fmt.Sprintf("no table was analyzed: %v; run ANALYZE in each database", err)}
	}
	for _, row := range databases {
		cfg := inDatabase(cfg, row[0])
		tables, err := query(ctx, cfg, tablesQuery)
		if err != nil {
			warnings = append(warnings, fmt.Sprintf("the database %s was not analyzed: %v; run ANALYZE there", cfg.Database, err))
		}
		queue, failures := make(chan []string, len(tables)), make([][]string, jobs)
		for _, table := range tables {
			queue <- table
		}
		close(queue)
		var workers sync.WaitGroup
		for i := range jobs {
			workers.Go(func() { failures[i] = analyzeTables(ctx, cfg, queue) })
		}
		workers.Wait()
		warnings = append(warnings, slices.Concat(failures...)...)
	}
	return warnings
}

// analyzeTables analyzes the rows of tablesQuery in the queue, and describes the failures.
func analyzeTables(ctx context.Context, cfg *pgconn.Config, queue <-chan []string) (warnings []string) {
	var conn *pgconn.PgConn
	for table := range queue {
		var err error
		if conn == nil || conn.IsClosed() {
			if conn, err = pgconn.ConnectConfig(ctx, cfg); err != nil {
				return append(warnings, fmt.Sprintf("the database %s was not analyzed completely: %v; run ANALYZE there", cfg.Database, err))
			}
		}
		err = conn.Exec(ctx, "ANALYZE "+table[1]+table[0]).Close()
		if err != nil && !wasDropped(ctx, conn, table[0]) {
			warnings = append(warnings, fmt.Sprintf("the table %s in the database %s could not be analyzed: %v; remove the cause, and run ANALYZE on it",
				table[0], cfg.Database, err))
		}
	}
	if conn != nil {
		conn.Close(ctx)
	}
	return warnings
}

// wasDropped reports whether the table is known not to exist anymore.
func wasDropped(ctx context.Context, conn *pgconn.PgConn, table string) bool {
	result := conn.ExecParams(ctx, "SELECT WHERE to_regclass($1) IS NULL", [][]byte{[]byte(table)}, nil, nil, nil).Read()
	return len(result.Rows) > 0
}

// maxListed limits the length of a list that the operator is shown.
const maxListed = 50

// shorten replaces the end of a long list with the number of the omitted items, whose name is what.
func shorten(list []string, what string) []string {
	if len(list) <= maxListed {
		return list
	}
	return append(list[:maxListed:maxListed], fmt.Sprintf("%d further %s are not shown", len(list)-maxListed, what))
}
