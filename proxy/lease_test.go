package proxy

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestLeaseOfAnIdleSession checks that an idle session loses its connection when the lease ends. Its next
// statement is queued until the lease returns, and its session state is restored.
func TestLeaseOfAnIdleSession(t *testing.T) {
	l := newShared(t, nil)
	conn := l.client()
	ctx := t.Context()
	if _, err := conn.Exec(ctx, "SET application_name = 'mine'"); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Prepare(ctx, "p", "INSERT INTO t VALUES ($1)"); err != nil {
		t.Fatal(err)
	}
	before := value(t, conn, "pg_backend_pid()")
	l.lease(50 * time.Millisecond)
	l.await("h1", ofClients("true"), "0")
	done := make(chan error)
	go func() {
		_, err := conn.Exec(ctx, "p", 1)
		done <- err
	}()
	l.awaitQueued(1)
	if n := l.ask("h1", ofClients("true")); n != "0" {
		t.Errorf("%s connections without a lease", n)
	}
	l.lease(time.Hour)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if name, pid := value(t, conn, "current_setting('application_name')"), value(t, conn, "pg_backend_pid()"); name != "mine" || pid == before {
		t.Errorf("application_name %q, server process %s after %s", name, pid, before)
	}
	// Renewing the lease must not affect the connection.
	pid := value(t, conn, "pg_backend_pid()")
	for range 20 {
		l.lease(time.Hour)
	}
	if now := value(t, conn, "pg_backend_pid()"); now != pid {
		t.Errorf("server process %s after %s", now, pid)
	}
}

