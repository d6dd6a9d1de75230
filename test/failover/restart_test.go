package failover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// looper is a client that runs one transaction after another on the virtual IP, and reconnects when it must.
type looper struct {
	length     time.Duration // duration of each transaction
	commits    atomic.Int64
	reconnects int
	longestGap time.Duration // longest time between two commits
	away       time.Duration // time spent reconnecting
	cut        error         // errors inside transactions
}

func (l *looper) run(ctx context.Context, in *installation.Installation, stop *atomic.Bool) {
	last := time.Now()
	for connected := false; !stop.Load() && ctx.Err() == nil; {
		var conn *pgx.Conn
		began := time.Now()
		if await.Poll(ctx, "the client has connected", func(ctx context.Context) (err error) {
			conn, err = pgx.ConnectConfig(ctx, in.ClientConfig(in.VIP, rig.ProxyPort, 2*time.Second))
			return err
		}) != nil {
			return
		}
		if connected {
			l.reconnects++
			l.away += time.Since(began)
		}
		connected = true
		for !stop.Load() && conn.PgConn().Exec(ctx, "BEGIN").Close() == nil {
			work := fmt.Sprintf("SELECT txid_current(), pg_sleep(%f)", l.length.Seconds())
			if err := errors.Join(conn.PgConn().Exec(ctx, work).Close(), conn.PgConn().Exec(ctx, "COMMIT").Close()); err != nil {
				l.cut = errors.Join(l.cut, err)
				break
			}
			l.longestGap, last = max(l.longestGap, time.Since(last)), time.Now()
			l.commits.Add(1)
		}
		_ = conn.Close(ctx)
	}
}

// underLoad calls action while clients run transactions of the given lengths, and eight more run short ones. No
// transaction may fail, and each client must reconnect exactly once. With pgtest.Timed, the short transactions
// must not stand still for longer than maxGap.
func underLoad(t *testing.T, in *installation.Installation, lengths []time.Duration, maxGap time.Duration, action func()) {
	var all []*looper
	var clients sync.WaitGroup
	var stop atomic.Bool
	defer clients.Wait()
	defer stop.Store(true)
	const short = 5 * time.Millisecond
	for i := range len(lengths) + 8 {
		l := &looper{length: short}
		if i < len(lengths) {
			l.length = lengths[i]
		}
		all = append(all, l)
		clients.Go(func() { l.run(t.Context(), in, &stop) })
	}
	awaitCommits := func() {
		for _, l := range all {
			before := l.commits.Load()
			await.True(t, "the clients commit", func() bool { return l.commits.Load() > before })
		}
	}
	awaitCommits()
	action()
	awaitCommits()
	stop.Store(true)
	clients.Wait()
	for _, l := range all {
		t.Logf("transactions of %v: %d commits, longest gap %v, reconnecting took %v", l.length, l.commits.Load(), l.longestGap, l.away)
		if l.cut != nil || l.reconnects != 1 {
			t.Errorf("the client reconnected %d times and its transactions had the errors %v; want 1 and none", l.reconnects, l.cut)
		}
		if pgtest.Timed() && l.length == short && l.longestGap > maxGap {
			t.Errorf("the client made no commit for %v, want at most %v", l.longestGap, maxGap)
		}
	}
}

// TestRestartEndsNoTransaction restarts members and moves the virtual IP while long transactions overlap.
func TestRestartEndsNoTransaction(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	ctx := t.Context()
	lengths := []time.Duration{6 * time.Second, 2500 * time.Millisecond}
	const maxGap = 3 * time.Second // hold.drain, the move and a reconnection
	restart := func(t *testing.T, in *installation.Installation, h *rig.Host) {
		t.Helper()
		if err := errors.Join(h.StopMember(ctx), h.StartMember(), in.AwaitReady(ctx)); err != nil {
			t.Fatal(err)
		}
	}
	t.Run("three members", func(t *testing.T) {
		in := start(ctx, t, rig.Options{Drain: "10s"})
		holder := func() *rig.Host { return hostsWith(t, in, in.VIP)[0] }
		others := func() (all []*rig.Host) {
			for _, h := range in.Hosts {
				if h != holder() {
					all = append(all, h)
				}
			}
			return all
		}
		// The holder is second, so the address must avoid the member whose turn is still to come.
		for first := range 2 {
			order := []*rig.Host{others()[first], holder(), others()[1-first]}
			underLoad(t, in, lengths, maxGap, func() {
				for _, h := range order {
					restart(t, in, h)
				}
			})
		}
		to := others()[0]
		underLoad(t, in, lengths, maxGap, func() {
			if out, err := to.PCP(ctx, "vip", "move", in.VIP, to.Name); err != nil {
				t.Fatal(out, err)
			}
		})
	})
	t.Run("one member", func(t *testing.T) {
		in := startWithTimers(ctx, t, rig.Options{Servers: 1, Drain: "10s"})
		underLoad(t, in, lengths, 5*time.Second, func() { restart(t, in, in.Hosts[0]) })
	})
}

// TestStopServesDuringLongTransaction stops the holder of the virtual IP while a transaction is open on that address.
// Short transactions must continue to commit for as long as it stays open.
func TestStopServesDuringLongTransaction(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for name, servers := range map[string]int{"three members": 3, "one member": 1} {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			in := start(ctx, t, rig.Options{Servers: servers, Drain: "1h"})
			holder := hostsWith(t, in, in.VIP)[0]
			long, short := dial(ctx, t, in, in.VIP, rig.ProxyPort), dial(ctx, t, in, in.VIP, rig.ProxyPort)
			if _, err := long.Exec(ctx, "BEGIN; SELECT txid_current()"); err != nil {
				t.Fatal(err)
			}
			if err := pgserver.Signal(holder.MemberProcesses(), syscall.SIGTERM); err != nil {
				t.Fatal(err)
			}
			await.True(t, "the member waits for transactions", func() bool {
				log, _ := os.ReadFile(holder.MemberLog) // an unreadable log is empty
				return strings.Contains(string(log), "waiting for running transactions")
			})
			// Together, these transactions outlast hold.drain, after which the open one counts as long.
			if err := late.Within(ctx, startTimeout, func(ctx context.Context) (err error) {
				for i := 0; i < 100 && err == nil; i++ {
					_, err = short.Exec(ctx, "SELECT txid_current(), pg_sleep(0.02)")
				}
				return err
			}); err != nil {
				late.Fatal(t, fmt.Errorf("commit while the long transaction is open: %w", err))
			}
			if _, err := long.Exec(ctx, "COMMIT"); err != nil {
				t.Errorf("commit of the long transaction: %v, want no error", err)
			}
			await.True(t, "the member has exited", func() bool { return len(holder.MemberProcesses()) == 0 })
		})
	}
}
