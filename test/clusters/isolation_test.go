package clusters

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// bystander is a client of a healthy cluster in session mode. In each round it writes in one long session, and
// logs in again.
type bystander struct {
	rounds  atomic.Int64
	longest atomic.Int64 // longest round since the last call of survives, as a time.Duration
	failure atomic.Pointer[error]
}

// maxRound limits one round of a bystander. The timeouts that a faulty cluster waits for are much longer.
const maxRound = 3 * time.Second

func startBystander(t *testing.T, connect connector) *bystander {
	t.Helper()
	b, conn := new(bystander), connect.session(t)
	mustQuery(t, conn, "CREATE TEMP TABLE own (n int)") // the table is lost if the server connection is
	round := func(ctx context.Context) error {
		if _, err := query(ctx, conn, "INSERT INTO own VALUES (1)"); err != nil {
			return err
		}
		other, err := connect(ctx)
		if err != nil {
			return err
		}
		_, err = query(ctx, other, primaryPort)
		return errors.Join(err, other.Close(ctx))
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		tick := time.NewTicker(20 * time.Millisecond)
		defer tick.Stop()
		for ; t.Context().Err() == nil; <-tick.C {
			began := time.Now()
			if err := late.Within(t.Context(), maxRound, round); err != nil {
				b.failure.Store(&err)
				return
			}
			b.longest.Store(max(b.longest.Load(), int64(time.Since(began))))
			b.rounds.Add(1)
		}
	})
	return b
}

// survives waits for ten more rounds, and fails if any round so far has failed.
func (b *bystander) survives(t *testing.T, event string) {
	t.Helper()
	want := b.rounds.Load() + 10
	await.Until(t, "the bystander makes progress", func(context.Context) error {
		if err := b.failure.Load(); err != nil {
			late.Fatal(t, fmt.Errorf("%s, a client of the healthy cluster failed: %w", event, *err))
		}
		if b.rounds.Load() < want {
			return errors.New("the bystander makes no progress")
		}
		return nil
	})
	t.Logf("%s, the longest round took %v", event, time.Duration(b.longest.Swap(0)).Round(time.Millisecond))
}

// crowd lets n clients log in and run sql in the background. It returns a function that disconnects them, and a
// channel with their errors.
func crowd(t *testing.T, f *front, database string, n int, sql string) (leave func(), errs <-chan error) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	results := make(chan error, n)
	var all sync.WaitGroup
	tick := time.NewTicker(30 * time.Millisecond) // a burst alone would exceed the limit on half-open connections
	defer tick.Stop()
	for range n {
		all.Go(func() {
			conn, err := f.connect(ctx, database)
			if err == nil {
				defer conn.Conn().Close()
				_, err = query(ctx, conn, sql)
			}
			results <- err
		})
		<-tick.C
	}
	leave = func() {
		cancel()
		all.Wait()
	}
	t.Cleanup(leave)
	return leave, results
}

// TestFaultsStayInTheirCluster runs one cluster in session mode and one in transaction mode. The second one is
// overloaded, freezes, dies and fails over, and no client of the first one may notice.
func TestFaultsStayInTheirCluster(t *testing.T) {
	t.Parallel()
	const (
		faulty = "pool: {mode: transaction, size: 1}, hold: {timeout: 1h}, balance: {mode: off}"
		health = "health: {timeout: 20s, retries: 3}\n"
	)
	t.Run("main is healthy", func(t *testing.T) {
		t.Parallel()
		testFaults(t, "main", "billing", func(healthy, other string) string {
			return health + healthy + "\nclusters: [{name: billing, max_clients: 8, " + faulty + ", " + other + "}]\n"
		})
	})
	t.Run("main is faulty", func(t *testing.T) {
		pgtest.Long(t)
		t.Parallel()
		testFaults(t, "shop", "main", func(healthy, other string) string {
			return health + other + "\npool: {mode: transaction, size: 1}\nhold: {timeout: 1h}\nbalance: {mode: off}\nlimits: [{max_clients: 8}]\n" +
				"clusters: [{name: shop, pool: {mode: session, size: 20}, limits: [], " + healthy + "}]\n"
		})
	})
}

func testFaults(t *testing.T, healthyName, faultyName string, sections func(healthy, faulty string) string) {
	healthy, faulty := startCluster(t, pgtest.Options{}), startCluster(t, pgtest.Options{Standbys: 1})
	f := newLocalFront(t)
	f.start(exec.CommandContext, sections(backends(healthy), backends(faulty))+"routes: ["+route(healthyName)+", "+route(faultyName)+"]\n")
	f.await(0, "", "status")

	victim := f.session(faultyName)
	for name, want := range map[string]struct {
		server *pgtest.Server
		shared bool
	}{healthyName: {healthy.Primary(), false}, faultyName: {faulty.Primary(), true}} {
		first, second := f.session(name), f.session(name)
		expectServer(t, first, want.server)
		const pid = "BEGIN; SELECT pid FROM pg_stat_activity WHERE pid = pg_backend_pid()"
		var pids [2]string
		for i, conn := range []*pgconn.PgConn{first, second} {
			pids[i] = mustQuery(t, conn, pid)
			mustQuery(t, conn, "COMMIT")
		}
		if shared := pids[0] == pids[1]; shared != want.shared {
			t.Errorf("%s: two clients use the server processes %v", name, pids)
		}
	}
	b := startBystander(t, f.connector(healthyName))
	b.survives(t, "without a fault")

	mustQuery(t, victim, "BEGIN; "+primaryPort) // occupy the only server connection
	leave, errs := crowd(t, f, faultyName, 12, primaryPort)
	if refusal, ok := errors.AsType[*pgconn.PgError](<-errs); !ok || refusal.Code != pgerrcode.TooManyConnections {
		t.Errorf("a client beyond the cluster's limit got %v", refusal)
	}
	b.survives(t, "during the overload")
	leave()
	mustQuery(t, victim, "COMMIT")

	old, standby := faulty.Primary(), faulty.Standbys()[0]
	must(t, errors.Join(old.Pause(), standby.Pause()))
	leave, _ = crowd(t, f, faultyName, 2*maxHalfOpen, primaryPort)
	b.survives(t, "while the servers are frozen")
	leave()
	must(t, errors.Join(old.Continue(), standby.Continue()))

	must(t, old.Kill(t.Context()))
	f.await(1, "^"+faultyName+`: +.*NO PRIMARY`, "status")
	f.expect(0, "^primary h1", "status", "--cluster", healthyName)
	held := make(chan string, 1)
	go func() {
		port, err := query(t.Context(), victim, primaryPort)
		held <- fmt.Sprint(port, err)
	}()
	leave, _ = crowd(t, f, faultyName, 2*maxHalfOpen, primaryPort)
	b.survives(t, "while the primary is dead")
	leave()

	must(t, faulty.Promote(t.Context(), standby.Name))
	f.await(1, "^"+faultyName+`: +primary h2`, "status")
	if got, want := <-held, fmt.Sprint(strconv.Itoa(standby.Port), nil); got != want {
		t.Errorf("the write that waited for the failover returned %s, want %s", got, want)
	}
	b.survives(t, "during the failover")
}