// TestLeaseNobodyLookedAt checks that a session does not send its next statement to the primary if the lease
// expired unnoticed, as happens when the process is suspended.
func TestLeaseNobodyLookedAt(t *testing.T) {
	l := newShared(t, nil)
	conn := l.client()
	l.lapse()
	done := make(chan error)
	go func() {
		_, err := conn.Exec(t.Context(), "INSERT INTO t VALUES (1)")
		done <- err
	}()
	l.awaitQueued(1)
	if n := l.ask("h1", "SELECT count(*)::text FROM t"); n != "0" {
		t.Error("a statement was run without a lease")
	}
	l.lease(time.Hour)
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// TestLeaseOfWhatRuns checks that a response that arrives after the lease has ended is discarded, whatever
// the statement's outcome on the server.
func TestLeaseOfWhatRuns(t *testing.T) {
	for name, end := range map[string]func(*leased){
		"unnoticed": (*leased).lapse,
		"noticed":   func(l *leased) { l.lease(0) },
	} {
		t.Run(name, func(t *testing.T) {
			l := newShared(t, nil)
			conn := l.client()
			open := l.blockStatements("h1")
			done := make(chan error)
			go func() {
				_, err := conn.Exec(t.Context(), "INSERT INTO t SELECT 1 FROM "+waits)
				done <- err
			}()
			l.await("h1", ofClients(waiting), "1")
			end(l)
			if name == "unnoticed" {
				open()
			}
			wantCode(t, <-done, "08007")
			if name == "unnoticed" {
				l.await("h1", "SELECT count(*)::text FROM t", "1")
			}
			l.lease(time.Hour)
			if got := value(t, l.client(), "1"); got != "1" {
				t.Error(got)
			}
		})
	}
}

// TestLeaseOfATransaction checks that an open transaction is reported as lost when the lease ends. The
// outcome is certain, because COMMIT was not sent.
func TestLeaseOfATransaction(t *testing.T) {
	l := newShared(t, nil)
	for name, end := range map[string]func(){"unnoticed": l.lapse, "noticed": func() { l.lease(0) }} {
		l.lease(time.Hour)
		conn := l.client()
		tx, err := conn.Begin(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if _, err := tx.Exec(t.Context(), "INSERT INTO t VALUES (1)"); err != nil {
			t.Fatal(err)
		}
		end()
		err = tx.Commit(t.Context())
		if pe, ok := errors.AsType[*pgconn.PgError](err); ok && pe.Code != "40001" || err == nil {
			t.Errorf("%s: error %v", name, err)
		}
		l.await("h1", ofClients("true"), "0")
		if n := l.ask("h1", "SELECT count(*)::text FROM t"); n != "0" {
			t.Errorf("%s: committed", name)
		}
	}
}

// TestLeaseOfACopy checks that no more COPY data is forwarded after the lease has ended.
func TestLeaseOfACopy(t *testing.T) {
	l := newShared(t, nil)
	conn := l.client()
	r, w := io.Pipe()
	done := make(chan error)
	go func() {
		_, err := conn.PgConn().CopyFrom(t.Context(), r, "COPY t FROM STDIN")
		done <- err
	}()
	if _, err := w.Write([]byte("1\n")); err != nil {
		t.Fatal(err)
	}
	l.await("h1", ofClients("query LIKE 'COPY%' AND wait_event = 'ClientRead'"), "1")
	l.lapse()
	go func() {
		_, err := w.Write([]byte("2\n"))
		w.CloseWithError(errors.Join(err, io.EOF))
	}()
	wantCode(t, <-done, "08007")
	l.await("h1", ofClients("true"), "0")
	if n := l.ask("h1", "SELECT count(*)::text FROM t"); n != "0" {
		t.Errorf("%s rows", n)
	}
}

// TestLeaseOfAPipeline checks that the pipelined batches that are still in flight when the lease ends do not
// get their results.
func TestLeaseOfAPipeline(t *testing.T) {
	l := newShared(t, nil)
	open := l.blockStatements("h1")
	p := l.client().PgConn().StartPipeline(t.Context())
	for _, sql := range []string{"INSERT INTO t VALUES (1)", "INSERT INTO t SELECT 2 FROM " + waits, "INSERT INTO t VALUES (3)"} {
		p.SendQueryParams(sql, nil, nil, nil, nil)
		if err := p.Sync(); err != nil {
			t.Fatal(err)
		}
	}
	l.await("h1", ofClients(waiting), "1")
	if r, err := p.GetResults(); err != nil {
		t.Fatal(err)
	} else if tag, err := r.(*pgconn.ResultReader).Close(); err != nil || tag.String() != "INSERT 0 1" {
		t.Errorf("the first one: %v, %v", tag, err)
	}
	l.lapse()
	open()
	err := error(nil)
	for err == nil {
		var r any
		r, err = p.GetResults()
		if rr, ok := r.(*pgconn.ResultReader); ok {
			if _, rerr := rr.Close(); rerr != nil {
				err = rerr
			}
		}
	}
	wantCode(t, err, "08007")
}

// TestLeaseOfALogin checks that pgproxy does not log in to the primary without a lease. A new client is
// queued for as long as existing sessions are.
func TestLeaseOfALogin(t *testing.T) {
	l := newShared(t, nil)
	l.client() // caches the role's password verifier
	l.lease(0)
	l.await("h1", ofClients("true"), "0")
	l.hold(200 * time.Millisecond)
	_, err := pgx.Connect(t.Context(), appDSN(l.Server, ""))
	wantCode(t, err, "57P03")
	if n := l.ask("h1", ofClients("true")); n != "0" {
		t.Errorf("%s connections", n)
	}
}

// TestLeaseHoldTimeout checks that a statement that is queued for longer than hold.timeout fails, and that
// its session survives.
func TestLeaseHoldTimeout(t *testing.T) {
	l := newShared(t, nil)
	conn := l.client()
	l.lease(0)
	l.hold(200 * time.Millisecond)
	_, err := conn.Exec(t.Context(), "INSERT INTO t VALUES (1)")
	wantCode(t, err, "57P03")
	l.hold(testPatience)
	l.lease(time.Hour)
	if got := value(t, conn, "SELECT count(*) FROM t"); got != "0" {
		t.Errorf("%s rows", got)
	}
}

// TestLeaseOfAReplicationClient checks that a replication stream ends with the lease.
func TestLeaseOfAReplicationClient(t *testing.T) {
	l := newLeased(t, 0, func(cfg *Config, _ *Server) {
		cfg.Auth.HBAFile = writeFile(t, "host replication repl all scram-sha-256\nhost all all all scram-sha-256\n")
	})
	conn, err := pgconn.Connect(t.Context(), dsn(l.Addr(), pgtest.ReplUser, pgtest.Password(pgtest.ReplUser), "app", "replication=database"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	l.lapse()
	if rows, err := conn.Exec(t.Context(), "IDENTIFY_SYSTEM").ReadAll(); err == nil {
		t.Errorf("answered without a lease: %v", rows)
	}
}

// TestLeaseReadsGoOn checks that standbys keep serving reads without a lease on the primary, even for new
// clients.
func TestLeaseReadsGoOn(t *testing.T) {
	l := newLeased(t, 1, func(_ *Config, s *Server) {
		if s != nil {
			s.cluster.Observations = func() map[string]cluster.Observation {
				return map[string]cluster.Observation{"h2": {Alive: true, Ready: true, Role: cluster.RoleStandby, Timeline: 1}}
			}
		}
	})
	// Until the catalog is loaded, reads go to the primary, and a session that has read there stays there.
	for d := l.cluster.Database(pgtest.AppDatabase).Catalog; d.Current().Catalog == nil; {
		d.AwaitFirstLoad(t.Context())
	}
	conn := l.client()
	if got := value(t, conn, "SELECT count(*) FROM t"); got != "0" { // makes the session choose a server for its reads
		t.Error(got)
	}
	l.lease(0)
	l.await("h1", ofClients("true"), "0")
	for _, c := range []*pgx.Conn{conn, l.client()} {
		if got := value(t, c, "SELECT count(*) FROM t"); got != "0" {
			t.Error(got)
		}
	}
	if n := l.ask("h1", ofClients("true")); n != "0" {
		t.Errorf("%s connections to the primary", n)
	}
}

func tcpPair(t *testing.T) (server, client net.Conn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if client, err = net.Dial("tcp", l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if server, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close(); server.Close() })
	return server, client
}
