package pool

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/core"
)

// pipePools is a Pool whose connections are in-memory pipes, for use in synctest bubbles.
type pipePools struct {
	*Pool
	stage *fakeCluster

	mu struct {
		sync.Mutex
		logins, under, most int
		gate                chan struct{} // if not nil, logins block on this channel
		fail                error
		users               []string // users whose logins have started, in order
	}
}

func newPipePools(cfg Settings, state cluster.State) *pipePools {
	pp := &pipePools{stage: newFakeCluster(state)}
	pp.Pool = New(cfg, testDeps(pp.stage, pp.pipe))
	return pp
}

func (pp *pipePools) pipe(ctx context.Context, b cluster.Backend, _ *PrimaryTerm, r *Request) (*BackendConn, error) {
	pp.mu.Lock()
	pp.mu.logins++
	pp.mu.under++
	pp.mu.most = max(pp.mu.most, pp.mu.under)
	pp.mu.users = append(pp.mu.users, r.User.Name)
	gate, fail := pp.mu.gate, pp.mu.fail
	pp.mu.Unlock()
	defer func() {
		pp.mu.Lock()
		pp.mu.under--
		pp.mu.Unlock()
	}()
	if gate != nil {
		select {
		case <-gate:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	if fail != nil {
		return nil, fail
	}
	near, far := net.Pipe()
	go func() { _, _ = io.Copy(io.Discard, far) }()
	return newTestConn(near, func() bool { return true }, b, r), nil
}

// tryAcquire calls TryAcquire and returns nil if it fails.
func (pp *pipePools) tryAcquire(b cluster.Backend, r *Request) *LeasedConn {
	lc, _ := pp.TryAcquire(b, r)
	return lc
}

func (pp *pipePools) set(f func()) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	f()
}

func (pp *pipePools) backend(i int) cluster.Backend { return pp.stage.State().Backends[i] }

// want is an acquire that runs in the background.
type want struct {
	user string
	lc   *LeasedConn
	err  error
	done atomic.Bool
	stop context.CancelFunc
}

func (pp *pipePools) ask(r *Request, acquire func(ctx context.Context) (*LeasedConn, error)) *want {
	ctx, stop := context.WithCancel(context.Background())
	w := &want{user: r.User.Name, stop: stop}
	go func() {
		w.lc, w.err = acquire(ctx)
		w.done.Store(true)
		stop()
	}()
	synctest.Wait()
	return w
}

func (pp *pipePools) wantOn(i int, r *Request) *want {
	return pp.ask(r, func(ctx context.Context) (*LeasedConn, error) { return pp.Acquire(ctx, pp.backend(i), r) })
}

// enqueueOn is like wantOn, but waits using Enqueue, as sessions on event loops do.
func (pp *pipePools) enqueueOn(i int, r *Request) *want {
	return pp.ask(r, func(ctx context.Context) (*LeasedConn, error) {
		served := make(chan struct{}, 1)
		w := pp.NewWaiter(func() { served <- struct{}{} })
		if !w.Enqueue(pp.backend(i), r) {
			return pp.Acquire(ctx, pp.backend(i), r)
		}
		select {
		case <-served:
		case <-ctx.Done():
			w.GiveUp(ctx.Err())
			<-served
		}
		if lc, ok := w.Take(func(*core.ConnState) bool { return true }); ok {
			return lc, nil
		}
		return w.Wait(ctx)
	})
}

func (pp *pipePools) wantPrimary(user string) *want {
	r := testRequest(user)
	return pp.ask(r, func(ctx context.Context) (*LeasedConn, error) { return pp.AcquirePrimary(ctx, r) })
}

func transactionPool() Config {
	cfg := Default()
	cfg.Mode, cfg.Size, cfg.Wait = Transaction, 2, 10*time.Second
	return cfg
}

// oneBackend returns a cluster state with a single primary whose max_connections is limit.
func oneBackend(limit int) cluster.State {
	s := testState("h:1")
	s.Backends[0].MaxConnections = limit
	return s
}

func TestPoolSizeBoundsAllKeysOfAUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pp := newPipePools(testSettings(transactionPool()), oneBackend(0))
		defer pp.shutdown()
		a, b := pp.wantOn(0, app("u", "a")), pp.wantOn(0, app("u", "b"))
		third := pp.wantOn(0, app("u", "c"))
		fourth := pp.wantOn(0, app("u", "a"))
		if !a.done.Load() || !b.done.Load() || third.done.Load() || fourth.done.Load() {
			t.Fatal("pool.size does not hold")
		}
		other := pp.wantOn(0, testRequest("v"))
		if !other.done.Load() {
			t.Error("another user waits behind them")
		}
		pp.Release(a.lc, true)
		synctest.Wait()
		if !third.done.Load() || fourth.done.Load() || third.lc.ID == a.lc.ID {
			t.Error("the first in line was not served by making room")
		}
		pp.Release(third.lc, true)
		synctest.Wait()
		if !fourth.done.Load() {
			t.Error("the second in line was not served")
		}
		for _, w := range []*want{b, fourth, other} {
			pp.Release(w.lc, true)
		}
	})
}

