package proxy

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/netpoll"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

func TestLoopScaler(t *testing.T) {
	const limit, ms = 16, time.Millisecond
	// even returns a load of cpus CPUs that the loops in use share equally.
	even := func(cpus float64) func(int) []netpoll.Load {
		return func(inUse int) []netpoll.Load {
			each := netpoll.Load{CPU: time.Duration(min(cpus/float64(inUse), 1) * float64(loadInterval))}
			return slices.Repeat([]netpoll.Load{each}, inUse)
		}
	}
	one := func(load netpoll.Load) func(int) []netpoll.Load {
		return func(int) []netpoll.Load { return []netpoll.Load{load} }
	}
	for _, c := range []struct {
		name       string
		from       int
		loads      func(inUse int) []netpoll.Load
		during     time.Duration
		want       int
		maxChanges int
	}{
		{"moderate load", 1, even(0.6), time.Minute, 1, 0},
		{"busy loop", 1, even(0.9), time.Minute, 2, 1},
		{"surge", 1, even(6), time.Second, 16, 4},
		{"after a surge", 1, even(3.2), time.Minute, 7, 4},
		{"flood", 1, one(netpoll.Load{CPU: loadInterval}), time.Minute, limit, 4},
		{"expensive input", 1, one(netpoll.Load{CPU: 30 * ms, Longest: 30 * ms}), time.Minute, limit, 4},
		{"short pause", limit, even(0), calmTime - loadInterval, limit, 0},
		{"calm", limit, even(0.3), calmTime, 1, 1},
		{"lowered CPU limit", 2 * limit, even(9), loadInterval, limit, 1},
	} {
		scaler, inUse, changes := loopScaler{inUse: c.from}, c.from, 0
		for range c.during / loadInterval {
			if n := scaler.next(c.loads(inUse), loadInterval, limit); n != inUse {
				inUse, changes = n, changes+1
			}
		}
		if inUse != c.want || changes > c.maxChanges {
			t.Errorf("%s: %d loops after %d changes, want %d after at most %d", c.name, inUse, changes, c.want, c.maxChanges)
		}
	}
}

// sessionsByLoop returns the number of sessions on each event loop that has any.
func sessionsByLoop(s *Server) map[int]int {
	counts := map[int]int{}
	for _, c := range s.all() {
		counts[c.client.loop.Load().index]++
	}
	return counts
}

// compute uses d of the CPU time of the calling thread, to which the goroutine must be locked.
func compute(d time.Duration) {
	used := func() time.Duration {
		var ts unix.Timespec
		_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &ts)
		return time.Duration(ts.Nano())
	}
	for end := used() + d; used() < end; {
	}
}

// TestLoopsFollowTheLoad keeps the first loop busy, with more loops configured than there are CPUs.
func TestLoopsFollowTheLoad(t *testing.T) {
	t.Setenv(movesVariable, "")
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(3))
	l := newShared(t, func(cfg *Config, _ *Server) { cfg.Pool.Mode, cfg.Listen.Loops = pool.Transaction, 8 })
	var clients []*pgx.Conn
	for range 6 {
		clients = append(clients, l.client())
	}
	want := func(loops int, sessions string) {
		t.Helper()
		await.Until(t, "the sessions are on the expected loops", func(context.Context) error {
			var metric dto.Metric
			if err := l.loopsInUseGauge().(prometheus.Metric).Write(&metric); err != nil {
				return err
			}
			return await.Equal(fmt.Sprint(metric.GetGauge().GetValue(), " ", sessionsByLoop(l.Server)), fmt.Sprint(loops, " ", sessions))
		})
		for i, conn := range clients {
			if got := value(t, conn, fmt.Sprint(i)); got != fmt.Sprint(i) {
				t.Errorf("SELECT %d = %s on %d loops", i, got, loops)
			}
		}
	}
	want(1, "map[0:6]")

	var calm atomic.Bool
	defer calm.Store(true)
	var flood taskFunc
	flood = func() {
		if compute(longRun); !calm.Load() {
			l.loops[0].Post(flood)
		}
	}
	l.loops[0].Post(flood)
	want(3, "map[0:2 1:2 2:2]")
	calm.Store(true)
	want(1, "map[0:6]")
}

