package proxy

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// suspensionRig is a proxy whose connections to the primary outlast the lease.
type suspensionRig struct{ departureRig }

func TestSuspension(t *testing.T) {
	for _, mode := range []pool.Mode{pool.Transaction, pool.Session} {
		t.Run(fmt.Sprint(mode), func(t *testing.T) {
			t.Parallel()
			l := newLeased(t, 0, func(cfg *Config, _ *Server) {
				cfg.Pool.Mode = mode
				cfg.Auth.HBAFile = writeFile(t, "host replication repl all scram-sha-256\nhost all all all scram-sha-256\n")
			})
			run := func(name string, test func(suspensionRig)) {
				t.Run(name, func(t *testing.T) {
					r := suspensionRig{departureRig{leased: *l}}
					r.t = t
					r.tolerant.Store(true)
					r.lease(time.Hour)
					r.exec("h1", pgtest.AppDatabase, "DELETE FROM t")
					test(r)
				})
			}
			run("the lease returns", suspensionRig.testResumes)
			run("the member gives up", func(r suspensionRig) { r.testEnds(func() { r.tolerant.Store(false); r.lease(0) }) })
			run("a barrier has passed unseen", func(r suspensionRig) { r.testEnds(func() { r.tenure.Add(1); r.lease(time.Hour) }) })
			run("streams", suspensionRig.testStreams)
			run("the lease expires before the write", suspensionRig.testLateWrite)
			run("clients give up", suspensionRig.testClientsGiveUp)
			run("the server hangs up", suspensionRig.testHangup)
			run("the lease comes and goes", suspensionRig.testFlapping)
			enableTLS(t, l.pg.Primary(), fake.NewAuthority(t), "127.0.0.1")
			l.mustReload(func(cfg *Config) { cfg.BackendTLS.Mode = backend.SSLRequire })
			run("the lease comes and goes, with TLS", suspensionRig.testFlapping)
			run("hold.timeout", suspensionRig.testHoldTimeout)
		})
	}
}

// suspendedClient is a client with its session, and the result of its last statement.
type suspendedClient struct {
	*pgx.Conn
	session *clientSession
	done    chan error
}

// connect opens a session and runs the statements in it.
func (r suspensionRig) connect(statements ...string) suspendedClient {
	conn := r.client()
	for _, sql := range statements {
		if _, err := conn.Exec(r.t.Context(), sql); err != nil {
			r.t.Fatal(err)
		}
	}
	all := r.all()
	return suspendedClient{conn, all[len(all)-1], make(chan error, 1)}
}

// start sends a statement without waiting for its result.
func (c suspendedClient) start(ctx context.Context, sql string) {
	go func() {
		_, err := c.Exec(ctx, sql)
		c.done <- err
	}()
}

func (r suspensionRig) awaitSuspended(clients ...suspendedClient) {
	r.t.Helper()
	for _, c := range clients {
		r.awaitSession(c.session, "the session is suspended", func() bool { return c.session.mu.suspension.active || len(c.done) > 0 })
		if len(c.done) > 0 {
			r.t.Fatalf("a statement has returned %v without a lease, want it to wait", <-c.done)
		}
	}
}

func (r suspensionRig) wantSuccess(clients ...suspendedClient) {
	r.t.Helper()
	for i, c := range clients {
		if err := <-c.done; err != nil {
			r.t.Errorf("client %d: got %v, want no error", i, err)
		}
	}
}

func (r suspensionRig) wantTable(want string) {
	r.t.Helper()
	if got := r.ask("h1", "SELECT coalesce(string_agg(n::text, ' ' ORDER BY n), '') FROM t"); got != want {
		r.t.Errorf("the table has the rows %q, want %q", got, want)
	}
}

// suspendWork lets the lease expire. It returns clients that wait for the response to a commit, for sending a COMMIT, for
// sending a write under an advisory lock, and for sending a write without any state.
func (r suspensionRig) suspendWork() (running, open, locked, idle suspendedClient) {
	ctx, unblock := r.t.Context(), r.blockStatements("h1")
	running, open = r.connect(), r.connect("BEGIN", "INSERT INTO t VALUES (2)")
	locked, idle = r.connect("SELECT pg_advisory_lock(3)"), r.connect("DELETE FROM t WHERE false")
	running.start(ctx, "INSERT INTO t SELECT 1 FROM "+waits)
	r.await("h1", ofClients(waiting), "1")
	r.lease(0)
	unblock()
	open.start(ctx, "COMMIT")
	locked.start(ctx, "INSERT INTO t SELECT 3 WHERE pg_advisory_unlock(3)")
	idle.start(ctx, "INSERT INTO t VALUES (4)")
	r.awaitSuspended(running, open, locked)
	r.awaitSession(idle.session, "the statement is queued", func() bool { return idle.session.state.Load() == stateQueued })
	if state := open.session.state.Load(); state != stateQueued {
		r.t.Errorf("the session with the held COMMIT is %v, want held", state)
	}
	r.wantTable("1")
	return running, open, locked, idle
}

