package proxy

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// departureRig is a proxy with three event loops and a pool of one connection.
type departureRig struct {
	leased
	options string // for the clients' connection string
}

func TestDepartedClients(t *testing.T) {
	for _, c := range []struct {
		mode    pool.Mode
		driver  Driver
		options string
	}{
		{pool.Transaction, DriverAuto, "sslmode=disable"},
		{pool.Session, DriverEpoll, "sslmode=require"},
	} {
		t.Run(fmt.Sprint(c.mode), func(t *testing.T) {
			t.Parallel()
			l := newLeased(t, 0, func(cfg *Config, s *Server) {
				cfg.Pool.Mode, cfg.Pool.Size, cfg.Pool.Bounded = c.mode, 1, c.mode == pool.Session
				cfg.Listen.Driver, cfg.Listen.Loops = c.driver, 3
				if s != nil {
					s.shuffleInterval = time.Hour // some tests block the loop of a session
				}
				if s == nil && c.options == "sslmode=require" {
					withTLS(cfg, fake.NewAuthority(t), admission.TLSRequire)
				}
			})
			run := func(name string, test func(*departureRig)) {
				t.Run(name, func(t *testing.T) {
					r := &departureRig{*l, c.options}
					r.t = t
					test(r)
				})
			}
			run("pool", func(r *departureRig) { r.testQueue(r.fillPool) })
			run("pause", func(r *departureRig) { r.testQueue(r.beginPause) })
			run("address drain", func(r *departureRig) { r.testQueue(r.beginDrain) })
			run("lease", func(r *departureRig) { r.testQueue(r.endLease) })
			run("failover", func(r *departureRig) { r.testQueue(r.beginFailover) })
			run("close unseen by the loop", (*departureRig).testUnseenClose)
			run("login", (*departureRig).testLogin)
			run("no wait", (*departureRig).testNoWait)
			run("running", (*departureRig).testRunning)
			run("counted", (*departureRig).testCounted)
			run("limited", (*departureRig).testLimited)
		})
	}
}

// open connects a client, runs the statements, and returns the client's connection and session.
func (r *departureRig) open(statements ...string) (net.Conn, *clientSession) {
	const attempts = 10
	for range attempts {
		conn := connect(r.t, appDSN(r.Server, r.options))
		for _, sql := range statements {
			if _, err := conn.Exec(r.t.Context(), sql); err != nil {
				r.t.Fatal(err)
			}
		}
		all, raw := r.all(), hijack(r.t, conn)
		s, attached := all[len(all)-1], false
		s.locked(func() { attached = s.mu.servers[core.Primary] != nil })
		if !attached || len(statements) > 0 {
			return raw, s
		}
		raw.Close() // hijack has sent a ping, and the session would keep the only connection
	}
	r.t.Fatalf("%d new sessions in a row hold a server connection, want one without", attempts)
	return nil, nil
}

func (r *departureRig) fillPool() (end func()) {
	conn, _ := r.open("BEGIN", "LOCK t")
	return func() { conn.Close() }
}

func (r *departureRig) beginPause() (end func()) {
	r.pause(true)
	return func() { r.pause(false) }
}

func (r *departureRig) beginDrain() (end func()) {
	r.drainAddrs(r.t.Context(), []netip.Addr{netip.MustParseAddr("127.0.0.1")})
	return r.ResumeAddrs
}

func (r *departureRig) endLease() (end func()) {
	r.lease(0)
	return func() { r.lease(60 * testPatience) }
}

func (r *departureRig) beginFailover() (end func()) {
	r.begin(1, cluster.Failover, cluster.PhaseBarrier)
	return func() { r.adopt("h1", 1) }
}

// awaitSession waits until so, which runs under the session's lock, returns true.
func (r *departureRig) awaitSession(s *clientSession, what string, so func() bool) {
	r.t.Helper()
	await.True(r.t, what, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return so()
	})
}