// TestPoolServesMore checks that ServesMore is true if a connection is idle, even on a standby, or if no
// further connection may be opened.
func TestPoolServesMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pp := newPipePools(testSettings(transactionPool()), testState("h:1", "h:2"))
		defer pp.shutdown()
		r := testRequest("u")
		check := func(what string, want bool) {
			t.Helper()
			if got := pp.ServesMore(r.User); got != want {
				t.Errorf("%s: %v, want %v", what, got, want)
			}
		}
		acquire := func() *LeasedConn {
			lc, err := pp.Acquire(t.Context(), pp.backend(1), r)
			if err != nil {
				t.Fatal(err)
			}
			return lc
		}
		check("nobody has been there", false)
		first := acquire()
		check("the only connection is in use", false)
		second := acquire()
		check("there are as many as may be", true)
		pp.Release(first, true)
		check("one is idle", true)
		pp.Release(second, true)
		if pp.ServesMore(testRequest("v").User) {
			t.Error("they are another user's")
		}
	})
}

// TestPoolCountsWhatIsKept checks that a pinned connection allows one extra connection until its session
// ends.
func TestPoolCountsWhatIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := transactionPool()
		cfg.Size = 1
		pp := newPipePools(testSettings(cfg), oneBackend(0))
		defer pp.shutdown()
		for range 2 {
			first, second := pp.wantOn(0, testRequest("u")), pp.wantOn(0, testRequest("u"))
			if second.done.Load() {
				t.Fatal("two connections although nobody keeps one")
			}
			pp.SetKept(first.lc, true)
			synctest.Wait()
			if !second.done.Load() {
				t.Fatal("no second connection beside the one that is kept")
			}
			pp.Release(second.lc, true)
			pp.Release(first.lc, true) // this connection stays open, and the extra one is closed
		}
	})
}

func TestPoolNamesTheBound(t *testing.T) {
	connects := transactionPool()
	connects.Connects, connects.Size = 1, 3
	for name, tc := range map[string]struct {
		cfg    Config
		limits []Limit
		max    int
		stuck  bool // block all logins
		bound  string
	}{
		"size":     {cfg: transactionPool(), bound: "pool.size 2"},
		"limit":    {cfg: transactionPool(), limits: []Limit{{User: "w"}, {User: "u", MaxConnections: 1}}, bound: `limits.max_connections 1 for user "u"`},
		"backend":  {cfg: transactionPool(), max: 1, bound: "backends.max_connections 1"},
		"connects": {cfg: connects, stuck: true, bound: "pool.connects 1"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				pp := newPipePools(testSettings(tc.cfg, tc.limits...), oneBackend(tc.max))
				defer pp.shutdown()
				if tc.stuck {
					pp.set(func() { pp.mu.gate = make(chan struct{}) })
				}
				var all []*want
				for range 3 {
					all = append(all, pp.wantOn(0, testRequest("u")))
				}
				last := all[2]
				advance(10*time.Second - 1)
				if last.done.Load() {
					t.Fatalf("early: %v", last.err)
				}
				advance(time.Nanosecond)
				text := `pgproxy: no server connection to "h1" for database "u", user "u" within 10s: ` + tc.bound
				if r, ok := errors.AsType[*pgwire.Error](last.err); !ok || r.Code != "53300" || r.Message != text {
					t.Errorf("error %v, want %s", last.err, text)
				}
				for _, w := range all {
					w.stop()
					synctest.Wait()
					if w.lc != nil {
						w.lc.Close()
					}
				}
			})
		})
	}
}

