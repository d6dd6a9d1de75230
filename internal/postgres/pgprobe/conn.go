package pgprobe

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// ErrEnded is returned by Exec if the connection has already ended.
var ErrEnded = errors.New("the connection to the server has ended")

// Conn is a persistent connection to a server. It is safe for concurrent use.
type Conn struct {
	pg        *pgconn.PgConn // owned by the run goroutine
	raw       net.Conn
	requests  chan *request // unbuffered, so a query starts as soon as run receives it
	closed    chan struct{} // closed by Close
	done      chan struct{} // closed when run has returned
	closeOnce sync.Once

	mu struct {
		sync.Mutex
		Question
		sent time.Time // time of the last write, which may be unacknowledged
	}
}

// Question describes the progress of the pending query.
type Question struct {
	Asked    time.Time // start time of the pending query; zero if there is none
	Begun    bool      // true after the server has responded to the preceding empty query
	Answered time.Time // time of the server's last response, or of the login
}

// request is a query that Exec passes to the run goroutine, together with its result.
type request struct {
	ctx     context.Context
	sql     string
	results []*pgconn.Result
	err     error
	done    chan struct{}
}

// Keep takes ownership of a connection that Login has opened. If ended is not nil, it is called when the
// connection ends for any reason other than Close. The server may then be down.
func Keep(pg *pgconn.PgConn, raw net.Conn, ended func()) *Conn {
	c := &Conn{
		pg: pg, raw: raw,
		requests: make(chan *request), closed: make(chan struct{}), done: make(chan struct{}),
	}
	c.mu.Answered = time.Now()
	go c.run(ended)
	return c
}

// PID returns the ID of the server process that serves this connection.
func (c *Conn) PID() int { return int(c.pg.PID()) }

// RemoteAddr returns the address of the server.
func (c *Conn) RemoteAddr() net.Addr { return c.raw.RemoteAddr() }

// Movable is implemented by a connection whose address was looked up in DNS.
type Movable interface {
	// Moved reports whether the host name no longer resolves to the connection's address. It does not wait long
	// for the name server, and returns false without an answer.
	Moved(ctx context.Context) bool
}

// Moved reports whether a new connection would go to another address than this one did.
func (c *Conn) Moved(ctx context.Context) bool {
	m, ok := c.raw.(Movable)
	return ok && m.Moved(ctx)
}

// Ended reports whether the connection has been closed or lost.
func (c *Conn) Ended() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// Question returns the progress of the pending query.
func (c *Conn) Question() Question {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.Question
}

// Exec runs sql with the simple query protocol and returns the results. It first waits for any pending query.
// If ctx ends, Exec returns, but a query that has started keeps running.
func (c *Conn) Exec(ctx context.Context, sql string) ([]*pgconn.Result, error) {
	q := &request{ctx: ctx, sql: sql, done: make(chan struct{})}
	select {
	case c.requests <- q:
	case <-c.done:
		return nil, ErrEnded
	default:
		c.Remind()
		select {
		case c.requests <- q:
		case <-c.done:
			return nil, ErrEnded
		case <-ctx.Done():
			return nil, fmt.Errorf("wait for the response to an earlier query: %w", ctx.Err())
		}
	}
	select {
	case <-q.done:
		return q.results, q.err
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for the server's response: %w", ctx.Err())
	}
}

// Close closes the connection, abandons any pending query, and waits for the connection's goroutine to end.
func (c *Conn) Close() {
	c.closeOnce.Do(func() {
		close(c.closed)
		if !c.Question().Asked.IsZero() {
			_ = c.raw.Close() // interrupt the query; if the connection is idle, run sends Terminate
		}
	})
	<-c.done
}

// run executes one request at a time until the connection ends.
func (c *Conn) run(ended func()) {
	defer close(c.done)
	for q := c.next(); q != nil; q = c.next() {
		c.execute(q)
	}
	Disconnect(c.pg)
	select {
	case <-c.closed:
	default:
		if ended != nil {
			ended()
		}
	}
}

// next waits for the next request. It returns nil if the connection has ended. While waiting, it reads from
// the connection, so that it notices immediately when the server closes it.
func (c *Conn) next() *request {
	if c.pg.IsClosed() {
		return nil
	}
	watch, stop := context.WithCancel(context.Background())
	defer stop()
	var q *request
	taken := make(chan struct{})
	go func() {
		defer close(taken)
		defer stop()
		select {
		case q = <-c.requests:
		case <-c.closed:
		case <-watch.Done():
		}
	}()
	for watch.Err() == nil && !c.pg.IsClosed() {
		// No notifications are expected, so this returns only on an error or when watch is canceled.
		_ = c.pg.WaitForNotification(watch)
	}
	stop()
	<-taken
	if q != nil && c.pg.IsClosed() {
		q.err = ErrEnded
		close(q.done)
		return nil
	}
	return q
}

// execute runs a request and waits for the response, with no timeout, for as long as the connection is open.
func (c *Conn) execute(q *request) {
	defer close(q.done)
	if q.err = q.ctx.Err(); q.err != nil {
		return
	}
	c.withLock(func() {
		c.mu.Asked, c.mu.Begun = time.Now(), false
		c.mu.sent = c.mu.Asked
	})
	defer c.withLock(func() {
		if c.mu.Asked = (time.Time{}); !c.pg.IsClosed() {
			c.mu.Answered = time.Now()
		}
	})
	select {
	case <-c.closed: // Close may have run before Asked was set, and left the socket open
		q.err = ErrEnded
		return
	default:
	}
	// An error from the server also counts as a response.
	_, q.err = c.pg.Exec(context.Background(), "").ReadAll()
	if q.err == nil {
		c.withLock(func() { c.mu.Begun, c.mu.Answered = true, time.Now() })
		q.results, q.err = c.pg.Exec(context.Background(), q.sql).ReadAll()
	}
	cleanError(q.err)
}

func (c *Conn) withLock(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

// Remind sends a Flush message, which has no response, if a query is pending and all earlier data was
// acknowledged. This gives the server's kernel new data to acknowledge. Otherwise, Unacknowledged could not
// detect a host that failed after it had acknowledged the query.
func (c *Conn) Remind() {
	if waits, known := unacknowledged(c.raw); !known || waits || c.Question().Asked.IsZero() {
		return
	}
	flush, err := (&pgproto3.Flush{}).Encode(nil)
	if err != nil {
		panic("BUG: a Flush message cannot be encoded: " + err.Error())
	}
	c.withLock(func() { c.mu.sent = time.Now() })
	_, _ = c.pg.Conn().Write(flush) // the goroutine that reads the response will see any error
}

// Unacknowledged returns how long the last write for the pending query has gone without a TCP acknowledgment.
// It returns 0 if no query is pending, all data was acknowledged, or the state is unknown.
func (c *Conn) Unacknowledged() time.Duration {
	c.mu.Lock()
	asked, sent := c.mu.Asked, c.mu.sent
	c.mu.Unlock()
	if waits, _ := unacknowledged(c.raw); !waits || asked.IsZero() {
		return 0
	}
	return time.Since(sent)
}
