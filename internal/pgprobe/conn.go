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

// ErrEnded is returned for a question that comes when the connection has ended.
var ErrEnded = errors.New("the connection to the server has ended")

// Conn is a connection that is kept. Its methods may be called by anybody at any time.
type Conn struct {
	pg        *pgconn.PgConn // of run
	raw       net.Conn
	questions chan *question // of no place: one that is taken is asked at once
	closed    chan struct{}  // closed by Close
	done      chan struct{}  // closed when run has returned
	closeOnce sync.Once

	mu struct {
		sync.Mutex
		Question
		sent time.Time // of the first bytes that may not be acknowledged
	}
}

// Question is what is known of the question under way.
type Question struct {
	Asked    time.Time // zero: none is under way
	Begun    bool      // the server process has answered that it is there and works on it
	Answered time.Time // when the server answered last, the login included
}

// question is one that Exec was called with.
type question struct {
	ctx     context.Context
	sql     string
	results []*pgconn.Result
	err     error
	done    chan struct{}
}

// Keep takes over a connection that Login has opened. ended is called when it breaks while no
// question is under way: the server may be gone. nil: nobody wants to know.
func Keep(pg *pgconn.PgConn, raw net.Conn, ended func()) *Conn {
	c := &Conn{
		pg: pg, raw: raw,
		questions: make(chan *question), closed: make(chan struct{}), done: make(chan struct{}),
	}
	c.mu.Answered = time.Now()
	go c.run(ended)
	return c
}

// PID returns the number that the server's process has on the server's host.
func (c *Conn) PID() int { return int(c.pg.PID()) }

// RemoteAddr returns the address of the server.
func (c *Conn) RemoteAddr() net.Addr { return c.raw.RemoteAddr() }

// Ended reports whether the connection is there no more.
func (c *Conn) Ended() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// Question returns what is known of the question under way.
func (c *Conn) Question() Question {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.Question
}

// Exec runs statements by the simple protocol and returns their results. It waits for a
// question that is under way first. When ctx ends the question goes on without its caller.
func (c *Conn) Exec(ctx context.Context, sql string) ([]*pgconn.Result, error) {
	q := &question{ctx: ctx, sql: sql, done: make(chan struct{})}
	select {
	case c.questions <- q:
	case <-c.done:
		return nil, ErrEnded
	default:
		c.Remind()
		select {
		case c.questions <- q:
		case <-c.done:
			return nil, ErrEnded
		case <-ctx.Done():
			return nil, fmt.Errorf("wait for the answer to an earlier question: %w", ctx.Err())
		}
	}
	select {
	case <-q.done:
		return q.results, q.err
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for an answer: %w", ctx.Err())
	}
}

// Close ends the connection and whatever runs on it, and waits for that.
func (c *Conn) Close() {
	c.closeOnce.Do(func() {
		close(c.closed)
		if !c.Question().Asked.IsZero() {
			_ = c.raw.Close() // nobody wants the answer; else run says goodbye to the server
		}
	})
	<-c.done
}

// run asks one question after the other until the connection ends.
func (c *Conn) run(ended func()) {
	defer close(c.done)
	for q := c.next(); q != nil; q = c.next() {
		c.answer(q)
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

// next waits for a question; nil: the connection has ended. It watches the connection
// meanwhile, so that the end of the server is known when it happens.
func (c *Conn) next() *question {
	if c.pg.IsClosed() {
		return nil
	}
	watch, stop := context.WithCancel(context.Background())
	defer stop()
	var q *question
	taken := make(chan struct{})
	go func() {
		defer close(taken)
		defer stop()
		select {
		case q = <-c.questions:
		case <-c.closed:
		case <-watch.Done():
		}
	}()
	for watch.Err() == nil && !c.pg.IsClosed() {
		// Returns for each notification, which nobody sends, or an error.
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

// answer asks a question and waits for its answer, for as long as the connection lasts.
func (c *Conn) answer(q *question) {
	defer close(q.done)
	if q.err = q.ctx.Err(); q.err != nil {
		return
	}
	c.note(func() {
		c.mu.Asked, c.mu.Begun = time.Now(), false
		c.mu.sent = c.mu.Asked
	})
	defer c.note(func() {
		if c.mu.Asked = (time.Time{}); !c.pg.IsClosed() {
			c.mu.Answered = time.Now()
		}
	})
	select {
	case <-c.closed: // Close may have seen no question to end
		q.err = ErrEnded
		return
	default:
	}
	// An error of the server is an answer, too.
	_, q.err = c.pg.Exec(context.Background(), "").ReadAll()
	if q.err == nil {
		c.note(func() { c.mu.Begun, c.mu.Answered = true, time.Now() })
		q.results, q.err = c.pg.Exec(context.Background(), q.sql).ReadAll()
	}
	cleanError(q.err)
}

func (c *Conn) note(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

// Remind sends the server something that has no answer while a question is under way: a
// host that was lost after it had acknowledged the question would have nothing more to
// acknowledge.
func (c *Conn) Remind() {
	if waits, known := unacknowledged(c.raw); !known || waits || c.Question().Asked.IsZero() {
		return
	}
	flush, err := (&pgproto3.Flush{}).Encode(nil)
	if err != nil {
		panic("BUG: a Flush message cannot be encoded: " + err.Error())
	}
	c.note(func() { c.mu.sent = time.Now() })
	_, _ = c.pg.Conn().Write(flush) // an error shows where the answer is read
}

// Unacknowledged returns for how long the kernel of the server's host has not acknowledged what was
// sent to it; 0: it has, or nobody can tell.
func (c *Conn) Unacknowledged() time.Duration {
	c.mu.Lock()
	asked, sent := c.mu.Asked, c.mu.sent
	c.mu.Unlock()
	if waits, _ := unacknowledged(c.raw); !waits || asked.IsZero() {
		return 0
	}
	return time.Since(sent)
}
