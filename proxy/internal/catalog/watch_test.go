package catalog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/lb/lbtest"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// watchTest is a Watch with fake connections that the test controls.
type watchTest struct {
	*Watch
	catalogs *Cache
	opened   atomic.Int32
	refusal  atomic.Pointer[pgconn.PgError]
	complete atomic.Bool
	behind   atomic.Bool // makes catalog loads report that they came from a standby
	told     chan error  // results for Listener.next
}

// newWatchTest runs a Watch in the current synctest bubble until the test ends.
func newWatchTest(t *testing.T) *watchTest {
	w := &watchTest{told: make(chan error)}
	w.complete.Store(true)
	log := slog.New(slog.DiscardHandler)
	w.Watch = &Watch{
		changed: func() <-chan struct{} { return nil }, needed: func() bool { return true }, user: func() string { return "pgproxy" }, log: log,
		requests: make(chan *Entry, maxWatched),
		open: func(context.Context, string) (*Listener, error) {
			w.opened.Add(1)
			if err := w.refusal.Load(); err != nil {
				return nil, err
			}
			return &Listener{
				triggerInstalled: func(context.Context) (bool, error) { return w.complete.Load(), nil },
				next: func(ctx context.Context) (told string, err error) {
					select {
					case err := <-w.told:
						return "", err
					case <-ctx.Done():
						return "", ctx.Err()
					}
				},
				close: func() {},
			}, nil
		},
	}
	w.mu.cancels = make(map[*Entry]context.CancelCauseFunc)
	w.catalogs = NewCache(lb.Default(), func(context.Context, string) (*lb.Catalog, bool, error) {
		return lbtest.Catalog(lbtest.Schema{}), w.behind.Load(), nil
	}, log)
	w.cache, w.catalogs.Watch = w.catalogs, w.Request
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(func() { cancel(); synctest.Wait() })
	go w.Run(ctx)
	go w.catalogs.Run(ctx)
	return w
}

// use simulates a statement in the database, which causes its catalog to be loaded.
func (w *watchTest) use(database string) *Entry {
	d := entry(w.catalogs, database)
	d.Get(monotonic.Now())
	advance(time.Second)
	return d
}

// TestFirstSession checks that listening starts before the first catalog load. Otherwise DDL between the two
// would be missed.
func TestFirstSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatchTest(t)
		d := entry(w.catalogs, "app")
		d.AwaitFirstLoad(t.Context())
		if now := d.current.Load(); !proven(now) || d.attempts.Load() != 1 {
			t.Errorf("after %d readings: %+v", d.attempts.Load(), now)
		}

		w.refusal.Store(&pgconn.PgError{Code: pgerrcode.InsufficientPrivilege})
		begin := time.Now()
		d = entry(w.catalogs, "refused")
		d.AwaitFirstLoad(t.Context())
		if now := d.current.Load(); now.Catalog == nil || time.Since(begin) > 0 {
			t.Errorf("where nobody tells of DDL a session waited %v, %+v", time.Since(begin), now)
		}
	})
}

func TestWatchOfADatabase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatchTest(t)
		d := w.use("app")
		first := d.current.Load()
		if !proven(first) {
			t.Fatalf("not proven: %+v", first)
		}

		w.told <- nil
		synctest.Wait()
		if now := d.current.Load(); now.Trust != TrustChanged || now.Version == first.Version {
			t.Errorf("after DDL: %+v", now)
		}
		advance(time.Second)
		second := d.current.Load()
		if !proven(second) || second.Version == first.Version {
			t.Errorf("read again: %+v", second)
		}

		w.told <- errors.New("connection lost")
		synctest.Wait()
		if now := d.current.Load(); now.Trust != TrustListenerLost {
			t.Errorf("without a connection: %+v", now)
		}
		advance(time.Second)
		if now := d.current.Load(); !proven(now) || now.Version == second.Version || w.opened.Load() != 2 {
			t.Errorf("listening again by connection %d: %+v", w.opened.Load(), now)
		}

		w.complete.Store(false) // disable the trigger, which causes no notification
		advance(watchCheckInterval)
		if now := d.current.Load(); now.Trust != TrustUnwatched || len(w.Notices()) != 1 {
			t.Errorf("without the trigger: %+v, %q", now, w.Notices())
		}

		advance(watchIdle + watchCheckInterval)
		if d.watching.Load() {
			t.Error("a database that nobody uses is still watched")
		}
		w.complete.Store(true)
		w.opened.Store(0)
		if w.use("app"); w.opened.Load() != 1 || !proven(d.current.Load()) {
			t.Errorf("used again: %d connections, %+v", w.opened.Load(), d.current.Load())
		}
	})
}

