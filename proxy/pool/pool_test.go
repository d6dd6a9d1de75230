package pool

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// poolTest is a Pool with one fake server. By default the server responds to every query with CommandComplete
// and ReadyForQuery.
type poolTest struct {
	*Pool
	t      *testing.T
	stage  *fakeCluster
	server *fake.Server

	mu struct {
		sync.Mutex
		queries []string
		conns   []net.Conn // the server's ends of the connections
		answer  func(sql string) []byte
	}
}

func newPoolTest(t *testing.T, cfg Config, limit int) *poolTest {
	t.Helper()
	pt := &poolTest{t: t}
	pt.server = fake.NewServer(t, pt.serve)
	state := testState(pt.server.Address)
	state.Backends[0].MaxConnections = limit
	pt.stage = newFakeCluster(state)
	pt.Pool = New(testSettings(cfg), testDeps(pt.stage, connectTCP))
	t.Cleanup(pt.shutdown)
	return pt
}

func (pt *poolTest) serve(conn net.Conn) {
	pt.mu.Lock()
	pt.mu.conns = append(pt.mu.conns, conn)
	pt.mu.Unlock()
	greet(conn)
	var buf []byte
	for {
		typ, body, err := pgwire.ReadMessage(conn, &buf, 1<<16)
		if err != nil || typ != pgwire.Query {
			return
		}
		sql := strings.TrimRight(string(body), "\x00")
		pt.mu.Lock()
		pt.mu.queries = append(pt.mu.queries, sql)
		answer := pt.mu.answer
		pt.mu.Unlock()
		out := pgwire.AppendReadyForQuery(pgwire.AppendCommandComplete(nil, sql), pgwire.TxIdle)
		if answer != nil {
			out = answer(sql)
		}
		if _, err := conn.Write(out); err != nil {
			return
		}
	}
}

func (pt *poolTest) queries() []string {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	return slices.Clone(pt.mu.queries)
}

// answers makes the server respond to every query with the result of f.
func (pt *poolTest) answers(f func(sql string) []byte) {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	pt.mu.answer = f
}

func (pt *poolTest) backend() cluster.Backend { return pt.stage.State().Backends[0] }

func (pt *poolTest) get(user string) *LeasedConn {
	pt.t.Helper()
	lc, err := pt.Acquire(pt.t.Context(), pt.backend(), testRequest(user))
	if err != nil {
		pt.t.Fatal(err)
	}
	return lc
}

// counts returns the total number of connections and the number of idle ones.
func (pt *poolTest) counts() (open, idle int) {
	pt.Pool.mu.Lock()
	defer pt.Pool.mu.Unlock()
	for _, bp := range pt.Pool.mu.byName {
		open += bp.reserved
		for _, up := range bp.users {
			idle += len(up.idle)
		}
	}
	return open, idle
}

func (pt *poolTest) wantCounts(open, idle int) {
	pt.t.Helper()
	if o, i := pt.counts(); o != open || i != idle {
		pt.t.Fatalf("%d open and %d idle, want %d and %d", o, i, open, idle)
	}
}

func TestPoolReusesTheLastOne(t *testing.T) {
	pt := newPoolTest(t, Default(), 0)
	a, b := pt.get("u"), pt.get("u")
	if !a.Fresh || !b.Fresh || a.ID == b.ID {
		t.Fatalf("ids %d, %d", a.ID, b.ID)
	}
	pt.Release(a, true)
	pt.Release(b, true)
	pt.Release(b, true) // a second Release must not end another checkout
	pt.wantCounts(2, 2)
	again := pt.get("u")
	if again.ID != b.ID || again.Fresh {
		t.Errorf("got %d, want %d, released last", again.ID, b.ID)
	}
	if other := pt.get("v"); other.ID == a.ID {
		t.Error("a connection of another user was lent")
	}
	if n := len(pt.queries()); n != 0 {
		t.Errorf("%d queries although every session left it clean", n)
	}
}

