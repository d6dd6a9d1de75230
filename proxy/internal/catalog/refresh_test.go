package catalog

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/lb/lbtest"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// crowdedTest is a watchTest in which all places for listeners are taken, and in which Tick runs. Its other databases
// have one schema, whose versions the test controls.
type crowdedTest struct {
	*watchTest
	loads, checks atomic.Int32
	loadTime      atomic.Int64
	noPrimary     atomic.Bool
	noConnection  atomic.Bool // makes the checks fail
	loaded        sync.Map    // maps a database to the last result of Load

	mu       sync.Mutex
	versions []schemaVersion
}

type schemaVersion struct {
	catalog *lb.Catalog
	since   time.Time
}

func newCrowdedTest(t *testing.T) *crowdedTest {
	w := &crowdedTest{watchTest: newWatchTest(t)}
	for i := range maxWatched {
		d := w.use(fmt.Sprint("watched", i))
		d.Enter()
		d.Leave()
	}
	w.changeSchema()
	w.catalogs.Load = func(ctx context.Context, database string) (*lb.Catalog, bool, error) {
		w.loads.Add(1)
		cat := w.schemaAt(time.Now())
		w.loaded.Store(database, cat)
		select {
		case <-time.After(time.Duration(w.loadTime.Load())):
		case <-ctx.Done():
		}
		return cat, false, nil
	}
	w.catalogs.Check = func(_ context.Context, database string, since time.Time, borrow bool) (*lb.Catalog, error) {
		w.checks.Add(1)
		if cat, _ := w.loaded.Load(database); borrow && !w.noConnection.Load() && cat == w.schemaAt(since) {
			return cat.(*lb.Catalog), nil
		}
		return nil, nil
	}
	go func() {
		for t.Context().Err() == nil {
			select {
			case <-time.After(TickInterval):
				w.catalogs.Tick(!w.noPrimary.Load(), true)
			case <-t.Context().Done():
			}
		}
	}()
	return w
}

// changeSchema simulates DDL that nothing reports.
func (w *crowdedTest) changeSchema() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.versions = append(w.versions, schemaVersion{new(*lbtest.Catalog(lbtest.Schema{})), time.Now()})
}

func (w *crowdedTest) schemaAt(at time.Time) *lb.Catalog {
	w.mu.Lock()
	defer w.mu.Unlock()
	i := len(w.versions) - 1
	for i > 0 && w.versions[i].since.After(at) {
		i--
	}
	return w.versions[i].catalog
}

func (w *crowdedTest) logIn(t *testing.T, database string) *Entry {
	d := entry(w.catalogs, database)
	d.AwaitFirstLoad(t.Context())
	return d
}

// TestUnchangedSchemaIsNotLoaded also covers a session that only executes prepared statements, and never calls Get.
func TestUnchangedSchemaIsNotLoaded(t *testing.T) {
	for name, use := range map[string]func(*Entry) *Schema{
		"Get": func(d *Entry) *Schema { return d.Get(monotonic.Now()) },
		"Use": (*Entry).Use,
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newCrowdedTest(t)
			d := w.logIn(t, "app")
			first := d.Current()
			for i := range 60 {
				if advance(5 * time.Second); use(d) != first {
					t.Fatalf("%s %d: the schema is %+v, want %+v", name, i, d.Current(), first)
				}
			}
			if loads, checks := w.loads.Load(), w.checks.Load(); loads != 1 || checks > 36 {
				t.Errorf("%s: %d loads and %d checks in 300 s, want 1 and at most 36", name, loads, checks)
			}
			if n := w.catalogs.BeyondLimit(); n != 1 {
				t.Errorf("BeyondLimit() = %d, want 1", n)
			}
			d.Invalidate(false)
			if advance(time.Second); w.loads.Load() != 2 {
				t.Errorf("%s: %d loads after reported DDL, want 2", name, w.loads.Load())
			}
		})
	}
}

