package ledger

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/notify"
)

// Table creates the table that holds the rows of all writers. Because of its primary key, an insert that is
// executed twice fails and leaves a ghost. In a table without the key, it leaves a duplicated row.
const Table = `CREATE TABLE IF NOT EXISTS rows (writer text, id bigint, at timestamptz DEFAULT clock_timestamp(), PRIMARY KEY (writer, id))`

// insert adds a row and returns the server's address and timeline, so that a lost row can be traced to the
// server that acknowledged it. The address is empty on a Unix socket.
const insert = `INSERT INTO rows (writer, id) VALUES ($1, $2)
RETURNING coalesce(host(inet_server_addr()), '') || '/' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)`

// Connect opens a connection to a database that has the Table.
type Connect func(context.Context) (*pgx.Conn, error)

// Options describe a Writer.
type Options struct {
	Name    string // identifies the writer's rows, and must be unique in the table
	Connect Connect
	Every   time.Duration // interval between inserts
	// Timeout is the time after which the writer abandons an insert and reconnects. A writer that is stopped lets
	// such an insert finish. If Timeout is zero, only stopping ends an insert, which is then not recorded.
	Timeout time.Duration
	// RetryAfter is the delay after a failed login. Zero means 20 ms.
	RetryAfter time.Duration
	// SessionRows is the number of rows after which the writer reconnects, or 0 if it keeps its session.
	SessionRows int64
}

// Writer inserts numbered rows one at a time, and never repeats a number. Like an application, it keeps its
// connection as long as possible and reconnects immediately if the connection is lost.
type Writer struct {
	options Options
	timeout atomic.Int64 // the current Options.Timeout

	mu struct {
		sync.Mutex
		rows     []Row
		sessions int // number of successful logins, including the first
		refused  []string
	}
	changed notify.Notifier // notified after each insert and each login
}

// NewWriter returns a Writer that does not write yet.
func NewWriter(o Options) *Writer {
	w := &Writer{options: o}
	w.SetTimeout(o.Timeout)
	return w
}

// Name returns Options.Name.
func (w *Writer) Name() string { return w.options.Name }

// SetTimeout replaces Options.Timeout for the following inserts.
func (w *Writer) SetTimeout(d time.Duration) { w.timeout.Store(int64(d)) }

// Start calls Run in a goroutine. The returned function stops the writer and waits for it, and may be called
// more than once.
func (w *Writer) Start(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { w.Run(ctx) })
	return func() { cancel(); running.Wait() }
}

// Run inserts rows until ctx is canceled.
func (w *Writer) Run(ctx context.Context) {
	tick := time.NewTicker(w.options.Every)
	defer tick.Stop()
	var conn *pgx.Conn
	defer func() { HangUp(conn) }()
	for id := int64(1); ctx.Err() == nil; id++ {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if conn == nil || conn.IsClosed() {
			if conn = w.connect(ctx); conn == nil {
				return
			}
		}
		w.write(ctx, conn, id)
		if n := w.options.SessionRows; n > 0 && id%n == 0 {
			HangUp(conn)
		}
	}
}

// HangUp closes a connection, waiting at most a second. It does nothing if conn is nil.
func HangUp(conn *pgx.Conn) {
	if conn == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = conn.Close(ctx) // the outcome of every statement is already known
}

// connect retries until a login succeeds. It returns nil if ctx is canceled.
func (w *Writer) connect(ctx context.Context) *pgx.Conn {
	for ctx.Err() == nil {
		conn, err := w.options.Connect(ctx)
		if err == nil {
			w.note(func() { w.mu.sessions++ })
			return conn
		}
		if ctx.Err() == nil {
			w.note(func() { w.mu.refused = append(w.mu.refused, time.Now().Format(stamp+" ")+err.Error()) })
		}
		select {
		case <-ctx.Done():
		case <-time.After(cmp.Or(w.options.RetryAfter, 20*time.Millisecond)):
		}
	}
	return nil
}