func (r suspensionRig) testResumes() {
	running, open, locked, idle := r.suspendWork()
	r.lease(time.Hour)
	r.wantSuccess(running, open, locked, idle)
	r.wantTable("1 2 3 4")
}

// testEnds checks that only the statement that was sent has an unknown outcome, and that its response is discarded.
func (r suspensionRig) testEnds(end func()) {
	running, open, locked, idle := r.suspendWork()
	end()
	wantCode(r.t, <-running.done, "08007")
	wantCode(r.t, <-open.done, "40001")
	wantCode(r.t, <-locked.done, "57P01")
	r.lease(time.Hour)
	r.wantSuccess(idle)
	r.wantTable("1 4")
}

// testStreams suspends a COPY in each direction, a LISTEN and a replication connection.
func (r suspensionRig) testStreams() {
	ctx, unblock := r.t.Context(), r.blockStatements("h1")
	from, to, listener := r.connect(), r.connect(), r.connect("LISTEN c")
	replication, err := pgconn.Connect(ctx, dsn(r.Addr(), pgtest.ReplUser, pgtest.Password(pgtest.ReplUser), "app", "replication=database"))
	if err != nil {
		r.t.Fatal(err)
	}
	defer replication.Close(context.Background())
	rows, feed := io.Pipe()
	go func() {
		_, err := from.PgConn().CopyFrom(ctx, rows, "COPY t FROM STDIN")
		from.done <- err
	}()
	go func() {
		_, err := to.PgConn().CopyTo(ctx, io.Discard, "COPY (SELECT generate_series(1, 100000) FROM "+waits+") TO STDOUT")
		to.done <- err
	}()
	go func() {
		_, err := listener.WaitForNotification(ctx)
		listener.done <- err
	}()
	r.await("h1", ofClients("state = 'active' AND query LIKE 'COPY%' AND wait_event_type IN ('Client', 'Lock')"), "2")
	r.lease(0)
	identified := suspendedClient{done: make(chan error, 1)}
	go func() { identified.done <- replication.Exec(ctx, "IDENTIFY_SYSTEM").Close() }()
	r.exec("h1", pgtest.AppDatabase, "NOTIFY c")
	unblock()
	_, err = feed.Write([]byte("1\n"))
	feed.CloseWithError(err)
	r.awaitSuspended(from, to)
	if r.wantTable(""); len(listener.done)+len(identified.done) > 0 {
		r.t.Error("a notification or a replication command has passed without a lease, want both to wait")
	}
	r.lease(time.Hour)
	r.wantSuccess(from, to, listener, identified)
	r.wantTable("1")
}

// testLateWrite ends the lease after the core has accepted a COMMIT. It is sent later, unless its client has left.
func (r suspensionRig) testLateWrite() {
	for n, leaves := range []bool{false, true} {
		conn, s := r.open("BEGIN", fmt.Sprintf("INSERT INTO t VALUES (%d)", n))
		r.lease(0)
		s.locked(func() {
			commit := pgwire.AppendQuery(nil, "COMMIT")
			s.mu.core.Client(commit)
			s.emit(new(outputs), commit)
			if state := s.mu.servers[core.Primary].state; state != writeBlocked {
				r.t.Errorf("the write has the state %d, want it blocked", state)
			}
		})
		if leaves {
			conn.Close()
			r.awaitSession(s, "the FIN has arrived", func() bool { return s.over() || departure.HungUp(s.client) })
		}
		r.lease(time.Hour)
		r.await("h1", ofClients("state <> 'idle'"), "0")
		r.wantTable("0")
	}
}

