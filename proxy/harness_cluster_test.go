package proxy

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

// testPatience is the timeout for events that are certain to happen. It is generous to allow for a busy
// machine.
const testPatience = time.Minute

// fakeLeasedCluster provides the Cluster and the Lease for a Server under test.
type fakeLeasedCluster struct {
	mu struct {
		sync.Mutex
		state   *cluster.State
		until   time.Time
		changed chan struct{} // closed and replaced on each change
	}
	// tolerant makes an expired lease suspend the connections, instead of closing them.
	tolerant atomic.Bool
	tenure   atomic.Uint64
	nudged   notify.Signal
	// afterLeft is called once, when the next call of Left has determined its result.
	afterLeft atomic.Pointer[func()]
}

func newFakeLeasedCluster(state cluster.State) *fakeLeasedCluster {
	st := &fakeLeasedCluster{nudged: notify.NewSignal()}
	st.mu.state, st.mu.changed = &state, make(chan struct{})
	st.mu.until = time.Now().Add(time.Hour)
	return st
}

func (st *fakeLeasedCluster) State() *cluster.State {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.mu.state
}

func (st *fakeLeasedCluster) Changed() <-chan struct{} {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.mu.changed
}

func (st *fakeLeasedCluster) Left(backend string) time.Duration {
	if f := st.afterLeft.Swap(nil); f != nil {
		defer (*f)()
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	if backend != st.mu.state.Primary {
		return 0
	}
	return time.Until(st.mu.until)
}

func (st *fakeLeasedCluster) Kept(backend string) time.Duration {
	if st.tolerant.Load() {
		return 2 * time.Hour
	}
	return st.Left(backend)
}

func (st *fakeLeasedCluster) Tenure() uint64 { return st.tenure.Load() }

func (st *fakeLeasedCluster) nudge() { st.nudged.Set() }

// lease makes the lease expire after d, and signals the change.
func (st *fakeLeasedCluster) lease(d time.Duration) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.mu.until = time.Now().Add(d)
	close(st.mu.changed)
	st.mu.changed = make(chan struct{})
}

// lapse makes the lease expire without signaling a change, as a suspended process would experience it.
func (st *fakeLeasedCluster) lapse() {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.mu.until = time.Now().Add(-time.Second)
}

// change publishes a new cluster state, which f modifies first.
func (st *fakeLeasedCluster) change(f func(s *cluster.State)) {
	st.mu.Lock()
	defer st.mu.Unlock()
	next := *st.mu.state
	next.Backends = slices.Clone(next.Backends)
	if next.Operation != nil { // copy it, because sessions still read the previous state
		next.Operation = new(*next.Operation)
	}
	next.Epoch++
	f(&next)
	st.mu.state = &next
	close(st.mu.changed)
	st.mu.changed = make(chan struct{})
}

// begin starts an operation in the given phase, or moves the current one to that phase.
func (st *fakeLeasedCluster) begin(id uint64, kind cluster.OperationKind, phase cluster.Phase) {
	st.change(func(s *cluster.State) {
		old := s.Primary
		if s.Operation != nil {
			old = s.Operation.Old
		}
		s.Operation = &cluster.Operation{ID: id, Kind: kind, Phase: phase, Old: old}
		if phase != cluster.PhaseDrain {
			s.Primary = ""
			s.Backend(old).Role = cluster.RoleUnknown
		}
	})
}

// adopt ends the operation and makes the named backend the primary.
func (st *fakeLeasedCluster) adopt(name string, timeline uint32) {
	st.change(func(s *cluster.State) {
		s.Operation, s.Primary, s.Timeline = nil, name, timeline
		s.Backend(name).Role = cluster.RolePrimary
	})
}

// leased is a test Server in front of a real PostgreSQL cluster, with a lease that the test controls.
type leased struct {
	*Server
	*fakeLeasedCluster
	t    *testing.T
	pg   *pgtest.Cluster
	stop func() // stops the Server
}

// newLeased starts a cluster and a Server. It returns when the standbys have replayed the test tables and the
// catalog is loaded, because routing differs before that.
func newLeased(t *testing.T, standbys int, change func(*Config, *Server)) *leased {
	t.Helper()
	pg := pgtest.StartCluster(t, pgtest.Options{Standbys: standbys})
	if err := pg.Primary().Exec(t.Context(), "postgres", lookupSQL); err != nil {
		t.Fatal(err)
	}
	return leaseCluster(t, pg, change)
}