// write inserts one row and records the outcome.
func (w *Writer) write(ctx context.Context, conn *pgx.Conn, id int64) {
	timeout := time.Duration(w.timeout.Load())
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), timeout)
		defer cancel()
	}
	row := Row{Writer: w.Name(), ID: id, Sent: time.Now()}
	row.Err = conn.QueryRow(ctx, insert, row.Writer, id).Scan(&row.Server)
	row.Done, row.Outcome = time.Now(), OutcomeOf(row.Err)
	if stopped := timeout == 0 && ctx.Err() != nil; row.Err == nil || !stopped {
		w.note(func() { w.mu.rows = append(w.mu.rows, row) })
	}
}

func (w *Writer) note(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change()
	w.changed.Notify()
}

// Attempts returns all attempted inserts so far.
func (w *Writer) Attempts() []Row {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.mu.rows)
}

// Acked returns the rows that have been acknowledged so far.
func (w *Writer) Acked() []Row {
	return slices.DeleteFunc(w.Attempts(), func(r Row) bool { return r.Outcome != Acked })
}

// Rows returns the attempts, the number of sessions that the writer has opened, and the errors of its failed logins.
func (w *Writer) Rows() (rows []Row, sessions int, refused []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.mu.rows), w.mu.sessions, slices.Clone(w.mu.refused)
}

// Await waits until the attempts recorded so far satisfy ok. It does not poll, so callers can measure when it
// returns.
func (w *Writer) Await(ctx context.Context, what string, ok func([]Row) bool) error {
	for {
		w.mu.Lock()
		rows, changed := slices.Clip(w.mu.rows), w.changed.Next()
		w.mu.Unlock()
		if ok(rows) {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait until %s: %w; %s", what, ctx.Err(), w.describe())
		case <-changed:
		}
	}
}

// AwaitAcked waits until count rows that were sent after the given time have been acknowledged.
func (w *Writer) AwaitAcked(ctx context.Context, after time.Time, count int) error {
	return w.Await(ctx, fmt.Sprintf("%d rows are acknowledged", count), func(rows []Row) bool {
		n := 0
		for _, r := range slices.Backward(rows) {
			if !r.Sent.After(after) {
				break
			}
			if r.Outcome == Acked {
				n++
			}
		}
		return n >= count
	})
}

// describe summarizes the writer's progress for an error message.
func (w *Writer) describe() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	var b strings.Builder
	fmt.Fprintf(&b, "writer %s has %d rows and %d sessions", w.Name(), len(w.mu.rows), w.mu.sessions)
	if n := len(w.mu.rows); n > 0 {
		last := w.mu.rows[n-1]
		fmt.Fprintf(&b, ", the last row %d of %s: %v", last.ID, last.Done.Format(stamp), last.Err)
	}
	if n := len(w.mu.refused); n > 0 {
		fmt.Fprintf(&b, "; %d connections refused, the last: %s", n, w.mu.refused[n-1])
	}
	return b.String()
}

// Exec runs statements on a connection of their own.
func (c Connect) Exec(ctx context.Context, sql string) error {
	conn, err := c(ctx)
	if err != nil {
		return err
	}
	defer HangUp(conn)
	_, err = conn.Exec(ctx, sql)
	return err
}

// Query runs a query that returns one text value, on a connection of its own.
func (c Connect) Query(ctx context.Context, sql string) (value string, err error) {
	conn, err := c(ctx)
	if err != nil {
		return "", err
	}
	defer HangUp(conn)
	err = conn.QueryRow(ctx, sql).Scan(&value)
	return value, err
}

// Account reads the writer's stored rows and calls Judge. The function query must reach the primary, directly or
// through pgproxy; Connect.Query is one such function.
func (w *Writer) Account(ctx context.Context, query func(context.Context, string) (string, error), since time.Time) (Account, error) {
	rows := w.Attempts() // before the query, so that a row that is acknowledged later does not appear lost
	text, err := query(ctx, "/* pgproxy: primary */ SELECT coalesce(string_agg(id::text, ' '), '') FROM rows WHERE writer = '"+w.Name()+"'")
	if err != nil {
		return Account{}, fmt.Errorf("read rows: %w", err)
	}
	var stored []int64
	for word := range strings.FieldsSeq(text) {
		id, err := strconv.ParseInt(word, 10, 64)
		if err != nil {
			return Account{}, fmt.Errorf("read rows: %w", err)
		}
		stored = append(stored, id)
	}
	a := Judge(rows, stored, since)
	_, sessions, refused := w.Rows()
	a.Sessions, a.Refused = max(0, sessions-1), refused
	return a, nil
}
