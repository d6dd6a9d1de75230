package proxy

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// drainAddrs drains the sessions on the given local addresses at once, which FinishTransactions does only at a suitable moment.
func (s *Server) drainAddrs(ctx context.Context, addrs []netip.Addr) {
	st := newAddrDrain()
	st.addrs = addrs
	s.drain(ctx, st)
}

// TestDrainAddrs checks that draining an address lets running transactions finish and holds new ones. The
// sessions continue if the address stays, and get an error if it is removed.
func TestDrainAddrs(t *testing.T) {
	l := newShared(t, nil)
	ctx := t.Context()
	local := []netip.Addr{netip.MustParseAddr("127.0.0.1")}
	running, idle := l.client(), l.client()
	tx, err := running.Begin(ctx)
	if err != nil {
		t.Fatal(err)
	}
	late, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
	defer cancel()
	l.drainAddrs(late, local)
	if late.Err() == nil {
		t.Error("drained while a transaction is open")
	}
	l.ResumeAddrs()
	if _, err := idle.Exec(ctx, "INSERT INTO t VALUES (1)"); err != nil {
		t.Errorf("after it was given up: %v", err)
	}

	drained := make(chan struct{})
	go func() {
		defer close(drained)
		l.drainAddrs(ctx, local)
	}()
	await.True(t, "the drain has begun", func() bool { return l.addrDrain.Load() != nil })
	queued := execLater(t, idle, "INSERT INTO t VALUES (2)")
	newcomer := make(chan error, 1)
	go func() {
		conn, err := pgx.Connect(ctx, appDSN(l.Server, ""))
		if err == nil {
			_ = conn.Close(ctx)
		}
		newcomer <- err
	}()
	if _, err := tx.Exec(ctx, "INSERT INTO t VALUES (3)"); err != nil {
		t.Error(err)
	}
	select {
	case <-drained:
		t.Error("drained while a transaction is open")
	default:
	}
	if err := tx.Commit(ctx); err != nil {
		t.Error(err)
	}
	<-drained
	l.Leave(netip.MustParseAddr("10.0.0.1")) // a different address
	await.Until(t, "both sessions are held", func(context.Context) error {
		s := l.all()[1] // the idle session
		s.mu.Lock()
		defer s.mu.Unlock()
		if n := l.clients.Load(); !s.io.inputBlocked || n != 3 {
			return fmt.Errorf("the statement waits: %t, and %d clients are there", s.io.inputBlocked, n)
		}
		return nil
	})
	select {
	case err := <-queued:
		t.Errorf("not queued: %v", err)
	case err := <-newcomer:
		t.Errorf("not queued: %v", err)
	default:
	}
	l.Leave(local[0])
	for who, err := range map[string]error{"queued": <-queued, "new": <-newcomer} {
		contains(t, err, "pgproxy: shutting down")
		if t.Failed() {
			t.Log(who)
		}
	}
	_, err = running.Exec(ctx, "SELECT 1")
	wantCode(t, err, "57P01")
	if got := l.ask("h1", "SELECT string_agg(n::text, ' ' ORDER BY n) FROM t"); got != "1 3" {
		t.Errorf("rows %s", got)
	}
}

// TestLeaveInMidStatement checks that a client whose address is removed during a write is told that the
// outcome is unknown, instead of getting an error that invites a retry.
func TestLeaveInMidStatement(t *testing.T) {
	l := newShared(t, nil)
	write := execLater(t, l.client(), "INSERT INTO t SELECT 1 FROM pg_sleep(3600)")
	l.await("h1", ofClients("wait_event = 'PgSleep'"), "1")
	l.Leave(netip.MustParseAddr("127.0.0.1"))
	wantCode(t, <-write, pgerrcode.TransactionResolutionUnknown)
}

// TestDrainOfAnotherAddress checks that a drain does not affect clients on other addresses.
func TestDrainOfAnotherAddress(t *testing.T) {
	l := newShared(t, nil)
	conn := l.client()
	other := netip.MustParseAddr("10.0.0.1")
	l.drainAddrs(t.Context(), []netip.Addr{other})
	if _, err := conn.Exec(t.Context(), "INSERT INTO t VALUES (1)"); err != nil {
		t.Error(err)
	}
	l.client()
	l.Leave(other)
	if got := value(t, conn, "1"); got != "1" {
		t.Errorf("%q", got)
	}
	l.ResumeAddrs()
}

// TestLeaveEndsStartups checks that a client that is still logging in gets an error immediately when its
// address is removed.
func TestLeaveEndsStartups(t *testing.T) {
	s := serveTest(t, testConfig(t), newFakeCluster(testState()), Deps{}, nil)
	conn := dialTest(t, s.Addr())
	// A startup is counted before its socket is registered. A response proves that the socket is registered.
	answer := make([]byte, 1)
	if _, err := conn.Write(pgwire.AppendSSLRequest(nil)); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Read(answer); err != nil || answer[0] != 'N' {
		t.Fatalf("the answer to SSLRequest: %q, %v", answer, err)
	}
	s.Leave(netip.MustParseAddr("127.0.0.2")) // a different address
	if n := s.admitter.Starting(); n != 1 {
		t.Fatalf("%d startups, want 1", n)
	}
	s.Leave(netip.MustParseAddr("127.0.0.1"))
	wantError(t, conn, pgerrcode.AdminShutdown, "pgproxy: shutting down")
	wantClosed(t, conn)
}
