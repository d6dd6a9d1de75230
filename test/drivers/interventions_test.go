package drivers

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

var (
	seed  = flag.Uint64("seed", 1, "seed of TestPoolsUnderInterventions; 0 picks a random seed")
	decks = flag.Int("decks", 1, "how often TestPoolsUnderInterventions makes each intervention")
)

// An intervention disturbs the cluster while the applications send requests, and ends the disturbance.
type intervention struct {
	name     string
	overload bool // it loses no connection
	run      func(*arena)
}

var interventions = []intervention{
	{"full pool", true, (*arena).fillPool},
	{"pause", true, (*arena).pause},
	{"switchover", false, (*arena).switchOver},
	{"crash of a server process", false, (*arena).killProcess},
	{"crash of the primary", false, (*arena).killPrimary},
	{"crash of pgproxy", false, (*arena).killProxy},
}

// TestPoolsUnderInterventions runs five drivers with their own pools, set up as docs/connecting.md says, through
// interventions in a drawn order. Each process must live, and each pool must recover. checkRequests has the other rules.
func TestPoolsUnderInterventions(t *testing.T) {
	pgtest.Long(t)
	if *seed == 0 {
		*seed = rand.Uint64N(1_000_000)
	}
	for i, mode := range []string{"transaction", "session"} {
		t.Run(mode, func(t *testing.T) {
			t.Logf("seed %d", *seed)
			a, deck := newArena(t, mode), slices.Repeat(interventions, *decks)
			a.draw = rand.New(rand.NewPCG(*seed, uint64(i)))
			a.draw.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
			for _, kind := range deck {
				if mode == "transaction" || kind.name != "full pool" { // A client in session mode keeps its connection.
					a.play(kind)
				}
			}
		})
	}
}

// poolSize is pool.size in transaction mode.
const poolSize = 4

// An arena is a pgproxy with its servers and applications.
type arena struct {
	t            *testing.T
	cluster      *pgtest.Cluster
	proxy        *proxytest.Proxy
	operator     *pcp.Client
	successors   []*pgtest.Server // the standbys, one for each switchover
	applications []*pooledApplication
	draw         *rand.Rand
	lastID       int
}

func newArena(t *testing.T, mode string) *arena {
	c, authority, pool := pgtest.StartCluster(t, pgtest.Options{Standbys: *decks}), fake.NewAuthority(t), "mode: session"
	if mode == "transaction" {
		pool = fmt.Sprintf("mode: transaction, size: %d", poolSize)
	}
	must(t, c.Primary().Exec(t.Context(), pgtest.AppDatabase, requestsSchema))
	certificate, key := authority.Files("localhost")
	a := &arena{t: t, cluster: c, successors: c.Standbys()}
	a.proxy = proxytest.StartWith(t, proxytest.Build(t), c, proxytest.Options{
		Operator: true, Watched: true, Listen: fmt.Sprintf("tls: {cert_file: %q, key_file: %q}, drain: 1s", certificate, key),
		Sections: "hold: {timeout: 1s, drain: 500ms}\npool: {" + pool + ", wait: 1s}\n",
	})
	var err error
	a.operator, err = pcp.NewClient(pcp.Target{Socket: a.proxy.Socket})
	must(t, err)
	t.Cleanup(a.operator.Close)
	all := snippets(t, a.proxy.Port, authority.File)
	for _, name := range []string{"pgx", "JDBC", "node-postgres", "psycopg", "asyncpg"} {
		a.applications = append(a.applications, awaitApplication(t, name, all[name], pgtest.Password(pgtest.AppUser)))
	}
	return a
}

// play makes one intervention under traffic, and checks the outcomes.
func (a *arena) play(kind intervention) {
	t := a.t
	t.Log("--", kind.name)
	a.withTraffic(a.draw.Uint64(), func() {
		a.awaitEach("serves requests", 3+a.draw.IntN(10), (*request).succeeded)
		kind.run(a)
		a.awaitEach("has recovered", maxRunning, (*request).succeeded)
	})
	for _, app := range a.applications {
		await.Until(t, "all requests have ended", app.idle)
	}
	must(t, a.cluster.Primary().Exec(t.Context(), pgtest.AppDatabase, "BEGIN; LOCK requests; COMMIT")) // waits for abandoned writes
	rows, err := a.cluster.Primary().QueryValue(t.Context(), pgtest.AppDatabase, rowsOfRequests)
	must(t, err)
	for _, app := range a.applications {
		checkRequests(t, app.name, app.takeRequests(), rows, kind.overload)
	}
	if t.Failed() {
		t.FailNow()
	}
}

