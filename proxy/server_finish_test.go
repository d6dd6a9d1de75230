package proxy

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
)

// TestFinishTransactionsServesMeanwhile checks that old and new clients are served while a long transaction is
// open, and that a transaction that begins during the wait may finish too.
func TestFinishTransactionsServesMeanwhile(t *testing.T) {
	l := newShared(t, nil)
	first, second := l.client(), l.client()
	value(t, second, "1")
	if _, err := first.Exec(t.Context(), "BEGIN; SELECT pg_sleep(0.15)"); err != nil {
		t.Fatal(err)
	}
	unfinished := make(chan int, 1)
	go func() { unfinished <- l.FinishTransactions(t.Context(), Finish{Limit: time.Hour}) }()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, err := range []error{
		second.PgConn().Exec(ctx, "BEGIN; SELECT pg_sleep(0.15)").Close(),
		l.client().Ping(ctx),
		first.PgConn().Exec(ctx, "COMMIT; SELECT pg_sleep(0.15)").Close(),
		l.client().Ping(ctx),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	if len(unfinished) > 0 {
		t.Fatal("the wait ended while a transaction was open")
	}
	if _, err := second.Exec(ctx, "COMMIT"); err != nil {
		t.Fatal(err)
	}
	if n := <-unfinished; n != 0 {
		t.Errorf("%d sessions are still busy", n)
	}
	l.ResumeAddrs()
	value(t, first, "1")
}

// TestFinishOverlappingTransactions checks that the wait ends although some long transaction is always running.
func TestFinishOverlappingTransactions(t *testing.T) {
	l := newShared(t, nil)
	var clients sync.WaitGroup
	var stop atomic.Bool
	for _, seconds := range []string{"0.23", "0.31", "0.37"} {
		conn := l.client()
		clients.Go(func() {
			for !stop.Load() {
				if _, err := conn.Exec(t.Context(), "SELECT pg_sleep("+seconds+")"); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	l.await("h1", ofClients("wait_event = 'PgSleep'"), "3")
	if n := l.FinishTransactions(t.Context(), Finish{Limit: 10 * time.Second}); n != 0 {
		t.Errorf("%d sessions are still busy", n)
	}
	stop.Store(true)
	l.ResumeAddrs()
	clients.Wait()
}

// TestFinishTransactionsLimit checks that a transaction that outlasts the limit is counted and then ended.
func TestFinishTransactionsLimit(t *testing.T) {
	l := newShared(t, nil)
	write := execLater(t, l.client(), "INSERT INTO t SELECT 1 FROM pg_sleep(3600)")
	l.await("h1", ofClients("wait_event = 'PgSleep'"), "1")
	if n := l.FinishTransactions(t.Context(), Finish{Limit: 100 * time.Millisecond, Hold: time.Hour}); n != 1 {
		t.Errorf("%d sessions are still busy, want 1", n)
	}
	l.LeaveAll()
	wantCode(t, <-write, pgerrcode.TransactionResolutionUnknown)
}
