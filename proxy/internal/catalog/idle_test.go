package catalog

import (
	"context"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/lb/lbtest"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// TestIdleWatch checks when the watch of a database is closed, and how long the next session waits.
func TestIdleWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keep = 5 * time.Second
		w := newWatchTest(t)
		d := w.use("app")
		watchedAfter := func(idle time.Duration) bool {
			advance(idle)
			w.CloseIdle(keep)
			synctest.Wait()
			return d.watching.Load()
		}
		if d.Enter(); !watchedAfter(time.Minute) || w.catalogs.Idle(keep) {
			t.Error("a database with an idle session is not watched")
		}
		if d.Leave(); !watchedAfter(keep-time.Millisecond) || d.NeedsLoad() {
			t.Error("the watch was closed too early")
		}
		loads := d.Attempts()
		if watchedAfter(time.Millisecond) || !w.catalogs.Idle(keep) || !d.Current().Trust.MayMissSettings() {
			t.Errorf("the watch is open, or the catalog is still trusted: %+v", d.Current())
		}
		advance(time.Minute)
		begin := time.Now()
		if d.AwaitFirstLoad(t.Context()); !proven(d.Current()) || d.Attempts() != loads+1 || time.Since(begin) > ddlDebounce {
			t.Errorf("after %v and %d loads: %+v", time.Since(begin), d.Attempts()-loads, d.Current())
		}

		watchedAfter(keep)
		load := w.catalogs.Load
		w.catalogs.Load = func(ctx context.Context, database string) (*lb.Catalog, bool, error) {
			<-time.After(time.Second)
			return load(ctx, database)
		}
		begin = time.Now()
		if d.AwaitFirstLoad(t.Context()); time.Since(begin) != resumeWait || !d.Current().Trust.Outdated() {
			t.Errorf("with a slow load, after %v: %+v", time.Since(begin), d.Current())
		}
		if advance(time.Second); !proven(d.Current()) {
			t.Errorf("after the slow load: %+v", d.Current())
		}
	})
}

// TestNoStaleCatalogAfterRest closes the watch, changes the schema while no connection listens, and uses the
// database, in random order and during slow loads. A catalog that is not marked as outdated must be current.
func TestNoStaleCatalogAfterRest(t *testing.T) {
	catalogs := make([]*lb.Catalog, 100)
	for i := range catalogs {
		catalogs[i] = new(*lbtest.Catalog(lbtest.Schema{}))
	}
	for seed := range uint64(200) {
		synctest.Test(t, func(t *testing.T) {
			random, w := rand.New(rand.NewPCG(seed, 0)), newWatchTest(t)
			var version atomic.Int32
			w.catalogs.Load = func(context.Context, string) (*lb.Catalog, bool, error) {
				loaded := catalogs[version.Load()]
				<-time.After(time.Duration(seed%4) * 100 * time.Millisecond)
				return loaded, false, nil
			}
			d := entry(w.catalogs, "app")
			d.AwaitFirstLoad(t.Context())
			for step := range len(catalogs) - 1 {
				switch synctest.Wait(); random.IntN(6) {
				case 0:
					w.CloseIdle(0)
				case 1:
					if version.Add(1); d.watching.Load() {
						w.told <- nil
					}
				case 2:
					d.AwaitFirstLoad(t.Context())
				case 3:
					d.Get(monotonic.Now())
				default:
					advance(time.Duration(random.IntN(200)) * time.Millisecond)
				}
				synctest.Wait()
				if s := d.Current(); !s.Trust.Outdated() && (s.Catalog != catalogs[version.Load()] || !proven(s)) {
					t.Fatalf("seed %d, step %d: a stale or unwatched catalog is trusted: %+v", seed, step, s)
				}
			}
			d.Get(monotonic.Now())
			if advance(5 * time.Second); !proven(d.Current()) || d.NeedsLoad() {
				t.Fatalf("seed %d: the database has not woken: %+v", seed, d.Current())
			}
		})
	}
}

// TestNoListenerOnDownPrimary checks that a waking database does not wait for a host that may be silent.
func TestNoListenerOnDownPrimary(t *testing.T) {
	rules, err := backend.NewRules(backend.Config{TLS: backend.DefaultTLS(), Monitor: backend.MonitorConfig{User: "pgproxy"}})
	if err != nil {
		t.Fatal(err)
	}
	for status, want := range map[cluster.Status]bool{cluster.StatusUp: true, cluster.StatusDown: false} {
		dialed := false
		to := backend.New(rules, backend.Deps{Dial: func(context.Context, string, string) (net.Conn, error) {
			dialed = true
			return nil, net.ErrClosed
		}})
		b := cluster.Backend{Name: "p", Address: "127.0.0.1:5432", Status: status}
		if _, err := OpenListener(t.Context(), to, b, nil, "app"); err == nil || dialed != want {
			t.Errorf("with a primary that is %s, dialed is %v: %v", status, dialed, err)
		}
	}
}
