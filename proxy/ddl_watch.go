package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

const (
	// maxWatched bounds the databases that are watched, one connection each.
	maxWatched = 16
	// watchCheck is how often the connection and the event trigger are looked at: nobody
	// tells of an event trigger that was disabled.
	watchCheck = 10 * time.Second
	// watchRetry is the wait after a connection that was lost or refused; it doubles with each
	// one, up to maxWatchRetry.
	watchRetry    = 100 * time.Millisecond
	maxWatchRetry = time.Minute
	// watchAway is the wait after a connection that had to make way for DROP DATABASE or the like:
	// that fails while others are connected, and lets nobody in once it has begun.
	watchAway = time.Second
	// watchAnswer bounds each question to the server.
	watchAnswer = 5 * time.Second
)

// ddlWatch listens on the primary for the DDL of each database in use, which may go past the
// proxy, and makes void what was proven before. It needs the event trigger of DDLTriggerSQL.
type ddlWatch struct {
	open    func(ctx context.Context, database string) (*ddlListener, error)
	changed func() <-chan struct{} // closed when there may be another primary
	needed  func() bool            // reports whether anything depends on the schema
	user    func() string          // the monitor role, which a reload can change
	log     *slog.Logger
	wanted  chan *catalogOf
	last    atomic.Uint64 // connection

	warnedFull atomic.Bool // the log has said that more than maxWatched databases are in use

	mu struct {
		sync.Mutex
		lacks map[string]watchLack                   // by database
		ends  map[*catalogOf]context.CancelCauseFunc // of the connections
	}
}

// ddlListener is a connection that listens for the DDL of one database.
type ddlListener struct {
	// complete asks whether the event trigger is there and tells of everything.
	complete func(ctx context.Context) (bool, error)
	// next waits for DDL and returns what the event trigger says of it: ddlNewSettings or nothing.
	next  func(ctx context.Context) (told string, err error)
	close func()
}

func newDDLWatch(open func(ctx context.Context, database string) (*ddlListener, error), c Cluster, needed func() bool, user func() string, log *slog.Logger) *ddlWatch {
	w := &ddlWatch{open: open, changed: c.Changed, needed: needed, user: user, log: log, wanted: make(chan *catalogOf, maxWatched)}
	w.mu.lacks, w.mu.ends = make(map[string]watchLack), make(map[*catalogOf]context.CancelCauseFunc)
	return w
}

// want has a database watched that is in use, and reports that it will be. It does not block.
func (w *ddlWatch) want(d *catalogOf) bool {
	if d.followed.Load() {
		return true
	}
	if !w.needed() {
		return false
	}
	select {
	case w.wanted <- d:
		return true
	default: // it is made again with the next use
		return false
	}
}

// run watches databases until ctx ends.
func (w *ddlWatch) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	places := make(chan struct{}, maxWatched)
	for {
		select {
		case <-ctx.Done():
			return
		case d := <-w.wanted:
			if d.followed.Load() {
				continue
			}
			select {
			case places <- struct{}{}:
			default:
				w.lacks(d.database, lackPlace)
				d.unlistened()
				continue
			}
			d.followed.Store(true)
			wg.Go(func() {
				w.follow(ctx, d)
				d.followed.Store(false)
				<-places
			})
		}
	}
}

// errAway tells that a connection was closed by makeWay.
var errAway = errors.New("the connection has made way for a change of the databases")

// makeWay closes all connections for watchAway. It does not block.
func (w *ddlWatch) makeWay() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, end := range w.mu.ends {
		end(errAway)
	}
}

// madeWay reports that a connection was closed by makeWay, or by an administrator, who often drops
// the database next.
func madeWay(err error) bool {
	ended, ok := errors.AsType[*pgconn.PgError](err)
	return errors.Is(err, errAway) || ok && ended.Code == pgerrcode.AdminShutdown
}

