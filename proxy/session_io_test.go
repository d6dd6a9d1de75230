package proxy

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"runtime"
	"sync/atomic"
	"testing"
	"time"
	"weak"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/lb/lbtest"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
	"github.com/pgproxy/pgproxy/proxy/netpoll"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestAnswerInPiecesKeepsItsConnection checks that a server connection returns to the pool if its response
// was fragmented in the middle of a message.
func TestAnswerInPiecesKeepsItsConnection(t *testing.T) {
	f := fake.NewServer(t, func(conn net.Conn) {
		fake.Greet(conn)
		var buf []byte
		for {
			if typ, _, err := pgwire.ReadMessage(conn, &buf, 1<<16); err != nil || typ != pgwire.Query {
				return
			}
			out := pgwire.AppendReadyForQuery(pgwire.AppendCommandComplete(nil, "UPDATE 1"), pgwire.TxIdle)
			_, _ = conn.Write(out[:8])
			<-time.After(20 * time.Millisecond)
			_, _ = conn.Write(out[8:])
		}
	})
	cfg := testConfig(t)
	// the next statement waits for the connection, even if it is released late
	cfg.Pool.Mode, cfg.Pool.Size = pool.Transaction, 1
	cfg.BackendTLS = backend.TLSConfig{Mode: backend.SSLDisable}
	s := serveTest(t, cfg, newFakeCluster(testState(f.Address)), Deps{Sampler: noSampler{}}, func(s *Server) {
		s.handle = nil
		s.cluster.Catalogs.Load = func(context.Context, string) (*lb.Catalog, bool, error) {
			return lbtest.Catalog(lbtest.Schema{}), false, nil
		}
		// the DDL watch would open connections of its own
		s.cluster.Catalogs.Watch = func(*catalog.Entry) bool { return false }
	})
	conn := dialTest(t, s.Addr())
	send(t, conn, startupFor("user", "u"))
	for typ := byte(0); typ != pgwire.ReadyForQuery; {
		typ, _ = readOne(t, conn)
	}
	before := f.Dials.Load()
	for range 10 {
		send(t, conn, pgwire.AppendQuery(nil, "UPDATE t SET a = 1"))
		for typ := byte(0); typ != pgwire.ReadyForQuery; {
			typ, _ = readOne(t, conn)
		}
	}
	if n := f.Dials.Load() - before; n > 0 {
		t.Errorf("%d new connections for 10 statements", n)
	}
}

// TestAnswersOfOurOwnAreBounded checks backpressure on a client whose transaction was lost, so that pgproxy
// generates all its responses. If the client keeps sending without reading, pgproxy must stop reading until
// it does.
func TestAnswersOfOurOwnAreBounded(t *testing.T) {
	l := newShared(t, nil)
	client := l.client()
	if _, err := client.PgConn().Exec(t.Context(), "BEGIN; INSERT INTO t VALUES (1)").ReadAll(); err != nil {
		t.Fatal(err)
	}
	l.lapse()
	_, err := client.PgConn().Exec(t.Context(), "SELECT 1").ReadAll()
	wantCode(t, err, "40001")
	conn := hijack(t, client)

	var stop atomic.Bool
	sent := make(chan int, 1)
	go func() {
		n := 0
		for batch := bytes.Repeat(pgwire.AppendQuery(nil, "x"), 1000); !stop.Load(); n += 1000 {
			if _, err := conn.Write(batch); err != nil {
				t.Error(err)
				break
			}
		}
		_, _ = conn.Write(pgwire.AppendEmpty(nil, pgwire.Terminate))
		sent <- n
	}()
	cs := firstSession(t, l.Upstream)
	await.True(t, "the client's input is blocked", func() bool {
		cs.mu.Lock()
		blocked, queued := cs.io.inputBlocked, len(cs.mu.client.queue)
		cs.mu.Unlock()
		if queued > 16<<20 {
			t.Errorf("%d bytes wait for the client", queued)
			return true
		}
		return blocked
	})
	stop.Store(true)
	answers, answered := 0, bufio.NewReader(conn)
	for buf := []byte(nil); ; {
		typ, _, err := pgwire.ReadMessage(answered, &buf, 1<<20)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		if typ == pgwire.ReadyForQuery {
			answers++
		}
	}
	if n := <-sent; answers != n {
		t.Errorf("%d answers for %d queries", answers, n)
	}
}

// TestServerOfASlowClientWaits checks that pgproxy stops reading from the server while the client does not
// read, and that all data arrives when the client resumes.
func TestServerOfASlowClientWaits(t *testing.T) {
	l := newShared(t, nil)
	conn := hijack(t, l.client())
	send(t, conn, pgwire.AppendQuery(nil, "SELECT repeat('x', 10000) FROM generate_series(1, 5000)"))
	cs := firstSession(t, l.Upstream)
	await.True(t, "the server's output is stalled", func() bool {
		cs.mu.Lock()
		defer cs.mu.Unlock()
		if queued := len(cs.mu.client.queue); queued > 2*netpoll.BufferLen {
			t.Fatalf("%d bytes wait for the client", queued)
		}
		sv := cs.mu.servers[core.Primary]
		return sv != nil && sv.stalled
	})
	rows := 0
	for typ := byte(0); typ != pgwire.ReadyForQuery; {
		if typ, _ = readOne(t, conn); typ == pgwire.DataRow {
			rows++
		}
	}
	if rows != 5000 {
		t.Errorf("%d rows", rows)
	}
}

// TestSocketWithoutLease checks that a write to the primary without a lease sends nothing and closes the
// connection, so that the session does not wait for a response.
func TestSocketWithoutLease(t *testing.T) {
	st := newFakeLeasedCluster(testState("h:1"))
	tn := pool.NewPrimaryTerm("h1", 1, st, st)
	var closed weak.Pointer[socket]
	t.Run("write", func(t *testing.T) { // a subtest, so that its event loop is stopped when it returns
		server, client := tcpPair(t)
		guarded, err := tn.Guard(client)
		if err != nil {
			t.Fatal(err)
		}
		k, err := newSocket(runLoop(t), guarded, tn)
		if err != nil {
			t.Fatal(err)
		}
		closed = weak.Make(k)
		if n, err := k.Write([]byte("first")); n != 5 || err != nil {
			t.Fatalf("wrote %d bytes, %v", n, err)
		}
		st.lapse()
		if n, err := k.Write([]byte("second")); n != 0 || !errors.Is(err, pool.ErrNoLease) {
			t.Errorf("wrote %d bytes, %v", n, err)
		}
		st.lease(time.Hour)
		if got, err := io.ReadAll(server); string(got) != "first" || err != nil {
			t.Errorf("the server read %q, %v", got, err)
		}
	})
	await.True(t, "the term has released the closed connection", func() bool {
		runtime.GC()
		return closed.Value() == nil
	})
	runtime.KeepAlive(tn)
}

// firstSession waits until a session is registered and returns it. A client can receive its startup response
// shortly before that.
func firstSession(t *testing.T, u *Upstream) *clientSession {
	t.Helper()
	var all []*clientSession
	await.True(t, "a session is registered", func() bool {
		all = u.all()
		return len(all) > 0
	})
	return all[0]
}
