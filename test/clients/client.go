package clients

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

const (
	// connectTimeout is the client-side timeout that docs/concepts.md recommends. A machine that stalls for
	// seconds would exceed it through no fault of pgproxy, so Options.Patient uses answerTimeout instead.
	connectTimeout = 3 * time.Second
	// reconnectPause is the delay before a client reconnects. It prevents a busy loop when connections are
	// refused.
	reconnectPause = 50 * time.Millisecond
	// answerTimeout is how long a client waits for a response before it abandons the connection. It is longer
	// than hold.timeout.
	answerTimeout = 40 * time.Second
	// idsEach is the size of the range of row IDs reserved for each client.
	idsEach = 1_000_000
)

// The clients of all drivers use this schema and these statements. The table "log" has no unique index, so
// that a duplicated write shows up as two rows.
const (
	schema = `CREATE TABLE IF NOT EXISTS items (id bigint PRIMARY KEY, v bigint NOT NULL);
CREATE TABLE IF NOT EXISTS log (id bigint NOT NULL, part int NOT NULL, client text NOT NULL);
CREATE INDEX IF NOT EXISTS log_id ON log (id);
CREATE TABLE IF NOT EXISTS tallies (client text PRIMARY KEY, n bigint NOT NULL);
INSERT INTO items SELECT n, n * 7 FROM generate_series(1, 1000) n ON CONFLICT DO NOTHING`

	sqlRead   = "SELECT v FROM items WHERE id = $1"
	sqlInsert = "INSERT INTO log (id, part, client) VALUES ($1, $2, $3)"
	sqlTally  = "INSERT INTO tallies (client, n) VALUES ($1, 1) ON CONFLICT (client) DO UPDATE SET n = tallies.n + 1"
	sqlNotify = "SELECT pg_notify('clients', $1)"

	itemCount  = 1000
	itemFactor = 7
)

// A share describes the clients that one driver runs.
type share struct {
	Kind         string  `json:"kind"`
	First        int     `json:"first"` // number of the first client
	Reads        int     `json:"reads"`
	Writes       int     `json:"writes"`
	Transactions int     `json:"transactions"`
	Listeners    int     `json:"listeners"`
	Notifiers    int     `json:"-"`       // only used with pgx
	Pace         float64 `json:"pace"`    // pause between a client's operations, in seconds
	Connect      int     `json:"connect"` // connection timeout, in seconds
}

// each calls f with the behavior and number of every client in the share.
func (s share) each(f func(behaviour string, number int)) {
	number := s.First
	for _, b := range []struct {
		behaviour string
		count     int
	}{{opRead, s.Reads}, {opWrite, s.Writes}, {opTransaction, s.Transactions}, {opListen, s.Listeners}, {opNotify, s.Notifiers}} {
		for range b.count {
			f(b.behaviour, number)
			number++
		}
	}
}

func clientName(kind, behaviour string, number int) string {
	return fmt.Sprintf("%s-%s-%d", kind, behaviour, number)
}

// names returns the names of the share's clients, except for listeners.
func (s share) names() []string {
	var all []string
	s.each(func(behaviour string, number int) {
		if behaviour != opListen {
			all = append(all, clientName(s.Kind, behaviour, number))
		}
	})
	return all
}

// connection is the interface through which the Go clients use pgx and psql.
type connection interface {
	exec(ctx context.Context, sql string, args ...any) error
	value(ctx context.Context, sql string, args ...any) (int64, error)
	closed() bool
	close()
}

// An sqlError is an error sent by the server or the proxy.
type sqlError struct{ state, text string }

func (e *sqlError) Error() string { return e.state + " " + e.text }

// stateOf returns the SQLSTATE of err, or "" if it has none.
func stateOf(err error) string {
	if e, ok := errors.AsType[*sqlError](err); ok {
		return e.state
	}
	return ""
}

// A client repeats one operation through pgx or psql. Listeners are a separate type.
type client struct {
	name      string
	behaviour string
	pace      time.Duration
	connect   func(context.Context) (connection, error)
	report    func(Event)

	conn connection
	next int64 // ID for the next write or notification
}

