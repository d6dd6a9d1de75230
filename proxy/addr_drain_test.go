package proxy

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// TestDrainAddrs: what runs in sessions of an address that is about to leave ends, nothing
// begins, and when it does not leave everything goes on; when it does all are told.
func TestDrainAddrs(t *testing.T) {
	l := newLeased(t, 0, nil)
	ctx := t.Context()
	local := []netip.Addr{netip.MustParseAddr("127.0.0.1")}
	running, idle := l.client(), l.client()
	tx, err := running.Begin(ctx)
	if err != nil {
		t.Fatal(err)
	}
	late, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
	defer cancel()
	l.DrainAddrs(late, local)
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
		l.DrainAddrs(ctx, local)
	}()
	for l.sessions.addrDrain.Load() == nil {
		<-time.After(time.Millisecond)
	}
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
	l.Leave(netip.MustParseAddr("10.0.0.1")) // another one
	eventually(t, "hold both", func() error {
		s := l.sessions.all()[1] // the idle one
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

// TestLeaveInMidStatement: a client whose address leaves while its write runs cannot know what became
// of it, and is not told that it may try again.
func TestLeaveInMidStatement(t *testing.T) {
	l := newLeased(t, 0, nil)
	write := execLater(t, l.client(), "INSERT INTO t SELECT 1 FROM pg_sleep(3600)")
	l.await("h1", ofClients("wait_event = 'PgSleep'"), "1")
	l.Leave(netip.MustParseAddr("127.0.0.1"))
	wantCode(t, <-write, pgerrcode.TransactionResolutionUnknown)
}

// TestDrainOfAnotherAddress: who came elsewhere notices nothing.
func TestDrainOfAnotherAddress(t *testing.T) {
	l := newLeased(t, 0, nil)
	conn := l.client()
	other := netip.MustParseAddr("10.0.0.1")
	l.DrainAddrs(t.Context(), []netip.Addr{other})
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

// TestLeaveEndsStartups: a client that has come to an address which leaves, and is not in a
// session yet, is told at once.
func TestLeaveEndsStartups(t *testing.T) {
	s := serveTest(t, testConfig(t), newFakeCluster(testState()), Deps{}, nil)
	conn := dialTest(t, s.Addr())
	// A startup is counted before it has its socket. An answer shows that it has.
	answer := make([]byte, 1)
	if _, err := conn.Write(pgwire.AppendSSLRequest(nil)); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Read(answer); err != nil || answer[0] != 'N' {
		t.Fatalf("the answer to SSLRequest: %q, %v", answer, err)
	}
	s.Leave(netip.MustParseAddr("127.0.0.2")) // another one
	if n := s.admitter.Starting(); n != 1 {
		t.Fatalf("%d startups, want 1", n)
	}
	s.Leave(netip.MustParseAddr("127.0.0.1"))
	wantError(t, conn, pgerrcode.AdminShutdown, "pgproxy: shutting down")
	wantClosed(t, conn)
}
