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
	watchCheckInterval = 10 * time.Second
	// watchRetry is the wait after a connection that was lost or refused; it doubles with each
	// one, up to maxWatchRetry.
	watchRetry    = 100 * time.Millisecond
	maxWatchRetry = time.Minute
	// watchAway is the wait after a connection that had to make way for DROP DATABASE or the like:
	// that fails while others are connected, and lets nobody in once it has begun.
	watchSuspendTime = time.Second
	// watchAnswer bounds each question to the server.
	watchQueryTimeout = 5 * time.Second
)

// ddlWatch listens on the primary for the DDL of each database in use, which may go past the
// proxy, and makes void what was proven before. It needs the event trigger of DDLTriggerSQL.
type ddlWatch struct {
	open       func(ctx context.Context, database string) (*ddlListener, error)
	changed    func() <-chan struct{} // closed when there may be another primary
	needed     func() bool            // reports whether anything depends on the schema
	user       func() string          // the monitor role, which a reload can change
	log        *slog.Logger
	requests   chan *databaseCatalog
	lastConnID atomic.Uint64 // connection

	warnedFull atomic.Bool // the log has said that more than maxWatched databases are in use

	mu struct {
		sync.Mutex
		problems map[string]watchProblem                      // by database
		cancels  map[*databaseCatalog]context.CancelCauseFunc // of the connections
	}
}

// ddlListener is a connection that listens for the DDL of one database.
type ddlListener struct {
	// complete asks whether the event trigger is there and tells of everything.
	triggerInstalled func(ctx context.Context) (bool, error)
	// next waits for DDL and returns what the event trigger says of it: ddlNewSettings or nothing.
	next  func(ctx context.Context) (payload string, err error)
	close func()
}

func newDDLWatch(open func(ctx context.Context, database string) (*ddlListener, error), c Cluster, needed func() bool, user func() string, log *slog.Logger) *ddlWatch {
	w := &ddlWatch{open: open, changed: c.Changed, needed: needed, user: user, log: log, requests: make(chan *databaseCatalog, maxWatched)}
	w.mu.problems, w.mu.cancels = make(map[string]watchProblem), make(map[*databaseCatalog]context.CancelCauseFunc)
	return w
}

// want has a database watched that is in use, and reports that it will be. It does not block.
func (w *ddlWatch) request(d *databaseCatalog) bool {
	if d.watching.Load() {
		return true
	}
	if !w.needed() {
		return false
	}
	select {
	case w.requests <- d:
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
		case d := <-w.requests:
			if d.watching.Load() {
				continue
			}
			select {
			case places <- struct{}{}:
			default:
				w.setProblem(d.database, watchLimitReached)
				d.listenerAbsent()
				continue
			}
			d.watching.Store(true)
			wg.Go(func() {
				w.watchDatabase(ctx, d)
				d.watching.Store(false)
				<-places
			})
		}
	}
}

// errAway tells that a connection was closed by makeWay.
var errWatchSuspended = errors.New("the connection has made way for a change of the databases")

// makeWay closes all connections for watchAway. It does not block.
func (w *ddlWatch) suspend() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, end := range w.mu.cancels {
		end(errWatchSuspended)
	}
}

// madeWay reports that a connection was closed by makeWay, or by an administrator, who often drops
// the database next.
func wasSuspended(err error) bool {
	ended, ok := errors.AsType[*pgconn.PgError](err)
	return errors.Is(err, errWatchSuspended) || ok && ended.Code == pgerrcode.AdminShutdown
}

// errUnused tells that nobody has used a database for watchIdle.
var errUnused = errors.New("the database is not in use")

// follow watches one database until it is dropped or not used any more. After a connection that was
// lost anything may have changed.
func (w *ddlWatch) watchDatabase(ctx context.Context, d *databaseCatalog) {
	for retry := watchRetry; ; retry = min(2*retry, maxWatchRetry) {
		changed := w.changed()
		listened, err := w.listen(ctx, d)
		if ctx.Err() != nil || errors.Is(err, errUnused) || d.unused() {
			d.listenerAbsent()
			return
		}
		d.listenerLost()
		switch {
		case backend.NoDatabase(err): // it was dropped
			w.mu.Lock()
			delete(w.mu.problems, d.database)
			w.mu.Unlock()
			d.listenerAbsent()
			d.invalidate(false) // what reads its catalog forgets it
			return
		case backend.RefusesRole(err):
			w.setProblem(d.database, watchNoConnect)
			d.listenerAbsent()
		}
		if listened {
			retry = watchRetry
		}
		w.log.Debug("connection that listens for DDL has ended", "database", d.database, "error", err)
		wait := retry
		if wasSuspended(err) {
			wait = max(wait, watchSuspendTime)
		}
		select {
		case <-time.After(wait):
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// listen does so on one connection, until that ends. listened: it could be used.
func (w *ddlWatch) listen(ctx context.Context, d *databaseCatalog) (listened bool, err error) {
	ctx, end := context.WithCancelCause(ctx)
	w.mu.Lock()
	w.mu.cancels[d] = end
	w.mu.Unlock()
	defer func() {
		if cause := context.Cause(ctx); cause != nil {
			err = cause
		}
		w.mu.Lock()
		delete(w.mu.cancels, d)
		w.mu.Unlock()
		end(nil)
	}()
	l, err := w.open(ctx, d.database)
	if err != nil {
		return false, err
	}
	defer l.close()
	for reporting := false; ; {
		complete, err := l.triggerInstalled(ctx)
		if err != nil {
			return listened, err
		}
		listened = true
		switch {
		case complete && !reporting:
			w.setProblem(d.database, watchOK)
			d.setListener(w.lastConnID.Add(1))
		case !complete:
			d.listenerAbsent()
			w.setProblem(d.database, watchNoTrigger)
		}
		reporting = complete
		within, cancel := context.WithTimeout(ctx, watchCheckInterval)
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
	conn, err := to.OpenMonitor(ctx, b, t, database, watchQueryTimeout)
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
		triggerInstalled: func(ctx context.Context) (complete bool, err error) {
			ctx, cancel := context.WithTimeout(ctx, watchQueryTimeout)
			defer cancel()
			return complete, conn.QueryRow(ctx, ddlTriggerQuery).Scan(&complete)
		},
		next: func(ctx context.Context) (payload string, err error) {
			n, err := conn.WaitForNotification(ctx)
			if err != nil {
				return "", fmt.Errorf("wait for DDL: %w", err)
			}
			return n.Payload, nil
		},
		close: conn.Close,
	}, nil
}