func TestPoolCleansWhatIsNotClean(t *testing.T) {
	for name, tc := range map[string]struct {
		tx      byte
		clean   bool
		changed bool
		queries []string
	}{
		"dirty":          {tx: 'I', queries: []string{"DISCARD ALL"}},
		"in transaction": {tx: 'T', clean: true, queries: []string{"ROLLBACK", "DISCARD ALL"}},
		"failed":         {tx: 'E', queries: []string{"ROLLBACK", "DISCARD ALL"}},
		"setting":        {tx: 'I', clean: true, changed: true, queries: []string{"DISCARD ALL"}},
	} {
		t.Run(name, func(t *testing.T) {
			pt := newPoolTest(t, Default(), 0)
			pt.answers(func(sql string) []byte {
				b := pgwire.AppendParameterStatus(nil, "TimeZone", "UTC")
				return pgwire.AppendReadyForQuery(pgwire.AppendCommandComplete(b, sql), pgwire.TxIdle)
			})
			lc := pt.get("u")
			lc.Tx = tc.tx
			if tc.changed {
				lc.NoteParameter("TimeZone", "Mars")
			}
			pt.Release(lc, tc.clean)
			pt.background.Wait()
			pt.wantCounts(1, 1)
			if got := pt.queries(); !slices.Equal(got, tc.queries) {
				t.Errorf("queries %q, want %q", got, tc.queries)
			}
			if again := pt.get("u"); again.ID != lc.ID {
				t.Error("the clean connection was not used again")
			}
		})
	}
}

func TestPoolClosesWhatCannotBeCleaned(t *testing.T) {
	ready := pgwire.AppendReadyForQuery(nil, pgwire.TxIdle)
	for name, answer := range map[string][]byte{
		"error":       append(pgwire.AppendError(nil, "ERROR", "25001", "no", "", ""), ready...),
		"transaction": pgwire.AppendReadyForQuery(nil, pgwire.TxInTransaction),
		"setting":     append(pgwire.AppendParameterStatus(nil, "TimeZone", "Mars"), ready...),
		"garbage":     {0, 0xff, 0xff, 0xff, 0xff},
	} {
		t.Run(name, func(t *testing.T) {
			pt := newPoolTest(t, Default(), 0)
			pt.answers(func(string) []byte { return answer })
			pt.Release(pt.get("u"), false)
			pt.background.Wait()
			pt.wantCounts(0, 0)
		})
	}
}

func TestPoolDoesNotLendWhatTheServerHasTouched(t *testing.T) {
	for name, touch := range map[string]func(conn net.Conn){
		"closed":  func(conn net.Conn) { conn.Close() },
		"reset":   func(conn net.Conn) { _ = conn.(*net.TCPConn).SetLinger(0); conn.Close() },
		"message": func(conn net.Conn) { _, _ = conn.Write(pgwire.AppendParameterStatus(nil, "a", "b")) },
	} {
		t.Run(name, func(t *testing.T) {
			pt := newPoolTest(t, Default(), 1)
			probed := ""
			pt.deps.RequestProbe = func(backend string) { probed = backend }
			lc := pt.get("u")
			pt.Release(lc, true)
			pt.mu.Lock()
			conn := pt.mu.conns[0]
			pt.mu.Unlock()
			touch(conn)
			for socketCheck(lc.Raw)() { // wait until the data has arrived
			}
			if again := pt.get("u"); again.ID == lc.ID {
				t.Error("it was lent")
			}
			if probed != "h1" {
				t.Error("no probe was requested")
			}
			pt.wantCounts(1, 0)
		})
	}
}

func TestPoolWaitsInOrder(t *testing.T) {
	pt := newPoolTest(t, Default(), 1)
	held := pt.get("u")
	const waiters = 5
	var order []string
	var done sync.WaitGroup
	for i := range waiters {
		user := []string{"u", "v"}[i%2]
		done.Go(func() {
			lc, err := pt.Acquire(t.Context(), pt.backend(), testRequest(user))
			if err != nil {
				t.Error(err)
				return
			}
			order = append(order, string(rune('0'+i))) // safe, because only the holder of the connection runs this
			pt.Release(lc, true)
		})
		pt.awaitWaiters(i + 1)
	}
	pt.Release(held, true)
	done.Wait()
	if got := strings.Join(order, ""); got != "01234" {
		t.Errorf("order %s", got)
	}
	pt.wantCounts(1, 1)
	// The users alternate, so each request had to close the other user's connection.
	if n := pt.server.Dials.Load(); n != waiters {
		t.Errorf("%d connections were opened, want %d", n, waiters)
	}
}

// awaitWaiters blocks until n requests are waiting.
func (pt *poolTest) awaitWaiters(n int) {
	pt.t.Helper()
	await.Until(pt.t, "the requests wait", func(context.Context) error {
		pt.Pool.mu.Lock()
		defer pt.Pool.mu.Unlock()
		bp := pt.Pool.mu.byName["h1"]
		got := bp.logins.Len()
		for _, up := range bp.users {
			got += up.waiting.Len()
		}
		return await.Equal(got, n)
	})
}