// TestCatalogIsTrustedForTenSeconds draws schema changes, uses, pauses, slow loads and failing checks.
func TestCatalogIsTrustedForTenSeconds(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			random, w := rand.New(rand.NewPCG(seed, 0)), newCrowdedTest(t)
			d, trusted := w.logIn(t, "app"), 0
			for step := range 200 {
				switch random.IntN(8) {
				case 0:
					w.changeSchema()
				case 1:
					w.loadTime.Store(int64([]time.Duration{0, 0, time.Second, 12 * time.Second}[random.IntN(4)]))
				case 2:
					w.noConnection.Store(random.IntN(2) == 0)
				case 3, 4:
					d.Get(monotonic.Now())
				}
				advance(time.Duration(1+random.IntN(3000)) * time.Millisecond)
				s := d.Current()
				if s.Trust.Outdated() {
					continue
				}
				trusted++
				for i, next := range w.versions[1:] {
					if stale := time.Since(next.since); w.versions[i].catalog == s.Catalog && stale > 10*time.Second {
						t.Fatalf("seed %d, step %d: a catalog is trusted %v after DDL, want at most 10s", seed, step, stale)
					}
				}
			}
			if trusted == 0 {
				t.Errorf("seed %d: the catalog was never trusted", seed)
			}
		})
	}
}

func TestUnusedCatalogExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCrowdedTest(t)
		d := w.logIn(t, "app")
		check := func(when string, after time.Duration, want Trust, checks int32) {
			t.Helper()
			if advance(after); d.Current().Trust != want || w.checks.Load() != checks || w.loads.Load() != 1 {
				t.Errorf("%s: trust %d after %d checks and %d loads, want %d, %d and 1", when, d.Current().Trust, w.checks.Load(), w.loads.Load(), want, checks)
			}
		}
		check("unused", time.Minute, TrustExpired, 1)
		w.noPrimary.Store(true)
		check("without a primary", TickInterval, TrustUnwatched, 1)
		w.noPrimary.Store(false)
		check("with a primary again", TickInterval, TrustExpired, 1)
		d.Get(monotonic.Now())
		check("used again", 2*ddlDebounce, TrustUnwatched, 2)
		if advance(watchIdle + time.Second); w.catalogs.BeyondLimit() != 0 || len(w.Notices()) != 0 {
			t.Errorf("an unused database is reported: %d, %q", w.catalogs.BeyondLimit(), w.Notices())
		}
	})
}

type waiterFunc func()

func (f *waiterFunc) Recheck() { (*f)() }

// TestUrgentLoadGoesFirst queues more periodic loads than can run in half a minute, including one of the database that
// then needs its catalog.
func TestUrgentLoadGoesFirst(t *testing.T) {
	const loadTime = 300 * time.Millisecond
	for name, urge := range map[string]func(*testing.T, *crowdedTest, *Entry) *Entry{
		"DDL": func(_ *testing.T, _ *crowdedTest, d *Entry) *Entry {
			d.Invalidate(true)
			return d
		},
		"a pinned session": func(_ *testing.T, _ *crowdedTest, d *Entry) *Entry {
			d.RecheckAfterLoad(new(waiterFunc(func() {})))
			return d
		},
		"a first login": func(t *testing.T, w *crowdedTest, _ *Entry) *Entry {
			go w.logIn(t, "new")
			synctest.Wait()
			return entry(w.catalogs, "new")
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newCrowdedTest(t)
			var all []*Entry
			for i := range 200 {
				all = append(all, w.logIn(t, fmt.Sprint("tenant", i)))
			}
			w.noConnection.Store(true)
			w.loadTime.Store(int64(loadTime))
			advance(maxAge)
			for _, d := range all {
				d.Get(monotonic.Now())
				advance(time.Millisecond)
			}
			advance(time.Second)
			d := urge(t, w, all[len(all)-1])
			before := d.Loads()
			if advance(loadTime + 2*ddlDebounce); d.Loads() != before+1 {
				t.Errorf("%s: %d loads in the time of one, want 1", name, d.Loads()-before)
			}
		})
	}
}

// TestWatchesDoNotTakeTurns visits many databases with short sessions.
func TestWatchesDoNotTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCrowdedTest(t)
		for i := range 1200 {
			d := w.logIn(t, fmt.Sprint("tenant", i%100))
			d.Enter()
			d.Leave()
			advance(100 * time.Millisecond)
			w.CloseIdle(5 * time.Second)
		}
		if opened := w.opened.Load() - maxWatched; opened == 0 || opened > 80 {
			t.Errorf("%d listeners were opened in two minutes, want 1 to 80", opened)
		}
	})
}

func TestSlowLoadIsNotRepeatedWithoutUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCrowdedTest(t)
		w.noConnection.Store(true)
		w.loadTime.Store(int64(maxAge + time.Second))
		w.logIn(t, "app")
		advance(time.Minute)
		before := w.loads.Load()
		if advance(time.Minute); w.loads.Load() != before {
			t.Errorf("an unused database was loaded %d times in a minute, want 0", w.loads.Load()-before)
		}
	})
}
