package proxy

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/proxy/netpoll"
)

type spinTask struct{ stop *atomic.Bool }

func (s spinTask) Turn(*netpoll.Loop) {
	for !s.stop.Load() {
	}
}

type countedStalls struct {
	prometheus.Counter
	n atomic.Int32
}

func (c *countedStalls) Inc() { c.n.Add(1) }

// TestStalledLoop checks that an iteration that does not end is reported exactly once, while it is still
// running.
func TestStalledLoop(t *testing.T) {
	l, err := newEventLoop(0)
	if err != nil {
		t.Fatal(err)
	}
	var (
		s       Server
		said    strings.Builder
		stalls  countedStalls
		stop    atomic.Bool
		running sync.WaitGroup
	)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	defer stop.Store(true)
	running.Go(func() { _ = l.Run(ctx) })
	running.Go(func() { s.stalls.run(ctx, []*eventLoop{l}, &stalls, slog.New(slog.NewTextHandler(&said, nil))) })
	if now, last := s.LoopStall(); now || !last.IsZero() {
		t.Errorf("an idle loop: stalled %v, last at %v", now, last)
	}
	awaitStalled := func(stalled bool) {
		await.Until(t, "the stall is reported", func(context.Context) error {
			if now, last := s.LoopStall(); now != stalled || last.IsZero() {
				return errors.New("not yet")
			}
			return nil
		})
	}
	l.Post(spinTask{&stop})
	awaitStalled(true)
	stop.Store(true)
	awaitStalled(false)
	cancel()
	running.Wait()
	if n := stalls.n.Load(); n != 1 || !strings.Contains(said.String(), `level=WARN msg="event loop is stalled`) {
		t.Errorf("%d stalls were counted, and the log has %q", n, &said)
	}
}

// TestLongPipeline checks that a pipeline gets all its responses if it spans many loop iterations and exceeds
// the limit on outstanding responses.
func TestLongPipeline(t *testing.T) {
	r := newShared(t, func(*Config, *Server) {})
	ctx, conn := t.Context(), r.client().PgConn()
	// The core scans this query string for each Execute, which makes the iterations long.
	if _, err := conn.Prepare(ctx, "s", "SET LOCAL work_mem = '1MB' -- "+strings.Repeat("É", 5000), nil); err != nil {
		t.Fatal(err)
	}
	const executes = 2000
	var batch pgconn.Batch
	for range executes {
		batch.ExecPrepared("s", nil, nil, nil)
	}
	if results, err := conn.ExecBatch(ctx, &batch).ReadAll(); err != nil || len(results) != executes {
		t.Fatalf("%d results: %v", len(results), err)
	}
}