func TestPoolRefusesAfterWait(t *testing.T) {
	cfg := Default()
	cfg.Wait = time.Millisecond
	pt := newPoolTest(t, cfg, 1)
	pt.get("u")
	_, err := pt.Acquire(t.Context(), pt.backend(), testRequest("v"))
	refusal, ok := errors.AsType[*pgwire.Error](err)
	if !ok || refusal.Code != "53300" ||
		refusal.Message != `pgproxy: no server connection to "h1" for database "v", user "v" within 1ms: backends.max_connections 1` {
		t.Errorf("error %v", err)
	}
	pt.awaitWaiters(0)
}

func TestPoolMakesRoom(t *testing.T) {
	pt := newPoolTest(t, Default(), 2)
	a, b := pt.get("a"), pt.get("b")
	pt.Release(a, true)
	pt.Release(b, true)
	pt.get("c")
	pt.wantCounts(2, 1)
	if again := pt.get("b"); again.ID != b.ID {
		t.Error("the one idle for longest should have gone")
	}
}

func TestPoolSlotIsFreedByClose(t *testing.T) {
	pt := newPoolTest(t, Default(), 1)
	lc := pt.get("u")
	lc.Close()
	lc.Close()
	pt.wantCounts(0, 0)
	pt.Release(lc, true) // has no effect after Close
	pt.wantCounts(0, 0)
	pt.get("v")
}

func TestPoolSlotIsFreedByAFailedLogin(t *testing.T) {
	pt := newPoolTest(t, Default(), 1)
	connect := pt.deps.Connect
	pt.deps.Connect = func(context.Context, cluster.Backend, *PrimaryTerm, *Request) (*BackendConn, error) {
		return nil, errors.New("no")
	}
	if _, err := pt.Acquire(t.Context(), pt.backend(), testRequest("u")); err == nil {
		t.Fatal("no error")
	}
	pt.deps.Connect = connect
	pt.get("u")
}

func TestPoolSizeAndIdle(t *testing.T) {
	cfg := Default()
	cfg.Size = 1
	pt := newPoolTest(t, cfg, 0)
	a, b := pt.get("u"), pt.get("u")
	pt.Release(a, true)
	pt.Release(b, true)
	pt.wantCounts(1, 1)
	if again := pt.get("u"); again.ID != b.ID {
		t.Error("the older one should have gone")
	}
	pt.Release(pt.get("v"), true)
	pt.locked(pt.expire)
	pt.wantCounts(2, 1)
	cfg.Idle = 0
	pt.Configure(testSettings(cfg))
	pt.locked(pt.expire)
	pt.wantCounts(1, 0)
}

// change applies f to the cluster state.
func (pt *poolTest) change(f func(s *cluster.State)) {
	pt.stage.change(f)
	pt.locked(pt.reconcile)
}

func TestPoolFollowsTheCluster(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(s *cluster.State)
		hard   bool
	}{
		"removed":    {func(s *cluster.State) { s.Backends, s.Primary = nil, "" }, true},
		"down":       {func(s *cluster.State) { s.Backends[0].Status = cluster.StatusDown }, false},
		"recovering": {func(s *cluster.State) { s.Backends[0].Status = cluster.StatusRecovering }, true},
		"demoted":    {func(s *cluster.State) { s.Primary = "" }, true},
		"moved":      {func(s *cluster.State) { s.Backends[0].Address = "127.0.0.1:1" }, true},
		"detached":   {func(s *cluster.State) { s.Backends[0].Status = cluster.StatusDetached }, false},
	} {
		t.Run(name, func(t *testing.T) {
			pt := newPoolTest(t, Default(), 0)
			lent, idle := pt.get("u"), pt.get("u")
			pt.Release(idle, true)
			pt.change(tc.change)
			var b [1]byte
			if tc.hard {
				if _, err := lent.Read(b[:]); !errors.Is(err, net.ErrClosed) {
					t.Errorf("lent connection: %v", err)
				}
				lent.Close()
			} else {
				if _, err := lent.Write(pgwire.AppendQuery(nil, "SELECT 1")); err != nil {
					t.Errorf("lent connection: %v", err)
				}
				pt.Release(lent, true)
			}
			pt.wantCounts(0, 0)
		})
	}
}