// withTraffic keeps sending requests to all applications while f runs.
func (a *arena) withTraffic(seed uint64, f func()) {
	var sender sync.WaitGroup
	defer sender.Wait()
	ctx, stop := context.WithCancel(a.t.Context())
	defer stop()
	sender.Go(func() {
		draw, ticker := rand.New(rand.NewPCG(seed, 0)), time.NewTicker(10*time.Millisecond)
		defer ticker.Stop()
		for ; ctx.Err() == nil; <-ticker.C {
			a.lastID++
			a.applications[draw.IntN(len(a.applications))].send(a.lastID, styles[draw.IntN(len(styles))])
		}
	})
	f()
}

// awaitEach waits until n of each application's new requests match. It fails the test if a process has ended.
func (a *arena) awaitEach(what string, n int, matches func(*request) bool) {
	a.t.Helper()
	before := make([]int, len(a.applications))
	for i, app := range a.applications {
		before[i] = app.count(0, (*request).exists)
	}
	for i, app := range a.applications {
		await.True(a.t, app.name+" "+what, func() bool { return app.exited() != nil || app.count(before[i], matches) >= n })
		if err := app.exited(); err != nil {
			a.t.Fatalf("%s: %v", app.name, err)
		}
	}
}

func (a *arena) fillPool() {
	for range poolSize {
		var conn *pgx.Conn
		await.Until(a.t, "a client logs in", func(ctx context.Context) (err error) {
			conn, err = pgx.Connect(ctx, a.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser))
			return err
		})
		defer conn.Close(a.t.Context())
		await.Until(a.t, "the client holds a connection", func(ctx context.Context) error {
			return conn.PgConn().Exec(ctx, "ROLLBACK; BEGIN; SELECT txid_current()").Close()
		})
	}
	a.awaitEach("is refused", maxRunning, (*request).failed)
}

// paused pauses the cluster while f runs.
func (a *arena) paused(f func()) {
	_, err := a.operator.Pause(a.t.Context(), time.Minute, 0, func([]pcp.Session) error { return nil })
	must(a.t, err)
	f()
	_, err = a.operator.Resume(a.t.Context())
	must(a.t, err)
}

func (a *arena) pause() {
	a.paused(func() { a.awaitEach("is refused", maxRunning, (*request).failed) })
}

// switchOver changes the primary without agents, as an operator or another tool would.
func (a *arena) switchOver() {
	ctx := a.t.Context()
	a.paused(func() {
		must(a.t, a.cluster.WaitForStreaming(ctx))
		must(a.t, a.cluster.Primary().Stop(ctx, pgtest.StopFast))
		must(a.t, a.cluster.Promote(ctx, a.successors[0].Name))
	})
	a.successors = a.successors[1:]
}

// killProcess kills the process of a write that waits for a lock. The primary then ends all its other sessions.
func (a *arena) killProcess() {
	pid, release := a.blockWrites()
	defer release()
	must(a.t, syscall.Kill(pid, syscall.SIGKILL))
	await.Until(a.t, "the primary has recovered", func(ctx context.Context) error {
		return a.cluster.Primary().Exec(ctx, pgtest.AppDatabase, "TABLE requests")
	})
}

func (a *arena) killPrimary() {
	_, release := a.blockWrites()
	defer release()
	must(a.t, a.cluster.Primary().Restart(a.t.Context(), pgtest.StopImmediate))
}

func (a *arena) killProxy() {
	_, release := a.blockWrites()
	defer release()
	a.proxy.Crash(a.t)
}

// blockWrites locks the table, so that a crash finds writes in flight. It returns the process ID of one that waits.
func (a *arena) blockWrites() (pid int, release func()) {
	t, primary := a.t, a.cluster.Primary()
	conn, err := primary.Conn(t.Context(), pgtest.AppDatabase, pgtest.Superuser)
	must(t, err)
	must(t, conn.PgConn().Exec(t.Context(), "BEGIN; LOCK requests").Close())
	await.Until(t, "writes wait for the lock", func(ctx context.Context) error {
		return conn.QueryRow(ctx, "SELECT min(pid) FROM pg_locks WHERE NOT granted HAVING count(*) >= $1", poolSize).Scan(&pid)
	})
	return pid, func() { conn.Close(t.Context()) }
}