// wantRows waits until all clients and their work are gone. It then checks the number of rows, and deletes them.
func (r *departureRig) wantRows(want string) {
	r.t.Helper()
	await.Until(r.t, "all clients are gone", func(context.Context) error { return await.Equal(r.Server.clients.Load(), 0) })
	awaitIdle(r.t, r.Server)
	if got := r.ask("h1", "WITH d AS (DELETE FROM t RETURNING n) SELECT count(*)::text FROM d"); got != want {
		r.t.Errorf("the table has %s rows, want %s", got, want)
	}
}

func insertQuery(n int) []byte {
	return pgwire.AppendQuery(nil, fmt.Sprintf("INSERT INTO t VALUES (%d)", n))
}

func resetConn(conn net.Conn) {
	if secured, ok := conn.(*tls.Conn); ok {
		conn = secured.NetConn()
	}
	_ = conn.(*net.TCPConn).SetLinger(0)
	conn.Close()
}

// testQueue lets clients leave in several ways while block makes their writes wait. Each session must end as soon as it
// notices the close.
func (r *departureRig) testQueue(block func() (end func())) {
	fin := func(conn net.Conn) { conn.Close() }
	clients := []struct {
		input   []byte
		leave   func(net.Conn)
		conn    net.Conn
		session *clientSession
	}{
		{input: insertQuery(1), leave: closeWrite},
		{input: insertQuery(2), leave: fin},
		{input: insertQuery(3), leave: resetConn},
		{input: pgwire.AppendEmpty(insertQuery(4), pgwire.Terminate), leave: fin},
		{input: bytes.Repeat(insertQuery(5), 30_000), leave: fin},
		{input: pgwire.AppendQuery(nil, "INSERT INTO t VALUES (6)"+strings.Repeat(" ", 1<<20)), leave: fin},
	}
	for i := range clients {
		clients[i].conn, clients[i].session = r.open()
	}
	if secured, ok := clients[0].conn.(*tls.Conn); ok {
		clients[0].leave = func(net.Conn) { closeWrite(secured.NetConn()) }
	}
	end := block()
	for _, c := range clients {
		s := c.session
		send(r.t, c.conn, c.input)
		r.awaitSession(s, "the statement is queued", func() bool { return s.mu.departure.queued })
		c.leave(c.conn)
		r.awaitSession(s, "the session notices the close", func() bool {
			if s.mu.departure.left && !s.mu.core.Closed() {
				r.t.Errorf("the session of %.30q is open after the close, want it closed", c.input)
			}
			return s.mu.departure.left
		})
	}
	await.Until(r.t, "the queues are empty", func(context.Context) error {
		return await.Equal(r.cluster.Pools.Queued()+r.cluster.Pools.AwaitingPrimary(), 0)
	})
	end()
	wantError(r.t, clients[0].conn, "08006", departure.ErrClientLeft.Message)
	r.wantRows("0")
}

// testUnseenClose ends the pause of a pinned session after the client's FIN has reached the kernel, but before the loop
// has polled.
func (r *departureRig) testUnseenClose() {
	conn, s := r.open("SELECT pg_advisory_lock(2)")
	resume := r.beginPause()
	send(r.t, conn, insertQuery(1))
	r.awaitSession(s, "the statement is queued", func() bool { return s.mu.core.Queued() })
	betweenIterations(s.client.loop.Load(), func() {
		conn.Close()
		await.True(r.t, "the FIN has arrived", func() bool { return departure.HungUp(s.client) })
		resume()
		s.serve(s.client.loop.Load(), s.noteProgress)
	})
	r.wantRows("0")
}