func TestPoolClosesAStandbyThatWentDown(t *testing.T) {
	pt := newPoolTest(t, Default(), 0)
	pt.change(func(s *cluster.State) { s.Primary, s.Backends[0].Role = "", cluster.RoleStandby })
	lent, err := pt.Acquire(t.Context(), *pt.stage.State().Backend("h1"), testRequest("u"))
	if err != nil {
		t.Fatal(err)
	}
	pt.change(func(s *cluster.State) { s.Primary, s.Backends[0].Status = "", cluster.StatusDown })
	var b [1]byte
	if _, err := lent.Read(b[:]); !errors.Is(err, net.ErrClosed) {
		t.Errorf("lent connection: %v", err)
	}
	lent.Close()
	pt.wantCounts(0, 0)
}

// TestPoolClosesTheStandbysConnectionsOfADeposedPrimary checks that demoting a primary also closes the
// connections that were checked out while it was a standby, which belong to no term.
func TestPoolClosesTheStandbysConnectionsOfADeposedPrimary(t *testing.T) {
	pt := newPoolTest(t, Default(), 0)
	pt.change(func(s *cluster.State) { s.Primary, s.Backends[0].Role = "", cluster.RoleStandby })
	lent, err := pt.Acquire(t.Context(), *pt.stage.State().Backend("h1"), testRequest("u"))
	if err != nil {
		t.Fatal(err)
	}
	pt.change(func(s *cluster.State) { s.Primary, s.Backends[0].Role = "h1", cluster.RolePrimary })
	if _, err := lent.Write(pgwire.AppendQuery(nil, "SELECT 1")); err != nil {
		t.Errorf("after the promotion: %v", err)
	}
	pt.change(func(s *cluster.State) { s.Primary, s.Backends[0].Role = "", cluster.RoleUnknown })
	if _, err := lent.Write(pgwire.AppendQuery(nil, "SELECT 1")); !errors.Is(err, net.ErrClosed) {
		t.Errorf("behind the barrier: %v", err)
	}
	lent.Close()
	pt.wantCounts(0, 0)
}

func TestPoolWaitersLearnThatTheBackendIsGone(t *testing.T) {
	pt := newPoolTest(t, Default(), 1)
	pt.get("u")
	failed := make(chan error)
	b := pt.backend()
	go func() {
		_, err := pt.Acquire(t.Context(), b, testRequest("u"))
		failed <- err
	}()
	pt.awaitWaiters(1)
	pt.change(func(s *cluster.State) { s.Backends[0].Status = cluster.StatusDown })
	if err := <-failed; !errors.Is(err, ErrRetryable) {
		t.Errorf("error %v", err)
	}
	pt.change(func(s *cluster.State) { s.Backends, s.Primary = nil, "" })
	if _, err := pt.Acquire(t.Context(), b, testRequest("u")); !errors.Is(err, ErrRetryable) {
		t.Errorf("error %v", err)
	}
}

func TestPoolLoginEndsWithItsBackend(t *testing.T) {
	pt := newPoolTest(t, Default(), 0)
	logging := make(chan struct{})
	pt.deps.Connect = func(ctx context.Context, _ cluster.Backend, _ *PrimaryTerm, _ *Request) (*BackendConn, error) {
		close(logging)
		<-ctx.Done()
		return nil, ctx.Err()
	}
	go func() {
		<-logging
		pt.change(func(s *cluster.State) { s.Backends[0].Status = cluster.StatusDown })
	}()
	if _, err := pt.Acquire(t.Context(), pt.backend(), testRequest("u")); !errors.Is(err, ErrRetryable) {
		t.Errorf("error %v", err)
	}
	pt.wantCounts(0, 0)
}

func TestPoolUnderLoad(t *testing.T) {
	pt := newPoolTest(t, Default(), 3)
	var all sync.WaitGroup
	for i := range 8 {
		all.Go(func() {
			for n := range 50 {
				lc, err := pt.Acquire(t.Context(), pt.backend(), testRequest([]string{"u", "v", "w"}[(i+n)%3]))
				if err != nil {
					t.Error(err)
					return
				}
				switch n % 5 {
				case 0:
					lc.Close()
				case 1:
					pt.Release(lc, false)
				default:
					pt.Release(lc, true)
				}
			}
		})
	}
	all.Wait()
	pt.background.Wait()
	if open, idle := pt.counts(); open != idle || open > 3 {
		t.Errorf("%d open, %d idle", open, idle)
	}
}
