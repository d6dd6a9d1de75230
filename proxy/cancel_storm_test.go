package proxy

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/proxy/pool"
)

// The test runs stormSessions sessions with stormStatements statements each on a few server connections. Some
// sessions are spared, and the others are canceled at random times.
const (
	stormSessions   = 16
	stormSpared     = 4
	stormStatements = 150
)

// TestCancelStorm cancels sessions that share server connections. It checks that a statement fails with 57014
// only if its own session was canceled while it ran.
func TestCancelStorm(t *testing.T) {
	for _, mode := range []pool.Mode{pool.Session, pool.Transaction} {
		for _, size := range []int{1, 2} {
			if mode == pool.Session && size == 1 {
				continue // in session mode, pool.size limits only idle connections
			}
			t.Run(fmt.Sprintf("%s of %d", mode, size), func(t *testing.T) {
				l := newShared(t, func(cfg *Config, _ *Server) {
					cfg.Pool.Mode, cfg.Pool.Size, cfg.Pool.Wait = mode, size, time.Minute
				})
				storm(t, l)
			})
		}
	}
}

func storm(t *testing.T, l *leased) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	began, statements := time.Now(), stormStatements
	if testing.Short() {
		statements /= 4
	}
	var wg sync.WaitGroup
	var struck atomic.Int64
	for i := range stormSessions {
		s := &stormSession{
			t: t, name: i, conn: l.client(), began: began,
			random: rand.New(rand.NewPCG(seed, uint64(i))),
		}
		ctx, stop := context.WithCancel(t.Context())
		if i >= stormSpared {
			random := rand.New(rand.NewPCG(seed, uint64(stormSessions+i)))
			wg.Go(func() { s.cancel(ctx, random) })
		}
		wg.Go(func() {
			defer stop()
			if i >= stormSpared && s.exec("SELECT pg_sleep(60)") {
				t.Errorf("session %d: not cancelled", i)
			}
			for range statements {
				s.step()
			}
			struck.Add(int64(s.struck))
		})
	}
	wg.Wait()
	t.Logf("%d statements were cancelled", struck.Load())
}

// stormSession is one session of TestCancelStorm, with the times of its cancel requests.
type stormSession struct {
	t      *testing.T
	name   int
	conn   *pgx.Conn
	began  time.Time
	random *rand.Rand
	struck int
	// beginCanceled is true if the last statement was a BEGIN that may have passed its error to the next one.
	beginCanceled bool

	mu struct {
		sync.Mutex
		cancels []span // the last span has a zero end while that request is in progress
	}
}

// span is a time interval, relative to the start of the test.
type span struct{ start, end time.Duration }

// cancel sends cancel requests until ctx is canceled.
func (s *stormSession) cancel(ctx context.Context, random *rand.Rand) {
	for ctx.Err() == nil {
		pause := time.NewTimer(time.Duration(random.IntN(8000)) * time.Microsecond)
		select {
		case <-pause.C:
		case <-ctx.Done():
			pause.Stop()
			return
		}
		s.mu.Lock()
		s.mu.cancels = append(s.mu.cancels, span{start: time.Since(s.began)})
		s.mu.Unlock()
		err := s.conn.PgConn().CancelRequest(context.WithoutCancel(ctx))
		s.mu.Lock()
		s.mu.cancels[len(s.mu.cancels)-1].end = time.Since(s.began)
		s.mu.Unlock()
		if err != nil {
			s.t.Errorf("session %d: cancel: %v", s.name, err)
			return
		}
	}
}

// cancelledIn reports whether a cancel request for this session overlapped the interval d.
func (s *stormSession) cancelledIn(d span) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.mu.cancels, func(c span) bool {
		return c.start < d.end && (c.end == 0 || c.end > d.start)
	})
}

// step runs one short statement, or a transaction with several.
func (s *stormSession) step() {
	if s.random.IntN(3) > 0 {
		s.exec(s.statement())
		return
	}
	if !s.exec("BEGIN") {
		return
	}
	good := true
	for range 1 + s.random.IntN(3) {
		good = good && s.exec(s.statement())
	}
	if good && s.exec("COMMIT") {
		return
	}
	for range 100 { // retry, because the ROLLBACK can be canceled too
		if s.exec("ROLLBACK") {
			return
		}
	}
	s.t.Errorf("session %d: no end of its transaction", s.name)
}

func (s *stormSession) statement() string {
	switch s.random.IntN(3) {
	case 0:
		return fmt.Sprintf("SELECT pg_sleep(%f)", s.random.Float64()/200)
	case 1:
		return fmt.Sprintf("INSERT INTO t VALUES (%d) ON CONFLICT DO NOTHING", s.random.IntN(1000))
	}
	return fmt.Sprintf("SELECT count(*) FROM generate_series(1, %d)", s.random.IntN(8000))
}

// exec runs a statement and fails the test if another session's cancel request hit it.
func (s *stormSession) exec(sql string) bool {
	d := span{start: time.Since(s.began)}
	_, err := s.conn.Exec(context.WithoutCancel(s.t.Context()), sql, pgx.QueryExecModeSimpleProtocol)
	d.end = time.Since(s.began)
	mayFail := s.beginCanceled || s.cancelledIn(d)
	s.beginCanceled = sql == "BEGIN" && err == nil && mayFail
	switch {
	case err == nil:
		return true
	case !isCanceled(err):
		s.t.Errorf("session %d: %s: %v", s.name, sql, err)
	case !mayFail:
		s.t.Errorf("session %d: %s: %v, and nobody has cancelled it", s.name, sql, err)
	default:
		s.struck++
	}
	return false
}