func TestPoolConnectsBoundsLogins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Default()
		cfg.Connects = 2
		pp := newPipePools(testSettings(cfg), oneBackend(0))
		defer pp.shutdown()
		first := pp.wantOn(0, testRequest("u"))
		gate := make(chan struct{})
		pp.set(func() { pp.mu.gate = gate })
		var all []*want
		for range 5 {
			all = append(all, pp.wantOn(0, testRequest("u")))
		}
		pp.Release(first.lc, true)
		synctest.Wait()
		if !all[2].done.Load() || all[2].lc.ID != first.lc.ID {
			t.Error("the first who waits for a login to begin should have got the idle connection")
		}
		close(gate)
		synctest.Wait()
		for _, w := range all {
			if !w.done.Load() || w.err != nil {
				t.Fatalf("not served: %v", w.err)
			}
			pp.Release(w.lc, true)
		}
		if pp.mu.most != 2 {
			t.Errorf("%d logins at once, want 2", pp.mu.most)
		}
	})
}

func TestPoolTry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pp := newPipePools(testSettings(transactionPool()), oneBackend(0))
		defer pp.shutdown()
		r, b := testRequest("u"), pp.backend(0)
		if pp.tryAcquire(b, r) != nil {
			t.Error("a connection from nowhere")
		}
		w := pp.wantOn(0, r)
		id, uses := w.lc.ID, w.lc.Uses
		pp.Release(w.lc, true)
		lc := pp.AcquireExact(t.Context(), b, r, id, uses)
		if lc == nil || lc.ID != id || lc.Fresh {
			t.Fatal("nobody has used it since")
		}
		pp.Release(lc, true)
		if pp.AcquireExact(t.Context(), b, r, id, uses) != nil {
			t.Error("it has been used since")
		}
		if pp.tryAcquire(b, testRequest("v")) != nil {
			t.Error("another user's connection")
		}
		if lc = pp.tryAcquire(b, r); lc == nil || pp.tryAcquire(b, r) != nil {
			t.Error("there was one idle connection")
		}
		pp.Release(lc, true)
		pp.stage.change(func(s *cluster.State) { s.Operation = &cluster.Operation{ID: 1, Phase: cluster.PhaseDrain} })
		if pp.tryAcquire(b, r) != nil {
			t.Error("something begins on a primary that is being replaced")
		}
		if lc, err := pp.Acquire(t.Context(), b, r); err != nil {
			t.Error(err)
		} else {
			lc.Close()
		}
	})
}

func TestPoolKeepsWhatIsCarried(t *testing.T) {
	pt := newPoolTest(t, Default(), 0)
	lc := pt.get("u")
	lc.State = &core.ConnState{}
	pt.Release(lc, true)
	lc = pt.get("u")
	if lc.State == nil {
		t.Error("it was lost")
	}
	pt.Release(lc, false)
	pt.background.Wait()
	if lc = pt.get("u"); lc.State != nil {
		t.Error("it was kept although the server has forgotten it")
	}
}

