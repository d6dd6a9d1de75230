package local

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
)

// loginTimeout limits the agent's login to the local server. A login can outlast the inspection that started
// it; the server then counts as slow.
const loginTimeout = 10 * time.Second

// PersistentConn is the agent's long-lived connection to the local server. Keeping it open saves the server a
// new process for each inspection. It also identifies the process to examine when a query gets no response.
type PersistentConn struct {
	open  func(context.Context) (*pgprobe.Conn, error)
	tasks sync.WaitGroup

	mu struct {
		sync.Mutex
		runCtx  context.Context // cancels connection attempts; nil before Allow
		conn    *pgprobe.Conn   // nil before the first login and after close
		opening *connectAttempt // connection attempt in progress, or nil
		// connectingSince is when the oldest connection attempt that the server has not answered began. It is
		// reset to zero when a login succeeds or the server rejects one.
		connectingSince time.Time
		lastResponse    time.Time // when the server last responded to a login with an error

		postmaster, process datadir.Activity // activity of the postmaster and of the process that serves conn
	}
}

// openPersistent opens the persistent connection.
func (s *Server) openPersistent(ctx context.Context) (*pgprobe.Conn, error) {
	cfg, err := s.ConnConfig()
	if err != nil {
		return nil, err
	}
	pg, raw, err := pgprobe.Login(ctx, cfg, loginTimeout)
	if err != nil {
		s.noteLogin(ctx, s.cfg.Backend, cfg, err)
		return nil, fmt.Errorf("connect to the local server: %w", err)
	}
	return pgprobe.Keep(pg, raw, s.cfg.Disconnected), nil
}

// Allow lets the connection log in until ctx ends. An earlier query fails, as when a request reaches a starting member.
func (c *PersistentConn) Allow(ctx context.Context) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.runCtx = ctx
}

// connectAttempt is one attempt to open the persistent connection.
type connectAttempt struct {
	done chan struct{} // closed when the attempt has ended and err is set
	err  error
}

// Run runs sql, and first opens the connection if necessary. If ctx ends before the response arrives, the
// query stays pending on the connection.
func (c *PersistentConn) Run(ctx context.Context, sql string) ([]*pgconn.Result, error) {
	for {
		c.mu.Lock()
		conn := c.mu.conn
		c.mu.Unlock()
		if conn == nil || conn.Ended() {
			if err := c.reopen(ctx); err != nil {
				return nil, err
			}
			continue
		}
		results, err := conn.Exec(ctx, sql)
		if err == nil || ctx.Err() != nil {
			return results, err
		}
		// Return errors that the server reported, except AdminShutdown. That error may have ended only this
		// session, so the query is retried on a new connection.
		if pgErr, ok := query.PgError(err); ok && pgErr.Code != pgerrcode.AdminShutdown {
			return nil, err
		}
		conn.Close()
	}
}

// reopen waits for a new connection. Concurrent callers share one attempt.
func (c *PersistentConn) reopen(ctx context.Context) error {
	c.mu.Lock()
	o, runCtx := c.mu.opening, c.mu.runCtx
	if runCtx == nil {
		c.mu.Unlock()
		return errors.New("connect to the local server: the agent has not started yet")
	}
	if o == nil {
		o = &connectAttempt{done: make(chan struct{})}
		c.mu.opening = o
		if c.mu.connectingSince.IsZero() {
			c.mu.connectingSince = time.Now()
		}
		c.tasks.Go(func() { c.runAttempt(runCtx, o) })
	}
	c.mu.Unlock()
	select {
	case <-o.done:
		return o.err
	case <-ctx.Done():
		return fmt.Errorf("connect to the local server: %w", ctx.Err())
	}
}

func (c *PersistentConn) runAttempt(ctx context.Context, o *connectAttempt) {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	defer close(o.done)
	var conn *pgprobe.Conn
	conn, o.err = c.open(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.opening = nil
	if _, answered := query.PgError(o.err); answered {
		c.mu.connectingSince, c.mu.lastResponse = time.Time{}, time.Now()
	}
	if o.err == nil {
		c.mu.conn, c.mu.connectingSince, c.mu.process = conn, time.Time{}, datadir.Activity{}
	}
}

// Shutdown waits for a running connection attempt and closes the connection. Call it after the context of
// Allow has ended.
func (c *PersistentConn) Shutdown() {
	c.tasks.Wait()
	c.Close()
}

// Close closes the connection. The next query opens a new one.
func (c *PersistentConn) Close() {
	c.mu.Lock()
	conn := c.mu.conn
	c.mu.conn = nil
	c.mu.Unlock()
	if conn != nil {
		conn.Close()
	}
}

// ProcessEvidence returns the current activity of the server's processes. dir is the data directory, and
// postmaster is the postmaster's process ID, or 0 if it is not running. It returns nil if the postmaster is
// not visible in /proc.
func (c *PersistentConn) ProcessEvidence(dir string, postmaster int) *cluster.ProcessEvidence {
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	e := &cluster.ProcessEvidence{Answered: since(now, c.mu.lastResponse), Unanswered: since(now, c.mu.connectingSince)}
	state := datadir.StateOfProcess(dir, postmaster)
	if state.Unknown() {
		return nil
	}
	c.mu.postmaster = c.mu.postmaster.Observe(now, state, state.Stopped())
	e.Frozen = since(now, c.mu.postmaster.Idle)
	conn := c.mu.conn
	if conn == nil || conn.Ended() {
		e.Idle = e.Frozen
		return e
	}
	state, q := datadir.StateOfProcess(dir, conn.PID()), conn.Question()
	e.Answered, e.Unanswered = since(now, q.Answered), since(now, q.Asked)
	// Decide whether the server process is ignoring a pending query. A statement that has begun may
	// legitimately sleep for a long time, for example on a lock. So a sleeping process counts as idle only if
	// it has not begun to respond, which a healthy process does as soon as it is scheduled.
	idle := !q.Asked.IsZero() && (state.Stopped() || state.Sleeps() && !q.Begun)
	c.mu.process = c.mu.process.Observe(now, state, idle)
	e.Idle = since(now, c.mu.process.Idle)
	return e
}

// since returns the time from t to now, but at least one nanosecond. It returns 0 if t is the zero time.
func since(now, t time.Time) time.Duration {
	if t.IsZero() {
		return 0
	}
	return max(now.Sub(t), 1)
}
