package catalog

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
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

const (
	// maxWatched limits the number of databases that are watched for DDL. Each needs one server connection.
	maxWatched = 16
	// For crowdedTime after all maxWatched places were taken, only one watch begins in each crowdedPace. Otherwise
	// databases with short sessions would take turns all the time, each with a login for its listener and one for a load.
	crowdedTime, crowdedPace = time.Minute, 5 * time.Second
	// watchCheckInterval is how often the connection and the event trigger are checked. Polling is needed
	// because disabling an event trigger causes no notification.
	watchCheckInterval = 10 * time.Second
	// watchRetry is the initial delay before reconnecting after a lost or refused connection. It doubles with
	// each failure, up to maxWatchRetry.
	watchRetry    = 100 * time.Millisecond
	maxWatchRetry = time.Minute
	// watchSuspendTime is the delay before reconnecting after a connection that listened for DDL was closed
	// to let DROP DATABASE or a similar command run. Such a command fails while other sessions are connected.
	// The delay gives it time to start, after which it blocks new connections itself.
	watchSuspendTime = time.Second
	// watchQueryTimeout is the timeout for each query on a listening connection.
	watchQueryTimeout = 5 * time.Second
)

// Watch listens on the primary for DDL in each database in use, and invalidates that database's catalog.
// This catches DDL that does not pass through this member. It requires the event triggers of TriggerSQL.
type Watch struct {
	cache      *Cache
	open       func(ctx context.Context, database string) (*Listener, error)
	changed    func() <-chan struct{} // returns a channel that is closed when the primary may have changed
	needed     func() bool            // reports whether routing or pooling depends on the schema
	user       func() string          // returns the monitor role, which a reload can change
	log        *slog.Logger
	requests   chan *Entry
	lastConnID atomic.Uint64 // ID of the most recent listening connection

	warnedFull atomic.Bool // true after the warning that more than maxWatched databases are in use
	yielded    sync.Map    // maps the argument of Yield to the monotonic time of its last call

	mu struct {
		sync.Mutex
		// for each database, the function that closes its listening connection
		cancels map[*Entry]context.CancelCauseFunc
	}
}

// Listener is a connection that listens for the DDL of one database.
type Listener struct {
	// triggerInstalled queries whether the event triggers exist and report all DDL.
	triggerInstalled func(ctx context.Context) (bool, error)
	// next waits for a DDL notification and returns its payload, which is ddlNewSettings or empty.
	next  func(ctx context.Context) (payload string, err error)
	close func()
}

// NewWatch returns a Watch for the databases of cache, and makes cache ask it to watch those that are in use.
func NewWatch(cache *Cache, open func(ctx context.Context, database string) (*Listener, error), changed func() <-chan struct{}, needed func() bool, user func() string, log *slog.Logger) *Watch {
	w := &Watch{cache: cache, open: open, changed: changed, needed: needed, user: user, log: log, requests: make(chan *Entry, maxWatched)}
	w.mu.cancels = make(map[*Entry]context.CancelCauseFunc)
	cache.Watch = w.Request
	return w
}

// Request asks for a database to be watched, and reports whether it is watched already or the request was
// queued. It does not block.
func (w *Watch) Request(d *Entry) bool {
	if d.watching.Load() {
		return true
	}
	if !w.needed() {
		return false
	}
	select {
	case w.requests <- d:
		return true
	default: // the queue is full; the next use of the database repeats the request
		return false
	}
}

// Run watches the requested databases until ctx is canceled.
func (w *Watch) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	watches := make(places, maxWatched)
	var lastFull, lastStart time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case d := <-w.requests:
			if d.watching.Load() {
				continue
			}
			full := len(watches) == maxWatched
			if full {
				lastFull = time.Now()
			}
			if full || time.Since(lastFull) < crowdedTime && time.Since(lastStart) < crowdedPace {
				w.setProblem(d, watchLimitReached)
				d.listenerAbsent()
				continue
			}
			watches <- struct{}{}
			lastStart = time.Now()
			watching, stop := context.WithCancel(ctx)
			d.stopWatching.Store(&stop)
			d.watching.Store(true)
			wg.Go(func() {
				defer stop()
				dropped := w.watchDatabase(watching, d)
				if watches.release(); dropped {
					d.watching.Store(false)
				} else {
					d.rest()
				}
			})
		}
	}
}

