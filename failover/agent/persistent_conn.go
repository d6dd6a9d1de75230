package agent

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgprobe"
)

// sessionWait is for how long the server may take to let the agent in. One that needs longer
// than a look is slow.
const loginTimeout = 10 * time.Second

// session is the one in which looks ask the local server. It is kept, so that a look costs the
// server no new process, and a question that is not answered tells which process has it.
type persistentConn struct {
	open   func(context.Context) (*pgprobe.Conn, error)
	runCtx context.Context // of Run: attempts to open it end with that
	tasks  sync.WaitGroup

	mu struct {
		sync.Mutex
		conn            *pgprobe.Conn   // nil: none was opened
		opening         *connectAttempt // nil: none is being opened
		connectingSince time.Time       // when the first attempt since the last success began; zero: none has failed
		lastResponse    time.Time       // of sessions before conn

		postmaster, process activity // process: that serves conn
	}
}

// openSession logs in for looks. The server's end has the agent look at once.
func (a *Agent) openLocalConn(ctx context.Context) (*pgprobe.Conn, error) {
	cfg, err := a.localConfig()
	if err != nil {
		return nil, err
	}
	pg, raw, err := pgprobe.Login(ctx, cfg, loginTimeout)
	if err != nil {
		return nil, fmt.Errorf("connect to the local server: %w", err)
	}
	return pgprobe.Keep(pg, raw, func() { a.background.Go(func() { a.Inspect(a.runCtx) }) }), nil
}

// opening is an attempt to open a session.
type connectAttempt struct {
	done chan struct{} // closed when err is set
	err  error
}

// exec runs statements in the session, which it opens where there is none. What is not answered
// when ctx ends goes on being asked.
func (c *persistentConn) exec(ctx context.Context, sql string) ([]*pgconn.Result, error) {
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
		if pgErr, ok := asPgError(err); ok && pgErr.Code != pgerrcode.AdminShutdown { // that one has ended this session only
			return nil, err
		}
		conn.Close()
	}
}

// reopen waits for a new session, which is one attempt for all who wait.
func (c *persistentConn) reopen(ctx context.Context) error {
	c.mu.Lock()
	o := c.mu.opening
	if o == nil {
		o = &connectAttempt{done: make(chan struct{})}
		c.mu.opening = o
		if c.mu.connectingSince.IsZero() {
			c.mu.connectingSince = time.Now()
		}
		c.tasks.Go(func() { c.runAttempt(c.runCtx, o) })
	}
	c.mu.Unlock()
	select {
	case <-o.done:
		return o.err
	case <-ctx.Done():
		return fmt.Errorf("connect to the local server: %w", ctx.Err())
	}
}

func (c *persistentConn) runAttempt(ctx context.Context, o *connectAttempt) {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	defer close(o.done)
	var conn *pgprobe.Conn
	conn, o.err = c.open(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.opening = nil
	if _, answered := asPgError(o.err); answered {
		c.mu.connectingSince, c.mu.lastResponse = time.Time{}, time.Now()
	}
	if o.err == nil {
		c.mu.conn, c.mu.connectingSince, c.mu.process = conn, time.Time{}, activity{}
	}
}

// end is close when base has ended.
func (c *persistentConn) shutdown() {
	c.tasks.Wait()
	c.close()
}

// close ends the session. The next look opens another one.
func (c *persistentConn) close() {
	c.mu.Lock()
	conn := c.mu.conn
	c.mu.conn = nil
	c.mu.Unlock()
	if conn != nil {
		conn.Close()
	}
}

// evidence returns what the server's processes do now; dir is its data directory and
// postmaster its first process, 0 when that does not run. nil: they cannot be seen.
func (c *persistentConn) processEvidence(dir string, postmaster int) *cluster.ProcessEvidence {
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	e := &cluster.ProcessEvidence{Answered: since(now, c.mu.lastResponse), Unanswered: since(now, c.mu.connectingSince)}
	state := stateOfProcess(dir, postmaster)
	if state.unknown() {
		return nil
	}
	c.mu.postmaster = c.mu.postmaster.observe(now, state, state.stopped())
	e.Frozen = since(now, c.mu.postmaster.idle)
	conn := c.mu.conn
	if conn == nil || conn.Ended() {
		e.Idle = e.Frozen
		return e
	}
	state, q := stateOfProcess(dir, conn.PID()), conn.Question()
	e.Answered, e.Unanswered = since(now, q.Answered), since(now, q.Asked)
	// What a statement waits for, such as a lock, may well take long. That it is there a process
	// says as soon as it runs.
	idle := !q.Asked.IsZero() && (state.stopped() || state.sleeps() && !q.Begun)
	c.mu.process = c.mu.process.observe(now, state, idle)
	e.Idle = since(now, c.mu.process.idle)
	return e
}

// since returns how long ago t was, at least a nanosecond; 0 for no time.
func since(now, t time.Time) time.Duration {
	if t.IsZero() {
		return 0
	}
	return max(now.Sub(t), 1)
}
