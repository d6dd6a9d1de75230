package packages

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// A writer is a client that keeps inserting rows through the virtual IP, and reconnects after errors.
type writer struct {
	t      *testing.T
	client *netlab.Host
	cancel context.CancelFunc
	done   chan struct{}

	rows    atomic.Int64 // number of acknowledged rows
	address atomic.Value // string set by redirect

	// The writing goroutine owns these fields until done is closed.
	acknowledged []int
	failures     []error
	worst        time.Duration // longest gap between two acknowledged rows
}

// startWriter starts a writer and returns after its first row is committed.
func startWriter(t *testing.T, client *netlab.Host) *writer {
	t.Helper()
	w := &writer{t: t, client: client, done: make(chan struct{})}
	conn, err := w.connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Exec(t.Context(), "DROP TABLE IF EXISTS written; CREATE TABLE written (n int PRIMARY KEY); INSERT INTO written VALUES (0)"); err != nil {
		t.Fatal(err)
	}
	w.acknowledged = []int{0}
	ctx, cancel := context.WithCancel(t.Context())
	w.cancel = cancel
	go func() {
		defer close(w.done)
		w.write(ctx, conn)
	}()
	return w
}

func (w *writer) connect(ctx context.Context) (conn *pgx.Conn, err error) {
	cfg, err := pgx.ParseConfig("host=10.77.0.100 port=9999 user=app password=" + password + " dbname=app connect_timeout=1")
	if err != nil {
		return nil, err
	}
	cfg.DialFunc = w.dial
	err = rig.Poll(ctx, "a client gets in", func(ctx context.Context) (err error) {
		conn, err = pgx.ConnectConfig(ctx, cfg)
		return err
	})
	return conn, err
}

func (w *writer) write(ctx context.Context, conn *pgx.Conn) {
	last := time.Now()
	pace := time.NewTicker(20 * time.Millisecond) // At full speed, the writer would starve the hosts of CPU time.
	defer pace.Stop()
	for n := 1; ; n++ {
		<-pace.C
		_, err := conn.Exec(ctx, "INSERT INTO written VALUES ($1)", n)
		if err == nil {
			w.acknowledged = append(w.acknowledged, n)
			w.rows.Add(1)
			w.worst = max(w.worst, time.Since(last))
			last = time.Now()
			continue
		}
		if ctx.Err() == nil {
			w.failures = append(w.failures, err)
		}
		_ = conn.Close(ctx) // The connection may already be broken.
		if conn, err = w.connect(ctx); err != nil {
			return // The writer was stopped.
		}
	}
}

// awaitProgress waits until another row is acknowledged.
func (w *writer) awaitProgress() {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), patience)
	defer cancel()
	before := w.rows.Load()
	if err := rig.Poll(ctx, "the client goes on", func(context.Context) error {
		if w.rows.Load() == before {
			return errors.New("no row was acknowledged any more")
		}
		return nil
	}); err != nil {
		w.t.Fatal(err)
	}
}

// stop stops the writer, checks that every acknowledged row exists, and returns the longest gap between two
// writes.
func (w *writer) stop() time.Duration {
	w.t.Helper()
	w.awaitProgress()
	w.cancel()
	<-w.done
	conn, err := w.connect(w.t.Context())
	if err != nil {
		w.t.Fatal(err)
	}
	defer conn.Close(w.t.Context())
	// Compare the rows rather than their count. An unacknowledged row may exist too, and would hide a lost
	// one.
	var lost []int
	const query = "/* pgproxy: primary */ SELECT ARRAY(SELECT unnest($1::int[]) EXCEPT SELECT n FROM written ORDER BY 1)"
	if err := conn.QueryRow(w.t.Context(), query, w.acknowledged).Scan(&lost); err != nil {
		w.t.Fatal(err)
	}
	if len(lost) > 0 {
		w.t.Errorf("of %d acknowledged rows these are lost: %v", len(w.acknowledged), lost)
	}
	return w.worst
}

// redirect makes the writer use another virtual IP from its next connection on.
func (w *writer) redirect(ip string) { w.address.Store(net.JoinHostPort(ip, "9999")) }

// dial connects to the address that redirect has set, or else to the given one.
func (w *writer) dial(ctx context.Context, network, address string) (net.Conn, error) {
	if moved, ok := w.address.Load().(string); ok {
		address = moved
	}
	return w.client.DialContext(ctx, network, address)
}
