package catalog

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// statementWait returns how long a statement waits for the catalog.
func statementWait(t *testing.T, d *Entry) time.Duration {
	began := time.Now()
	if d.Inquire() {
		d.AwaitInquiry(t.Context())
	}
	return time.Since(began)
}

func TestInquiry(t *testing.T) {
	const pingTimeout = time.Second
	for name, tc := range map[string]struct {
		slow, late, frozen bool
		wait               time.Duration
		trust              Trust
	}{
		"the check confirms the catalog": {wait: ddlDebounce, trust: TrustUnwatched},
		"the load is slow":               {slow: true, wait: inquiryWait, trust: TrustExpired},
		"the refresh is late":            {slow: true, late: true, trust: TrustExpired},
		"the primary is frozen":          {slow: true, frozen: true, wait: inquiryWait + pingTimeout, trust: TrustExpired},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newCrowdedTest(t)
			var frozen atomic.Bool
			frozen.Store(tc.frozen)
			w.catalogs.Ping = func(ctx context.Context, _ time.Time) bool {
				if frozen.Load() {
					await(ctx, nil, pingTimeout)
				}
				return !frozen.Load()
			}
			d := w.logIn(t, "app")
			advance(time.Minute)
			w.noConnection.Store(tc.slow)
			w.loadTime.Store(int64(8 * time.Second))
			if tc.late {
				d.RequestLoad()
			}
			wait, s := statementWait(t, d), d.Current()
			if wait != tc.wait || s.Trust != tc.trust || s.Silent != tc.frozen {
				t.Errorf("%s: after %v, the schema is %+v; want %v, trust %d and Silent %t", name, wait, s, tc.wait, tc.trust, tc.frozen)
			}
			if wait := statementWait(t, d); wait != 0 {
				t.Errorf("%s: the next statement waits %v, want 0", name, wait)
			}
			frozen.Store(!tc.frozen)
			if advance(2 * time.Second); d.Current().Silent != (tc.slow && !tc.frozen) {
				t.Errorf("%s: after the primary has changed its behavior, the schema is %+v", name, d.Current())
			}
			if d.Invalidate(false); d.Current().Silent || d.Current().Unconfirmed || statementWait(t, d) != 0 {
				t.Errorf("%s: after DDL, the schema is %+v, want neither Silent, Unconfirmed nor a wait", name, d.Current())
			}
		})
	}
}

// TestBlockedLoadsDoNotHoldUpOthers also checks that the number of concurrent loads has a limit.
func TestBlockedLoadsDoNotHoldUpOthers(t *testing.T) {
	for _, blocked := range []int{1, maxSlowLoads, 20} {
		synctest.Test(t, func(t *testing.T) {
			w := newCrowdedTest(t)
			w.noConnection.Store(true)
			other := w.logIn(t, "other")
			var all []*Entry
			for i := range blocked {
				all = append(all, w.logIn(t, fmt.Sprint("blocked", i)))
			}
			advance(time.Minute)
			var running atomic.Int32
			load := w.catalogs.Load
			w.catalogs.Load = func(ctx context.Context, database string) (*lb.Catalog, bool, error) {
				if database != "other" {
					running.Add(1)
					<-ctx.Done()
				}
				return load(ctx, database)
			}
			for _, d := range all {
				d.Get(monotonic.Now())
			}
			advance(maxAge)
			if got, want := int(running.Load()), min(blocked, maxSlowLoads+1); got != want {
				t.Errorf("%d of %d blocked loads are running, want %d", got, blocked, want)
			}
			if statementWait(t, other); blocked <= maxSlowLoads && other.Current().Trust != TrustUnwatched {
				t.Errorf("next to %d blocked loads, another database has trust %d, want %d", blocked, other.Current().Trust, TrustUnwatched)
			}
		})
	}
}

// TestLostPrimaryDelaysNoLaterLoad checks the first statement after a failover, during which a load has waited for the old primary.
func TestLostPrimaryDelaysNoLaterLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCrowdedTest(t)
		w.noConnection.Store(true)
		d := w.logIn(t, "app")
		load := w.catalogs.Load
		w.catalogs.Load = func(ctx context.Context, database string) (*lb.Catalog, bool, error) {
			await(ctx, nil, 2*time.Second)
			cat, _, err := load(ctx, database)
			return cat, true, err
		}
		advance(time.Minute)
		d.AwaitLoad(t.Context())
		advance(500 * time.Millisecond)
		w.catalogs.Load = load
		d.rest()
		if wait := statementWait(t, d); wait >= inquiryWait || d.Current().Unconfirmed {
			t.Errorf("after %v, the schema is %+v; want a confirmed one in less than %v", wait, d.Current(), inquiryWait)
		}
	})
}