func (r suspensionRig) testClientsGiveUp() {
	canceled := r.connect("SELECT pg_advisory_lock(3)")
	conn, s := r.open("BEGIN", "INSERT INTO t VALUES (2)")
	r.lease(0)
	canceled.start(r.t.Context(), "INSERT INTO t VALUES (1)")
	r.awaitSuspended(canceled)
	if err := canceled.PgConn().CancelRequest(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
	wantCode(r.t, <-canceled.done, "57014")
	send(r.t, conn, pgwire.AppendQuery(nil, "COMMIT"))
	conn.Close()
	r.awaitSession(s, "the session ends", s.over)
	r.lease(time.Hour)
	r.await("h1", ofClients("state <> 'idle'"), "0")
	r.wantTable("")
	if got := value(r.t, canceled.Conn, "pg_advisory_unlock(3)"); got != "true" {
		r.t.Errorf("pg_advisory_unlock = %s, want true", got)
	}
}

// testHangup checks that a client learns of the loss of its lock without waiting for the lease.
func (r suspensionRig) testHangup() {
	c := r.connect("SELECT pg_advisory_lock(5)")
	r.lease(0)
	r.exec("h1", pgtest.AppDatabase, "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE objid = 5")
	ctx, cancel := context.WithTimeout(r.t.Context(), testPatience/2)
	defer cancel()
	_, err := c.WaitForNotification(ctx)
	wantCode(r.t, err, "57P01")
}

// testFlapping interrupts busy clients at random moments. Each write must succeed, and run once.
func (r suspensionRig) testFlapping() {
	const clients, rounds = 6, 12
	ctx, cancel := context.WithTimeout(r.t.Context(), testPatience)
	defer cancel()
	var finished atomic.Int32
	for i := range clients {
		go func() {
			defer finished.Add(1)
			conn, err := pgx.Connect(ctx, appDSN(r.Server, ""))
			if err == nil {
				defer conn.Close(ctx)
			}
			for n := i * rounds; n < (i+1)*rounds && err == nil; n++ {
				err = insertSomehow(ctx, conn, n)
			}
			if err != nil {
				r.t.Errorf("client %d: got %v, want no error", i, err)
			}
		}()
	}
	for finished.Load() < clients {
		r.lease(rand.N(10 * time.Millisecond))
		time.Sleep(rand.N(15 * time.Millisecond))
	}
	if got, want := r.ask("h1", "SELECT count(*)::text FROM t"), fmt.Sprint(clients*rounds); got != want {
		r.t.Errorf("the table has %s rows, want %s", got, want)
	}
}

// insertSomehow inserts the row n in a way that depends on n.
func insertSomehow(ctx context.Context, conn *pgx.Conn, n int) (err error) {
	insert := fmt.Sprintf("INSERT INTO t VALUES (%d)", n)
	var statements []string
	switch n % 6 {
	case 0:
		_, err = conn.PgConn().CopyFrom(ctx, strings.NewReader(fmt.Sprintln(n)), "COPY t FROM STDIN")
	case 1:
		sent, got := strings.Repeat("x", 300_000), ""
		if err = conn.QueryRow(ctx, insert+" RETURNING $1::text", sent).Scan(&got); err == nil && got != sent {
			err = fmt.Errorf("the response of %d bytes differs from the parameter", len(got))
		}
	case 2:
		var batch pgx.Batch
		batch.Queue("INSERT INTO t VALUES ($1)", n)
		batch.Queue("SELECT count(*) FROM t")
		err = conn.SendBatch(ctx, &batch).Close()
	case 3:
		statements = []string{"BEGIN", "SELECT count(*) FROM t", insert, "COMMIT"}
	case 4:
		statements = []string{"SELECT pg_advisory_lock_shared(7)", insert, "SELECT 1 / pg_advisory_unlock_shared(7)::int"}
	default:
		statements = []string{fmt.Sprintf("SET work_mem = %d", 1000+n), "LISTEN c", insert, "UNLISTEN c"}
	}
	for _, sql := range statements {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return fmt.Errorf("%s: %w", sql, err)
		}
	}
	return err
}

func (r suspensionRig) testHoldTimeout() {
	open, locked := r.connect("BEGIN", "INSERT INTO t VALUES (1)"), r.connect("SELECT pg_advisory_lock(6)")
	r.hold(100 * time.Millisecond)
	r.lease(0)
	open.start(r.t.Context(), "COMMIT")
	locked.start(r.t.Context(), "INSERT INTO t VALUES (2)")
	wantCode(r.t, <-open.done, "40001")
	wantCode(r.t, <-locked.done, "57P03")
	r.wantTable("")
}

// TestSuspensionSparesReads checks that a session reads on a standby while its idle connection to the primary waits.
func TestSuspensionSparesReads(t *testing.T) {
	l := newLeased(t, 1, func(_ *Config, s *Server) {
		if s != nil {
			s.cluster.Observations = func() map[string]cluster.Observation {
				return map[string]cluster.Observation{"h2": {Alive: true, Ready: true, Role: cluster.RoleStandby, Timeline: 1}}
			}
		}
	})
	l.tolerant.Store(true)
	conn := l.client()
	const pids = "SELECT array_agg(pid)::text FROM pg_stat_activity WHERE usename = 'app'"
	before := l.ask("h1", pids)
	l.lease(0)
	await.True(t, "the routing shows the suspension", func() bool { return l.cluster.Availability() == upstream.PrimarySuspended })
	if got := value(t, conn, "SELECT count(*) FROM t"); got != "0" {
		t.Errorf("the read has returned %s, want 0", got)
	}
	l.lease(time.Hour)
	if got := value(t, conn, "ARRAY[pg_backend_pid()]"); got != before {
		t.Errorf("the session has the server process %s, want %s", got, before)
	}
}