func TestPoolReconfigured(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := transactionPool()
		pp := newPipePools(testSettings(cfg), oneBackend(0))
		defer pp.shutdown()
		var all []*want
		for range 5 {
			all = append(all, pp.wantOn(0, testRequest("u")))
		}
		served := func() (n int) {
			synctest.Wait()
			for _, w := range all {
				if w.done.Load() && w.err == nil {
					n++
				}
			}
			return n
		}
		cfg.Size = 4
		pp.Configure(testSettings(cfg))
		if n := served(); n != 4 {
			t.Fatalf("%d served, want 4", n)
		}
		cfg.Size = 1
		pp.Configure(testSettings(cfg, Limit{MaxConnections: 3}))
		for _, w := range all[:3] {
			pp.Release(w.lc, true)
		}
		if n := served(); n != 4 || pp.Counts()["h1"] != [4]int{0, 1, 0, 0} {
			t.Fatalf("%d served, %v, want the last one to wait still", n, pp.Counts())
		}
		pp.Release(all[3].lc, true)
		if n := served(); n != 5 {
			t.Fatalf("%d served, want 5", n)
		}
		pp.Release(all[4].lc, true)
	})
}

func TestPoolLifetime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Default()
		cfg.Lifetime, cfg.Idle = time.Hour, 10*time.Hour
		pp := newPipePools(testSettings(cfg), oneBackend(0))
		ctx, stop := context.WithCancel(t.Context())
		go pp.Run(ctx)
		lent, idle := pp.wantOn(0, testRequest("u")), pp.wantOn(0, testRequest("u"))
		pp.Release(idle.lc, true)
		advance(53 * time.Minute)
		if n := pp.Counts()["h1"]; n != [4]int{1, 1, 0, 0} {
			t.Errorf("%v before nine tenths of the lifetime", n)
		}
		advance(10 * time.Minute)
		if n := pp.Counts()["h1"]; n != [4]int{0, 1, 0, 0} {
			t.Errorf("%v: the idle one is older than its lifetime", n)
		}
		pp.Release(lent.lc, true)
		if n := pp.Counts()["h1"]; n != [4]int{} {
			t.Errorf("%v: the lent one was to be closed when it came back", n)
		}
		stop()
		synctest.Wait()
	})
}

func TestPoolKnownParams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pp := newPipePools(testSettings(transactionPool()), oneBackend(0))
		defer pp.shutdown()
		b := pp.backend(0)
		paramsOf := func(user string) []pgwire.Parameter {
			r := testRequest(user)
			if known, ok := pp.KnownParams(b, r); ok {
				return known.Params
			}
			lc, err := pp.Acquire(t.Context(), b, r)
			if err != nil {
				t.Fatal(err)
			}
			defer pp.Release(lc, true)
			return pp.ParamsOf(lc).Params
		}
		first := paramsOf("u")
		lc := pp.tryAcquire(b, testRequest("u")) // this leaves no idle connection
		if again := paramsOf("u"); &again[0] != &first[0] || pp.mu.logins != 1 {
			t.Error("a server was asked again")
		}
		routed := *testRequest("u").Requester
		routed.User.Route = "other"
		if _, ok := pp.KnownParams(b, NewRequest(routed)); ok {
			t.Error("KnownParams = true for a route that has never logged in, want false")
		}
		advance(11 * time.Second)
		if again := paramsOf("u"); &again[0] != &first[0] || pp.mu.logins != 2 {
			t.Errorf("%d logins, want a second one for the old answer", pp.mu.logins)
		}
		paramsOf("v")
		if pp.mu.logins != 3 {
			t.Error("another user was told the same")
		}
		lc.Close()
	})
}

// TestPoolKeepsConnectionsAfterReload checks that a login takes the reloaded values from an idle connection.
func TestPoolKeepsConnectionsAfterReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logins := 0
		p := New(testSettings(transactionPool()), testDeps(newFakeCluster(oneBackend(0)),
			func(_ context.Context, b cluster.Backend, _ *PrimaryTerm, r *Request) (*BackendConn, error) {
				logins++
				near, far := net.Pipe()
				go func() {
					for buf := make([]byte, 100); ; {
						if _, err := far.Read(buf); err != nil {
							return
						}
						if buf[0] == pgwire.Query {
							_, _ = far.Write(pgwire.AppendReadyForQuery(pgwire.AppendParameterStatus(nil, "TimeZone", "CET"), pgwire.TxIdle))
						}
					}
				}()
				return newTestConn(near, func() bool { return true }, b, r), nil
			}))
		defer p.shutdown()
		b, r := oneBackend(0).Backends[0], testRequest("u")
		for _, want := range []string{"UTC", "CET"} {
			p.NoteConfig(b.Name, want)
			lc, err := p.AcquireFirst(t.Context(), b, r)
			if err != nil {
				t.Fatal(err)
			}
			if got := p.ParamsOf(lc).Params[0].Value; got != want || logins != 1 {
				t.Errorf("TimeZone = %s after %d logins, want %s after 1", got, logins, want)
			}
			p.Release(lc, true)
		}
	})
}