func newClient(s share, behaviour string, number int, connect func(context.Context) (connection, error), report func(Event)) *client {
	return &client{
		name: clientName(s.Kind, behaviour, number), behaviour: behaviour, pace: time.Duration(s.Pace * float64(time.Second)),
		connect: connect, report: report, next: int64(number)*idsEach + 1,
	}
}

// run repeats the client's operation until ctx is canceled. An operation in progress is allowed to finish.
func (c *client) run(ctx context.Context) {
	pause := time.NewTimer(rand.N(c.pace)) // Stagger the start of the clients.
	defer pause.Stop()
	defer func() {
		if c.conn != nil {
			c.conn.close()
		}
	}()
	for {
		select {
		case <-ctx.Done():
			return
		case <-pause.C:
		}
		answering, cancel := context.WithTimeout(context.WithoutCancel(ctx), answerTimeout)
		pause.Reset(c.step(answering))
		cancel()
	}
}

// step connects if necessary, and otherwise runs the client's operation once. It returns the delay before the
// next step.
func (c *client) step(ctx context.Context) time.Duration {
	if c.conn == nil {
		started := time.Now()
		conn, err := c.connect(ctx)
		c.record(opConnect, 0, started, err)
		if err != nil {
			return reconnectPause
		}
		c.conn = conn
		return 0
	}
	switch c.behaviour {
	case opRead:
		c.read(ctx)
	case opWrite:
		c.autocommit(ctx, sqlInsert, c.next, 1, c.name)
	case opNotify:
		c.autocommit(ctx, sqlNotify, fmt.Sprint(c.next))
	case opTransaction:
		c.transaction(ctx)
	default:
		panic("BUG: no behaviour " + c.behaviour)
	}
	if c.conn.closed() {
		c.conn.close()
		c.conn = nil
		return reconnectPause
	}
	return c.pace
}

// record reports the event for an operation that has just ended.
func (c *client) record(op string, id int64, started time.Time, err error) {
	now := time.Now()
	e := Event{At: unix(now), Seconds: now.Sub(started).Seconds(), Client: c.name, Op: op, ID: id, Failed: err != nil}
	if err != nil {
		e.Text, e.Dropped = err.Error(), c.conn != nil && c.conn.closed()
		if refusal, ok := errors.AsType[*sqlError](err); ok {
			e.State, e.Text = refusal.state, refusal.text
		}
	}
	c.report(e)
}

func (c *client) read(ctx context.Context) {
	id := rand.Int64N(itemCount) + 1
	started := time.Now()
	v, err := c.conn.value(ctx, sqlRead, id)
	if err == nil && v != id*itemFactor {
		err = fmt.Errorf("item %d is %d", id, v)
	}
	c.record(opRead, id, started, err)
}

// autocommit runs one statement outside a transaction block, reports it and advances the ID.
func (c *client) autocommit(ctx context.Context, sql string, args ...any) {
	started := time.Now()
	err := c.conn.exec(ctx, sql, args...)
	c.record(c.behaviour, c.next, started, err)
	c.advanceID(err)
}

// advanceID moves on to the next ID, unless err is SQLSTATE 40001. In that case the same ID is retried.
func (c *client) advanceID(err error) {
	if stateOf(err) != lostState {
		c.next++
	}
}

func (c *client) transaction(ctx context.Context) {
	started := time.Now()
	err := c.attempt(ctx)
	c.record(opTransaction, c.next, started, err)
	c.advanceID(err)
	if err == nil || c.conn.closed() {
		return
	}
	started = time.Now()
	c.record(opRollback, c.next, started, c.conn.exec(ctx, "ROLLBACK"))
}

func (c *client) attempt(ctx context.Context) error {
	for _, s := range []struct {
		sql  string
		args []any
	}{
		{sql: "BEGIN"},
		{sqlInsert, []any{c.next, 1, c.name}},
		{sqlTally, []any{c.name}},
	} {
		if err := c.conn.exec(ctx, s.sql, s.args...); err != nil {
			return err
		}
	}
	id := c.next%itemCount + 1
	if v, err := c.conn.value(ctx, sqlRead, id); err != nil {
		return err
	} else if v != id*itemFactor {
		return fmt.Errorf("item %d is %d", id, v)
	}
	if err := c.conn.exec(ctx, sqlInsert, c.next, 2, c.name); err != nil {
		return err
	}
	return c.conn.exec(ctx, "COMMIT")
}
