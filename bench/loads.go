package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// Each bulk case transfers bulkMB megabytes, in rows of 1000 bytes including the newline.
const (
	bulkMB   = 200
	bulkRows = bulkMB * 1000
)

// bulk returns a load that times one transfer over a connection opened by this process.
func bulk(transfer func(context.Context, *pgconn.PgConn) (pgconn.CommandTag, error)) load {
	return func(ctx context.Context, b *testbed, s *system) (m measurement, err error) {
		if err := b.Primary().Exec(ctx, pgtest.AppDatabase, "TRUNCATE bench_copy"); err != nil {
			return m, err
		}
		conn, err := pgconn.Connect(ctx, s.dsn(""))
		if err != nil {
			return m, err
		}
		defer conn.Close(context.WithoutCancel(ctx))
		before, start := s.usage(), time.Now()
		tag, err := transfer(ctx, conn)
		took, after := time.Since(start), s.usage()
		if err == nil && tag.RowsAffected() != bulkRows {
			err = fmt.Errorf("%s instead of %d rows", tag, bulkRows)
		}
		m.Throughput = bulkMB / took.Seconds()
		m.spent(before, after, bulkMB)
		return m, err
	}
}

// readResult reads a large result and discards it.
func readResult(ctx context.Context, conn *pgconn.PgConn) (tag pgconn.CommandTag, err error) {
	results := conn.Exec(ctx, fmt.Sprintf("SELECT repeat('x', 1000) FROM generate_series(1, %d)", bulkRows))
	for results.NextResult() {
		tag, err = results.ResultReader().Close()
	}
	return tag, errors.Join(err, results.Close())
}

// copyOut reads bulkRows rows with COPY TO and discards them.
func copyOut(ctx context.Context, conn *pgconn.PgConn) (pgconn.CommandTag, error) {
	query := fmt.Sprintf("COPY (SELECT repeat('x', 999) FROM generate_series(1, %d)) TO STDOUT", bulkRows)
	return conn.CopyTo(ctx, io.Discard, query)
}

// copyIn writes bulkRows rows into an empty table with COPY FROM.
func copyIn(ctx context.Context, conn *pgconn.PgConn) (pgconn.CommandTag, error) {
	megabyte := strings.Repeat(strings.Repeat("x", 999)+"\n", 1000)
	lines := make([]io.Reader, bulkMB)
	for i := range lines {
		lines[i] = strings.NewReader(megabyte)
	}
	return conn.CopyFrom(ctx, io.MultiReader(lines...), "COPY bench_copy FROM STDIN")
}

// idle returns a load that opens the given number of sessions and runs one query in each. It then measures
// the proxy's memory per session and its CPU usage while all sessions are idle.
func idle(sessions int, params string) load {
	return func(ctx context.Context, b *testbed, s *system) (m measurement, err error) {
		empty, err := s.memory()
		if err != nil {
			return m, err
		}
		conns := make([]*pgconn.PgConn, sessions)
		defer func() {
			for _, c := range conns {
				if c != nil {
					_ = c.Close(context.WithoutCancel(ctx)) // The measurement is over, so an error does not matter.
				}
			}
		}()
		opening, octx := errgroup.WithContext(ctx)
		opening.SetLimit(8)
		for i := range conns {
			opening.Go(func() (err error) {
				if conns[i], err = pgconn.Connect(octx, s.dsn(params)); err != nil {
					return fmt.Errorf("open session %d: %w", i+1, err)
				}
				return conns[i].Exec(octx, "SELECT bbalance FROM pgbench_branches WHERE bid = 1").Close()
			})
		}
		if err := opening.Wait(); err != nil {
			return m, err
		}
		before := s.usage()
		time.Sleep(b.idleTime)
		after := s.usage()
		full, err := s.memory()
		m.SessionMemory = (full - empty) / float64(sessions)
		m.IdleCPU = 100 * (after.proxy - before.proxy).Seconds() / after.at.Sub(before.at).Seconds()
		return m, err
	}
}

// readsDuringWrites is a load that measures reads, and the share of them that standbys serve, while other clients
// write to another table. A proxy that guarantees read-your-writes without tracking tables sends all of these reads to
// the primary.
type readsDuringWrites struct {
	reader pgbench
	rate   int // writes per second
}

func (l readsDuringWrites) run(ctx context.Context, b *testbed, s *system) (m measurement, err error) {
	if err := l.reader.warmUp(ctx, b, s); err != nil {
		return m, err
	}
	writing, stop := context.WithCancel(ctx)
	defer stop()
	writer := b.pgbench(writing, s, fmt.Sprintf("-c 8 -T 600 -R %d -f beside.sql", l.rate), "")
	writer.Stderr = os.Stderr
	if err := writer.Start(); err != nil {
		return m, fmt.Errorf("start the writer: %w", err)
	}
	defer func() {
		stop()
		_ = writer.Wait() // stop killed the writer, so Wait returns an error.
	}()
	initial, err := b.writes(ctx)
	if err != nil {
		return m, err
	}
	before := initial
	err = await.Poll(ctx, "the writer has connected", func(ctx context.Context) (err error) {
		if before, err = b.writes(ctx); err == nil && before == initial {
			err = errors.New("no write has been committed")
		}
		return err
	}, await.Limit(30*time.Second))
	if err != nil {
		return m, err
	}
	start := time.Now()
	if m, err = withStandbyShare(l.reader.run)(ctx, b, s); err != nil {
		return m, err
	}
	after, err := b.writes(ctx)
	if err != nil {
		return m, err
	}
	if rate := float64(after-before) / time.Since(start).Seconds(); rate < 0.9*float64(l.rate) {
		return m, fmt.Errorf("there were only %.0f writes a second", rate)
	}
	m.CPU, m.ServerCPU, m.MachineCPU = 0, 0, 0 // These CPU times would include the writes.
	return m, nil
}

// writes returns the number of updates that the writing clients of readsDuringWrites have committed so far.
func (b *testbed) writes(ctx context.Context) (int, error) {
	text, err := b.Primary().QueryValue(ctx, pgtest.AppDatabase, "SELECT sum(n) FROM bench_beside")
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(text)
}