// TestLoginOnAnUnusedLoop reduces the loops in use between a client's connection and its login.
func TestLoginOnAnUnusedLoop(t *testing.T) {
	t.Setenv(movesVariable, "1h")
	l := newShared(t, func(cfg *Config, _ *Server) { cfg.Listen.Loops = 2 })
	config, err := pgx.ParseConfig(appDSN(l.Server, ""))
	if err != nil {
		t.Fatal(err)
	}
	config.AfterNetConnect = func(_ context.Context, _ *pgconn.Config, conn net.Conn) (net.Conn, error) {
		send(t, conn, binary.BigEndian.AppendUint32([]byte{0, 0, 0, 8}, pgwire.GSSENCRequestCode))
		wantByte(t, conn, 'N')
		if got := l.loops[1].Conns(); got != 1 {
			t.Errorf("the second loop has %d connections, want the new client's", got)
		}
		l.useLoops(1)
		return conn, nil
	}
	conn, err := pgx.ConnectConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	if got := fmt.Sprint(value(t, conn, "1"), " ", sessionsByLoop(l.Server)); got != "1 map[0:1]" {
		t.Errorf("result and sessions by loop = %s, want 1 map[0:1]", got)
	}
}

// TestMoveAwaitsDeferredOutput moves a session whose statement lies in the buffer of its loop.
func TestMoveAwaitsDeferredOutput(t *testing.T) {
	t.Setenv(movesVariable, "1h")
	l := newShared(t, func(cfg *Config, _ *Server) { cfg.Listen.Loops = 2 })
	client := l.client()
	value(t, client, "1")
	conn, s := hijack(t, client), l.all()[0]
	from := s.client.loop.Load()
	to := l.loops[1-from.index]
	betweenIterations(from, func() {
		send(t, conn, pgwire.AppendQuery(nil, ""))
		await.True(t, "the statement has arrived", s.client.sock.conn.Unread)
		from.Post(taskFunc(func() { // runs after the statement was read, in the same iteration
			s.locked(func() {
				if s.moveTo(to); !s.io.deferred || s.client.loop.Load() != from {
					t.Errorf("deferred output: %v, loop %d; want true and %d", s.io.deferred, s.client.loop.Load().index, from.index)
				}
			})
		}))
	})
	wantMessage(t, conn, pgwire.EmptyQueryResponse)
	await.True(t, "the session has moved", func() bool { return s.client.loop.Load() == to })
}

// TestSessionsMove moves sessions continually while they run short statements, wait for connections and exchange more
// data than the sockets hold.
func TestSessionsMove(t *testing.T) {
	t.Setenv(movesVariable, "300us")
	for _, driver := range []Driver{DriverAuto, DriverEpoll} {
		for _, sslmode := range []string{"disable", "require"} {
			t.Run(fmt.Sprint(driver, "/", sslmode), func(t *testing.T) {
				l := newShared(t, func(cfg *Config, s *Server) {
					cfg.Pool.Mode, cfg.Pool.Size, cfg.Listen.Driver, cfg.Listen.Loops = pool.Transaction, 6, driver, 3
					if s == nil && sslmode == "require" {
						withTLS(cfg, fake.NewAuthority(t), admission.TLSRequire)
					}
				})
				ctx, cancel := context.WithTimeout(t.Context(), testPatience)
				defer cancel()
				var clients sync.WaitGroup
				for i := range 12 {
					conn := connect(t, appDSN(l.Server, "sslmode="+sslmode))
					s := l.all()[i]
					size := 10
					if i < 2 {
						size = 1 << 20
					}
					clients.Go(func() { echoAcrossMoves(ctx, t, conn, s, size) })
				}
				clients.Wait()
			})
		}
	}
}

// echoAcrossMoves lets the server return pipelined texts of at least size bytes, until the session has changed its loop
// during enough of the pipelines.
func echoAcrossMoves(ctx context.Context, t *testing.T, conn *pgx.Conn, s *clientSession, size int) {
	wanted := 30
	if size > netpoll.BufferLen {
		wanted = 1
	}
	for round, moves := 0, 0; moves < wanted; round++ {
		before := s.client.loop.Load()
		var batch pgx.Batch
		for i := range 3 {
			sent := fmt.Sprint(s.id, "/", round, "/", i, strings.Repeat(".", size))
			batch.Queue("SELECT $1::text", sent).QueryRow(func(row pgx.Row) error {
				var got string
				if err := row.Scan(&got); err != nil || got == sent {
					return err
				}
				return fmt.Errorf("got %d bytes %.30q, want %d bytes %.30q", len(got), got, len(sent), sent)
			})
		}
		if err := conn.SendBatch(ctx, &batch).Close(); err != nil {
			t.Errorf("session %d after %d moves: %v", s.id, moves, err)
			return
		}
		if s.client.loop.Load() != before {
			moves++
		}
	}
}