// TestPoolLearnsDefaults checks that a parameter change that no session caused is reported to all clients
// with the same key.
func TestPoolLearnsDefaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pp := newPipePools(testSettings(transactionPool()), oneBackend(0))
		defer pp.shutdown()
		b, r := pp.backend(0), testRequest("u")
		zone := func() string {
			lc := pp.wantOn(0, r).lc
			defer func() { lc.State = new(core.ConnState); pp.Release(lc, true) }()
			known, _ := pp.KnownParams(b, r)
			if lc.Defaults != known {
				t.Error("a session is told something else than a new one")
			}
			return known.Params[0].Value
		}
		if got := zone(); got != "UTC" {
			t.Fatal(got)
		}
		lc := pp.wantOn(0, r).lc
		lc.NoteParameter("TimeZone", "CET")
		lc.State = new(core.ConnState)
		pp.Release(lc, true)
		if got := zone(); got != "CET" {
			t.Errorf("%s is told after the server's configuration was changed", got)
		}
		if pp.mu.logins != 1 {
			t.Errorf("%d logins", pp.mu.logins)
		}
	})
}

// TestPoolMinWithShortLifetime checks that an unused pool stops replacing its connections.
func TestPoolMinWithShortLifetime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := transactionPool()
		cfg.Size, cfg.Min, cfg.Lifetime = 4, 3, time.Second
		pp := newPipePools(testSettings(cfg), oneBackend(0))
		go pp.Run(t.Context())
		pp.Release(pp.wantOn(0, testRequest("u")).lc, true)
		advance(5 * cfg.Lifetime)
		if n := pp.Counts()["h1"]; n != [4]int{} {
			t.Errorf("the pool has %v connections after five lifetimes without a client, want none", n)
		}
	})
}

func TestPoolMin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := transactionPool()
		cfg.Size, cfg.Min, cfg.Connects, cfg.Idle = 4, 3, 2, 10*time.Minute
		state := testState("h:1", "h:2")
		pp := newPipePools(testSettings(cfg), state)
		ctx, stop := context.WithCancel(t.Context())
		go pp.Run(ctx)
		w := pp.wantOn(0, testRequest("u"))
		if n := pp.Counts()["h1"]; n != [4]int{3, 1, 0, 0} || pp.mu.most > 2 {
			t.Errorf("%v, %d logins at once; want three opened ahead, two at once", n, pp.mu.most)
		}
		second := pp.wantOn(0, testRequest("u"))
		if n := pp.Counts()["h1"]; n != [4]int{2, 2, 0, 0} {
			t.Errorf("%v: more than pool.size", n)
		}
		second.lc.Close()
		synctest.Wait()
		pp.stage.change(func(s *cluster.State) {
			s.Primary, s.Timeline = "h2", 2
			s.Backends[0].Role, s.Backends[0].Status = cluster.RoleUnknown, cluster.StatusDown
			s.Backends[1].Role = cluster.RolePrimary
		})
		synctest.Wait()
		if n := pp.Counts()["h2"]; n != [4]int{3, 0, 0, 0} {
			t.Errorf("%v on the new primary, before anybody came", n)
		}
		w.lc.Close()
		if !pp.KeepsMin() {
			t.Error("KeepsMin is false while connections are kept ready")
		}
		advance(time.Hour)
		if n := pp.Counts()["h2"]; n != [4]int{} || pp.KeepsMin() {
			t.Errorf("%v although nobody has come for an hour", n)
		}
		stop()
		synctest.Wait()
	})
}