// leaseCluster is newLeased for a running cluster that has lookupSQL.
func leaseCluster(t *testing.T, pg *pgtest.Cluster, change func(*Config, *Server)) *leased {
	t.Helper()
	var addresses []string
	for _, s := range pg.Servers {
		addresses = append(addresses, s.Address())
	}
	l := &leased{fakeLeasedCluster: newFakeLeasedCluster(testState(addresses...)), t: t, pg: pg}
	l.exec("h1", pgtest.AppDatabase, "CREATE TABLE t (n int PRIMARY KEY); ALTER TABLE t OWNER TO app")
	if err := pg.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	cfg := testConfig(t)
	cfg.Auth.HBAFile = ""
	cfg.Monitor = backend.MonitorConfig{User: pgtest.MonitorUser, Database: "postgres"}
	cfg.Hold.Timeout, cfg.Pool.Wait = testPatience, testPatience
	cfg.Balance.Consistency = lb.ConsistencySession // this setup has no sampler
	if change != nil {
		change(&cfg, nil)
	}
	deps := Deps{
		MonitorPassword: pgtest.Password(pgtest.MonitorUser),
		Sampler:         noSampler{},
		HealthStats:     func(string) HealthStats { return HealthStats{} },
		Lease:           l.fakeLeasedCluster,
		Nudge:           l.nudge,
	}
	s := newTest(t, cfg, l.fakeLeasedCluster, deps)
	s.handle, s.cluster.Connector.Patience = nil, testPatience
	settings := cfg.pools()
	settings.Retry = time.Hour // queued sessions must be woken by events, not by polling
	s.cluster.Pools.Configure(settings)
	if change != nil {
		change(&cfg, s)
	}
	s.cluster.Accounts = s.cluster.Connector.Access
	if err := s.cluster.UseVerifiers(s.cluster.Verifiers); err != nil {
		t.Fatal(err)
	}
	l.Server, l.stop = s, runTest(t, s)
	awaitCatalog(t, l.Server, pgtest.AppDatabase)
	return l
}

func (l *leased) exec(server, database, sql string) {
	l.t.Helper()
	if err := l.pg.Server(server).Exec(l.t.Context(), database, sql); err != nil {
		l.t.Fatal(err)
	}
}

// ask runs a query directly on a server and returns its result.
func (l *leased) ask(server, sql string) string {
	l.t.Helper()
	got, err := l.pg.Server(server).QueryValue(l.t.Context(), pgtest.AppDatabase, sql)
	if err != nil {
		l.t.Fatal(err)
	}
	return got
}

// await runs a query directly on a server until it returns want.
func (l *leased) await(server, sql, want string) {
	l.t.Helper()
	await.Until(l.t, sql+" has the expected result on "+server, func(context.Context) error {
		return await.Equal(l.ask(server, sql), want)
	})
}

// A statement that selects from waits blocks while blockStatements holds the lock. waiting is the
// pg_stat_activity condition that matches such a statement.
const (
	waits   = "pg_advisory_xact_lock(1)"
	waiting = "wait_event_type = 'Lock'"
)

// blockStatements makes statements that use the constant waits block on a server, until open is called or the
// test ends.
func (l *leased) blockStatements(server string) (open func()) {
	l.t.Helper()
	conn, err := l.pg.Server(server).Conn(l.t.Context(), pgtest.AppDatabase, pgtest.Superuser)
	if err != nil {
		l.t.Fatal(err)
	}
	open = sync.OnceFunc(func() { _ = conn.Close(context.Background()) }) // closing the connection releases the lock
	l.t.Cleanup(open)
	if _, err := conn.Exec(l.t.Context(), "SELECT pg_advisory_lock(1)"); err != nil {
		l.t.Fatal(err)
	}
	return open
}

// awaitNudge waits until so returns true, checking it after each call of Deps.Nudge.
func (l *leased) awaitNudge(what string, so func() bool) {
	l.t.Helper()
	late := time.After(testPatience)
	for !so() {
		select {
		case <-l.nudged:
		case <-late:
			l.t.Fatalf("not %s", what)
		}
	}
}

func (l *leased) client() *pgx.Conn { return connect(l.t, appDSN(l.Server, "")) }

// ofClients returns a query that counts the server processes of clients that match the SQL condition more.
func ofClients(more string) string {
	return "SELECT count(*)::text FROM pg_stat_activity WHERE usename = 'app' AND " + more
}

func wantCode(t *testing.T, err error, code string) {
	t.Helper()
	if pe, ok := errors.AsType[*pgconn.PgError](err); !ok || pe.Code != code {
		t.Errorf("error %v, want SQLSTATE %s", err, code)
	}
}

// awaitQueued waits until n sessions are waiting for a primary.
func (l *leased) awaitQueued(n int) {
	l.t.Helper()
	await.Until(l.t, "the sessions wait for a primary", func(context.Context) error {
		queued := 0
		for _, s := range l.Sessions() {
			if s.State == "held" {
				queued++
			}
		}
		return await.Equal(queued, n)
	})
}
