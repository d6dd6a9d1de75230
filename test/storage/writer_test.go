package storage

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// writer inserts consecutive numbers into the table t. It reconnects after an error.
type writer struct {
	connect func(context.Context) (*pgconn.PgConn, error)
	stop    context.CancelFunc
	done    chan struct{}
	mu      struct {
		sync.Mutex
		acknowledged []string
		last         time.Time
		pause        time.Duration // longest time without an acknowledged write
		errs         []string
	}
}

func write(t *testing.T, connect func(context.Context) (*pgconn.PgConn, error)) *writer {
	ctx, cancel := context.WithCancel(context.Background())
	w := &writer{connect: connect, stop: cancel, done: make(chan struct{})}
	w.mu.last = time.Now()
	go func() {
		defer close(w.done)
		var conn *pgconn.PgConn
		for i := 1; ctx.Err() == nil; i++ {
			var err error
			if conn == nil {
				conn, err = connect(ctx)
			}
			if err == nil {
				_, err = conn.Exec(ctx, fmt.Sprintf("INSERT INTO t VALUES (%d)", i)).ReadAll()
			}
			w.note(i, err)
			if err != nil && conn != nil {
				_ = conn.Close(context.Background())
				conn = nil
			}
			pause := 100 * time.Millisecond // keep the rate low, because the virtual machines are slow
			if err != nil {
				pause = time.Second
			}
			select {
			case <-ctx.Done():
			case <-time.After(pause):
			}
		}
	}()
	t.Cleanup(func() { cancel(); <-w.done })
	return w
}

func (w *writer) note(i int, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err != nil {
		w.mu.errs = append(w.mu.errs, err.Error())
		return
	}
	w.mu.acknowledged = append(w.mu.acknowledged, fmt.Sprint(i))
	w.mu.pause = max(w.mu.pause, time.Since(w.mu.last))
	w.mu.last = time.Now()
}

// awaitWrite waits until a write is acknowledged more than a second after the call. It fails the test after
// two minutes.
func (w *writer) awaitWrite(t *testing.T) {
	t.Helper()
	began, late := time.Now(), time.Now().Add(2*time.Minute)
	for {
		w.mu.Lock()
		last, errs := w.mu.last, w.mu.errs
		w.mu.Unlock()
		if last.Sub(began) > time.Second {
			return
		}
		if time.Now().After(late) {
			t.Fatalf("no write is acknowledged any more; errors: %q", errs)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// rows returns the number of acknowledged rows.
func (w *writer) rows() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.mu.acknowledged)
}

// longestPause returns the longest time without an acknowledged write since the previous call.
func (w *writer) longestPause() (pause time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	pause, w.mu.pause = w.mu.pause, 0
	return pause.Round(100 * time.Millisecond)
}

// check stops the writer and fails the test if any acknowledged row is missing.
func (w *writer) check(t *testing.T) {
	t.Helper()
	w.stop()
	<-w.done
	conn, err := w.connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	results, err := conn.Exec(t.Context(), "SELECT i FROM t").ReadAll()
	if err != nil {
		t.Fatal(err)
	}
	var there []string
	for _, row := range results[0].Rows {
		there = append(there, string(row[0]))
	}
	lost := slices.DeleteFunc(slices.Clone(w.mu.acknowledged), func(i string) bool { return slices.Contains(there, i) })
	if len(lost) > 0 {
		t.Errorf("%d of %d acknowledged rows are lost: %v", len(lost), len(w.mu.acknowledged), lost)
	}
	t.Logf("%d rows acknowledged, longest pause %v, errors %q", len(w.mu.acknowledged), w.longestPause(), slices.Compact(w.mu.errs))
}
