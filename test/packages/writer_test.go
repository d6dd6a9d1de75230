package packages

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
)

// A writer is a client that keeps inserting rows through the virtual IP, and reconnects after errors.
type writer struct {
	*ledger.TestWriter
	client  *netlab.Host
	address atomic.Value // string set by redirect or bypass
}

// startWriter starts a writer and returns after its first row is committed.
func startWriter(t *testing.T, client *netlab.Host) *writer {
	t.Helper()
	return (&writer{client: client}).start(t)
}

// start creates the table, and returns after the first row is committed.
func (w *writer) start(t *testing.T) *writer {
	t.Helper()
	if err := ledger.Connect(w.connect).Exec(t.Context(), "DROP TABLE IF EXISTS rows; "+ledger.Table); err != nil {
		t.Fatal(err)
	}
	// At full speed, the writer would starve the hosts of CPU time.
	w.TestWriter = ledger.StartForTest(t, patience, ledger.Options{Name: "packages", Connect: w.connect, Every: 20 * time.Millisecond})
	w.AwaitWrite(time.Now())
	return w
}

func (w *writer) connect(ctx context.Context) (conn *pgx.Conn, err error) {
	cfg, err := pgx.ParseConfig("host=10.77.0.100 port=9999 user=app password=" + password + " dbname=app connect_timeout=1")
	if err != nil {
		return nil, err
	}
	cfg.DialFunc = w.dial
	err = await.Poll(ctx, "a client gets in", func(ctx context.Context) (err error) {
		conn, err = pgx.ConnectConfig(ctx, cfg)
		return err
	})
	return conn, err
}

// failures returns the errors of all inserts so far.
func (w *writer) failures() (all []error) {
	for _, r := range w.Attempts() {
		if r.Err != nil {
			all = append(all, r.Err)
		}
	}
	return all
}

// stop stops the writer, checks that no acknowledged row is lost, and returns the longest gap between two
// writes.
func (w *writer) stop() time.Duration {
	w.AwaitWrite(time.Now())
	return w.Finish(0).Gap
}

// redirect makes the writer use another virtual IP from its next connection on.
func (w *writer) redirect(ip string) { w.address.Store(net.JoinHostPort(ip, "9999")) }

// bypass makes the writer use the named host's server directly from its next connection on.
func (w *writer) bypass(name string) { w.address.Store(net.JoinHostPort(addressOf(name), "5432")) }

// dial connects to the address that redirect or bypass has set, or else to the given one.
func (w *writer) dial(ctx context.Context, network, address string) (net.Conn, error) {
	if moved, ok := w.address.Load().(string); ok {
		address = moved
	}
	return w.client.DialContext(ctx, network, address)
}