// TestUnheardSettings checks that DDL missed while no connection listened is assumed to involve new settings,
// even if the next reported DDL does not. This lasts until a load that started after both.
func TestUnheardSettings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatchTest(t)
		d := w.use("app")
		load := w.catalogs.Load
		w.catalogs.Load = func(ctx context.Context, database string) (*lb.Catalog, bool, error) {
			<-time.After(2 * watchRetry)
			return load(ctx, database)
		}
		w.told <- errors.New("connection lost")
		advance(watchRetry + watchRetry/2) // the listener has reconnected, but the running load started earlier
		w.told <- nil
		for _, when := range []string{"told of DDL", "read meanwhile"} {
			synctest.Wait()
			if now := d.current.Load(); now.Trust != TrustNewSettings {
				t.Errorf("%s: %+v", when, now)
			}
			advance(watchRetry)
		}
		if advance(time.Second); !proven(d.current.Load()) {
			t.Errorf("read again: %+v", d.current.Load())
		}
	})
}

// TestStandbyProvesNothing checks that a catalog loaded from a standby, because the primary was full, does
// not get TrustProven. The standby may not have replayed the reported DDL.
func TestStandbyProvesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatchTest(t)
		d := w.use("app")
		w.behind.Store(true)
		w.told <- nil
		advance(time.Second)
		if now := d.current.Load(); now.Trust != TrustUnwatched {
			t.Errorf("read from a standby: %+v", now)
		}
		w.behind.Store(false)
		advance(unwatchedRefresh)
		if w.use("app"); !proven(d.current.Load()) {
			t.Errorf("read from the primary again: %+v", d.current.Load())
		}
	})
}

// TestSlowCatalog checks that a load that times out counts as a failure and is retried with increasing
// delays.
func TestSlowCatalog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatchTest(t)
		var readings atomic.Int32
		w.catalogs.Load = func(ctx context.Context, _ string) (*lb.Catalog, bool, error) {
			readings.Add(1)
			<-ctx.Done()
			return nil, false, ctx.Err()
		}
		for range 1000 {
			w.use("app")
		}
		if n := readings.Load(); n > 12 {
			t.Errorf("%d readings in 1000 s", n)
		}
	})
}

// TestWatchMakesWay checks that the DDL listener stays disconnected long enough for DROP DATABASE, including
// after an administrator has terminated its connection.
func TestWatchMakesWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatchTest(t)
		d := w.use("app")
		for i, end := range []func(){
			func() { w.Suspend("app") },
			func() { w.told <- &pgconn.PgError{Code: pgerrcode.AdminShutdown} },
		} {
			end()
			advance(watchSuspendTime - time.Millisecond)
			if w.opened.Load() != int32(i+1) || proven(d.current.Load()) {
				t.Errorf("%d connections instead of %d, %+v", w.opened.Load(), i+1, d.current.Load())
			}
			advance(time.Second)
			if w.opened.Load() != int32(i+2) || !proven(d.current.Load()) {
				t.Errorf("afterwards %d connections, %+v", w.opened.Load(), d.current.Load())
			}
		}
	})
}

func TestWatchIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatchTest(t)
		for i := range maxWatched + 1 {
			w.use(strings.Repeat("x", i+1))
		}
		if n := w.Notices(); w.opened.Load() != maxWatched || len(n) != 1 || !strings.Contains(n[0], "16 other databases are being watched") {
			t.Errorf("%d connections, %q", w.opened.Load(), n)
		}
	})
}

func TestRefusedWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatchTest(t)
		w.refusal.Store(&pgconn.PgError{Code: pgerrcode.InsufficientPrivilege})
		monitor := "old"
		w.user = func() string { return monitor }
		d := w.use("my app")
		monitor = "the monitor" // simulates a reload that changes the monitor role
		const run = `pgproxy setup-sql --trigger-only --user 'the monitor' | psql -h PRIMARY -U postgres -d 'my app';`
		if n := w.Notices(); len(n) != 1 || !strings.Contains(n[0], run) {
			t.Errorf("notices: %q", n)
		}
		advance(10 * time.Minute)
		if w.opened.Load() > 25 {
			t.Errorf("%d logins in 10 minutes", w.opened.Load())
		}
		w.use("my app")
		w.refusal.Store(nil)
		advance(maxWatchRetry)
		if n := w.Notices(); len(n) > 0 || !proven(d.current.Load()) {
			t.Errorf("after the grant: %q, %+v", n, d.current.Load())
		}
	})
}

// TestDroppedDatabase checks that a dropped database is not queried again, does not delay other databases,
// and is removed from memory. An unused database is removed from memory too.
func TestDroppedDatabase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatchTest(t)
		load := w.catalogs.Load
		var loads atomic.Int32 // loads of the first database
		forgotten := make(map[string]bool)
		var forgetting sync.Mutex // each database is loaded in its own goroutine
		w.catalogs.Load = func(ctx context.Context, database string) (*lb.Catalog, bool, error) {
			if database == "dropped0" {
				loads.Add(1)
			}
			if err := w.refusal.Load(); err != nil {
				return nil, false, err
			}
			return load(ctx, database)
		}
		w.catalogs.OnForget = func(database string) {
			forgetting.Lock()
			defer forgetting.Unlock()
			forgotten[database] = true
		}
		const dropped = maxCatalogLoads + 1
		for i := range dropped {
			w.use(fmt.Sprint("dropped", i))
		}
		w.refusal.Store(&pgconn.PgError{Code: pgerrcode.InvalidCatalogName})
		for range dropped { // as DROP DATABASE ... WITH (FORCE) does
			w.told <- errors.New("terminated")
		}
		advance(time.Second)
		opened := w.opened.Load()
		advance(watchIdle / 2)
		if w.opened.Load() != opened || loads.Load() > 3 || len(forgotten) != dropped {
			t.Errorf("%d logins more, %d readings, forgotten: %v", w.opened.Load()-opened, loads.Load(), forgotten)
		}

		for range 8 { // clients keep trying to use the dropped databases
			for i := range dropped {
				w.use(fmt.Sprint("dropped", i))
			}
		}
		w.refusal.Store(nil)
		d, began := entry(w.catalogs, "new"), time.Now()
		d.AwaitFirstLoad(t.Context())
		if waited := time.Since(began); waited > 0 || d.current.Load().Catalog == nil {
			t.Errorf("another database's first session waited for %v", waited)
		}

		w.use("new")
		advance(watchIdle + 2*time.Minute)
		if d.current.Load().Catalog != nil || !forgotten["new"] {
			t.Errorf("kept although nobody uses it: %v", forgotten)
		}
		if w.use("new"); !proven(d.current.Load()) {
			t.Errorf("used again: %+v", d.current.Load())
		}
	})
}

// TestNoticesOfManyDatabases checks that databases with the same problem share a notice, and that names are
// sanitized.
func TestNoticesOfManyDatabases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatchTest(t)
		w.complete.Store(false)
		w.use("x\x1b[31m\nwarning: forged")
		if n := w.Notices(); len(n) != 1 || strings.ContainsAny(n[0], "\x1b\n") {
			t.Errorf("notices: %q", n)
		}
		for i := range 99 {
			w.use(fmt.Sprint("d", i))
		}
		if n := w.Notices(); len(n) != 2 || !strings.Contains(n[0], "16 databases") || !strings.Contains(n[1], "84 databases") {
			t.Errorf("notices: %q", n)
		}
	})
}