// errUnused tells that nobody has used a database for watchIdle.
var errUnused = errors.New("the database is not in use")

// follow watches one database until it is dropped or not used any more. After a connection that was
// lost anything may have changed.
func (w *ddlWatch) follow(ctx context.Context, d *catalogOf) {
	for retry := watchRetry; ; retry = min(2*retry, maxWatchRetry) {
		changed := w.changed()
		listened, err := w.listen(ctx, d)
		if ctx.Err() != nil || errors.Is(err, errUnused) || d.unused() {
			d.unlistened()
			return
		}
		d.unheard()
		switch {
		case backend.NoDatabase(err): // it was dropped
			w.mu.Lock()
			delete(w.mu.lacks, d.database)
			w.mu.Unlock()
			d.unlistened()
			d.invalidate(false) // what reads its catalog forgets it
			return
		case backend.RefusesRole(err):
			w.lacks(d.database, lackConnect)
			d.unlistened()
		}
		if listened {
			retry = watchRetry
		}
		w.log.Debug("connection that listens for DDL has ended", "database", d.database, "error", err)
		wait := retry
		if madeWay(err) {
			wait = max(wait, watchAway)
		}
		select {
		case <-time.After(wait):
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// listen does so on one connection, until that ends. listened: it could be used.
func (w *ddlWatch) listen(ctx context.Context, d *catalogOf) (listened bool, err error) {
	ctx, end := context.WithCancelCause(ctx)
	w.mu.Lock()
	w.mu.ends[d] = end
	w.mu.Unlock()
	defer func() {
		if cause := context.Cause(ctx); cause != nil {
			err = cause
		}
		w.mu.Lock()
		delete(w.mu.ends, d)
		w.mu.Unlock()
		end(nil)
	}()
	l, err := w.open(ctx, d.database)
	if err != nil {
		return false, err
	}
	defer l.close()
	for told := false; ; {
		complete, err := l.complete(ctx)
		if err != nil {
			return listened, err
		}
		listened = true
		switch {
		case complete && !told:
			w.lacks(d.database, lackNothing)
			d.listen(w.last.Add(1))
		case !complete:
			d.unlistened()
			w.lacks(d.database, lackTrigger)
		}
		told = complete
		within, cancel := context.WithTimeout(ctx, watchCheck)
		what, err := l.next(within)
		late := within.Err() != nil
		cancel()
		switch {
		case err == nil:
			d.invalidate(what == ddlNewSettings)
			w.log.Debug("the schema has changed", "database", d.database, "told", what)
		case !late || ctx.Err() != nil:
			return true, err
		case d.unused():
			return true, errUnused
		}
	}
}

// openDDLListener opens a connection of the monitor to the primary that listens for DDL.
func openDDLListener(ctx context.Context, to *backend.Connector, b cluster.Backend, t backend.Term, database string) (*ddlListener, error) {
	conn, err := to.OpenMonitor(ctx, b, t, database, watchAnswer)
	if err != nil {
		return nil, err
	}
	// PostgreSQL 13 has no such timeout.
	if _, err := conn.PgConn().Exec(ctx, "SELECT set_config(name, '0', false) FROM pg_settings WHERE name = 'idle_session_timeout';"+
		"LISTEN "+ddlChannel).ReadAll(); err != nil {
		conn.Close()
		return nil, fmt.Errorf("listen for DDL: %w", err)
	}
	return &ddlListener{
		complete: func(ctx context.Context) (complete bool, err error) {
			ctx, cancel := context.WithTimeout(ctx, watchAnswer)
			defer cancel()
			return complete, conn.QueryRow(ctx, ddlTriggerQuery).Scan(&complete)
		},
		next: func(ctx context.Context) (told string, err error) {
			n, err := conn.WaitForNotification(ctx)
			if err != nil {
				return "", fmt.Errorf("wait for DDL: %w", err)
			}
			return n.Payload, nil
		},
		close: conn.Close,
	}, nil
}