// wasSuspended reports whether err means that the connection was closed by suspend, or terminated by an
// administrator, who often drops the database next.
func wasSuspended(err error) bool {
	ended, ok := errors.AsType[*pgconn.PgError](err)
	return errors.Is(err, errWatchSuspended) || ok && ended.Code == pgerrcode.AdminShutdown
}

// errUnused means that no session has used the database for watchIdle.
var errUnused = errors.New("the database is not in use")

// watchDatabase listens for DDL in one database until the database is dropped or falls out of use, or ctx is
// canceled. It reconnects after errors, and assumes that the schema may have changed while it was disconnected.
func (w *Watch) watchDatabase(ctx context.Context, d *Entry) (dropped bool) {
	for retry := watchRetry; ; retry = min(2*retry, maxWatchRetry) {
		changed := w.changed()
		listened, err := w.listen(ctx, d)
		if ctx.Err() != nil || errors.Is(err, errUnused) || d.unused() {
			return false
		}
		if full, ok := errors.AsType[*pgconn.PgError](err); ok && full.Code == pgerrcode.TooManyConnections || errors.Is(err, errNoRoom) {
			if watchProblem(d.problem.Load()) <= watchOK {
				w.setProblem(d, watchNoRoom)
			}
			d.listenerAbsent()
			retry = min(retry, watchCheckInterval)
		}
		d.listenerLost()
		switch {
		case errors.Is(err, errNoTrigger): // listen has waited
			retry = watchRetry
			continue
		case backend.NoDatabase(err): // the database was dropped
			d.problem.Store(uint32(watchUntried))
			d.listenerAbsent()
			d.Invalidate(false) // triggers a load, which fails and drops the cached catalog
			return true
		case backend.RefusesRole(err):
			w.setProblem(d, watchNoConnect)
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
			return false
		}
	}
}

// listen opens one connection and handles its DDL notifications until the connection ends. listened is true
// if the query that checks the event triggers ran without error at least once.
// Without the triggers, listen closes the connection and returns when the next check is due.
func (w *Watch) listen(ctx context.Context, d *Entry) (listened bool, err error) {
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
	if w.yields(d) {
		return false, errNoRoom
	}
	if listened, err = w.receive(ctx, d); errors.Is(err, errNoTrigger) {
		sleep.For(ctx, watchCheckInterval)
	}
	return listened, err
}

// receive is the part of listen that has a connection.
func (w *Watch) receive(ctx context.Context, d *Entry) (listened bool, err error) {
	l, err := w.open(ctx, d.database)
	if err != nil {
		return false, err
	}
	defer l.close()
	for ; ; listened = true {
		switch complete, err := l.triggerInstalled(ctx); {
		case err != nil:
			return listened, err
		case !complete:
			d.listenerAbsent()
			w.setProblem(d, watchNoTrigger)
			return true, errNoTrigger
		case !listened:
			w.setProblem(d, watchOK)
			d.setListener(w.lastConnID.Add(1))
		}
		within, cancel := context.WithTimeout(ctx, watchCheckInterval)
		what, err := l.next(within)
		late := within.Err() != nil
		cancel()
		switch {
		case err == nil:
			d.Invalidate(what == ddlNewSettings)
			w.log.Debug("the schema has changed", "database", d.database, "told", what)
		case !late || ctx.Err() != nil:
			return true, err
		case d.unused():
			return true, errUnused
		}
	}
}

var errPrimaryDown = errors.New("the primary is down")

// OpenListener connects to the primary as the monitor role and starts listening for DDL. It fails at once if the
// primary is down, because the catalog of a waking database is not loaded until this attempt has ended.
func OpenListener(ctx context.Context, to *backend.Connector, b cluster.Backend, t backend.Term, database string) (*Listener, error) {
	if b.Status == cluster.StatusDown {
		return nil, errPrimaryDown
	}
	conn, err := to.OpenMonitor(ctx, b, t, database, watchQueryTimeout)
	if err != nil {
		return nil, err
	}
	// Disable idle_session_timeout. A plain SET would fail on PostgreSQL 13, which lacks that setting, so the
	// query looks it up in pg_settings.
	if _, err := conn.PgConn().Exec(ctx, "SELECT set_config(name, '0', false) FROM pg_settings WHERE name = 'idle_session_timeout';"+
		"LISTEN "+ddlChannel).ReadAll(); err != nil {
		conn.Close()
		return nil, fmt.Errorf("listen for DDL: %w", err)
	}
	return &Listener{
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