// testLogin lets a client leave whose login waits for a server connection.
func (r *departureRig) testLogin() {
	end := r.fillPool()
	ctx, giveUp := context.WithCancel(r.t.Context())
	defer giveUp()
	failed := make(chan error, 1)
	go func() {
		_, err := pgx.Connect(ctx, appDSN(r.Server, r.options+" search_path=unseen"))
		failed <- err
	}()
	await.True(r.t, "the login is queued", func() bool { return r.cluster.Pools.Queued() == 1 })
	giveUp()
	if err := <-failed; !errors.Is(err, context.Canceled) {
		r.t.Errorf("the login returned %v, want it canceled", err)
	}
	await.Until(r.t, "the login has left the queue before pool.wait", func(context.Context) error {
		return await.Equal(r.cluster.Pools.Queued(), 0)
	}, await.Limit(testPatience/2))
	end()
	r.wantRows("0")
}

// testNoWait sends a write and closes at once. The write must run, although it needs a new server connection.
func (r *departureRig) testNoWait() {
	conn, s := r.open()
	awaitIdle(r.t, r.Server)
	r.cluster.Pools.CloseIdle("h1")
	betweenIterations(s.client.loop.Load(), func() {
		send(r.t, conn, pgwire.AppendEmpty(insertQuery(1), pgwire.Terminate))
		conn.Close()
	})
	r.wantRows("1")
}

// testRunning checks that the server sees the close during a statement, even if pgproxy holds back a pipelined COMMIT.
func (r *departureRig) testRunning() {
	if r.ask("h1", "SELECT count(*)::text FROM pg_settings WHERE name = 'client_connection_check_interval'") == "0" {
		r.t.Skip("client_connection_check_interval needs PostgreSQL 14")
	}
	r.blockStatements("h1")
	for _, pipelined := range [][]byte{nil, pgwire.AppendQuery(nil, "COMMIT")} {
		conn, _ := r.open("SET client_connection_check_interval = 10", "BEGIN", "INSERT INTO t VALUES (1)")
		send(r.t, conn, pgwire.AppendQuery(nil, "SELECT "+waits), pipelined)
		r.await("h1", ofClients(waiting), "1")
		conn.Close()
		r.await("h1", ofClients(waiting), "0")
		r.wantRows("0")
	}
}

// testCounted checks that a statement that outlives its client keeps its place in the pool. Without Sync, the session
// ends before the statement.
func (r *departureRig) testCounted() {
	const sql = "INSERT INTO t SELECT 1 FROM " + waits
	for rows, input := range [][]byte{withoutSync(sql), pgwire.AppendQuery(nil, sql)} {
		unblock := r.blockStatements("h1")
		conn, s := r.open()
		send(r.t, conn, input)
		r.await("h1", ofClients(waiting), "1")
		conn.Close()
		r.awaitSession(s, "the close is passed on", func() bool { return s.over() || s.mu.departure.shut != core.None })
		r.await("h1", ofClients(waiting), "1")
		if got := r.cluster.Pools.Open(); got != 1 {
			r.t.Errorf("the pool of %s counts %d connections, want 1", pgtest.AppUser, got)
		}
		unblock()
		r.wantRows(fmt.Sprint(rows))
	}
}

// withoutSync returns the messages that execute sql, followed by Flush.
func withoutSync(sql string) []byte {
	b := pgwire.AppendMessage(pgwire.AppendParse(nil, "", sql, nil), pgwire.Bind, make([]byte, 8))
	return pgwire.AppendEmpty(pgwire.AppendMessage(b, pgwire.Execute, make([]byte, 5)), pgwire.Flush)
}

// testLimited checks that a statement that outlives its session gets only the rest of each limit.
func (r *departureRig) testLimited() {
	r.blockStatements("h1")
	for _, entry := range []LimitConfig{{Query: time.Hour}, {Transaction: time.Hour}} {
		conn, s := r.open("BEGIN")
		s.upstream.limits.Store(newLimits([]LimitConfig{entry})) // this starts no sweep
		send(r.t, conn, withoutSync("SELECT "+waits))
		r.await("h1", ofClients(waiting), "1")
		s.locked(func() {
			s.clock.since.Add(-int64(time.Hour))
			s.clock.transaction.Add(-int64(time.Hour))
		})
		conn.Close()
		r.await("h1", ofClients(waiting), "0")
	}
}
