package scenario

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// A crowd uses three quarters of its pool, even while all its clients retry. It therefore recovers from an overload at
// once, unless the pool works for clients that have left. Its statements sleep, so the machine's speed hardly matters.
const (
	crowdPool      = 16
	crowdStatement = 400 * time.Millisecond
	crowdTable     = "CREATE TABLE IF NOT EXISTS crowd (id bigint, received timestamptz DEFAULT statement_timestamp())"
	loginTimeout   = 3 * time.Second
)

// crowd is a set of TLS clients of the virtual IP. Each sends one insert per timeout. If no response arrives in that
// time, the client closes its socket without a cancel request, reconnects and tries again.
type crowd struct {
	config  *pgconn.Config
	timeout time.Duration

	mu struct {
		sync.Mutex
		lastID int64
		served []time.Time
		left   map[int64]time.Time // when the client of an insert had closed its socket, by ID
	}
}

func newCrowd(r *Run, timeout time.Duration) *crowd {
	c := &crowd{config: &r.ClientConfig(r.VIP, rig.ProxyPort, loginTimeout).Config, timeout: timeout}
	c.config.TLSConfig = &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519}}
	c.mu.lastID, c.mu.left = time.Now().UnixNano(), map[int64]time.Time{}
	return c
}

func (c *crowd) size() int { return int(crowdPool * c.timeout * 3 / 4 / crowdStatement) }

// run starts the clients within one timeout, and runs them until ctx ends. Every second client leaves with an RST.
func (c *crowd) run(ctx context.Context) {
	var clients sync.WaitGroup
	for i := range c.size() {
		clients.Go(func() {
			sleep.For(ctx, c.timeout*time.Duration(i)/time.Duration(c.size()))
			tick := time.NewTicker(c.timeout)
			defer tick.Stop()
			for ctx.Err() == nil {
				c.session(ctx, func(conn *pgconn.PgConn, socket *net.TCPConn) {
					if i%2 == 0 {
						_ = socket.SetLinger(0) // fails only if the socket is closed
					}
					for ctx.Err() == nil && !conn.IsClosed() {
						c.insert(ctx, conn, socket)
						select {
						case <-tick.C:
						case <-ctx.Done():
						}
					}
				})
			}
		})
	}
	clients.Wait()
}

// storm starts further clients at once, which log in again and again until ctx ends.
func (c *crowd) storm(ctx context.Context, size int) {
	var clients sync.WaitGroup
	for range size {
		clients.Go(func() {
			for ctx.Err() == nil {
				c.session(ctx, func(*pgconn.PgConn, *net.TCPConn) { sleep.For(ctx, loginTimeout) })
			}
		})
	}
	clients.Wait()
}

// session tries to log in, and calls use if that succeeds.
func (c *crowd) session(ctx context.Context, use func(*pgconn.PgConn, *net.TCPConn)) {
	var socket net.Conn
	config := c.config.Copy()
	config.DialFunc = func(ctx context.Context, network, address string) (_ net.Conn, err error) {
		if socket != nil { // pgconn dials again after an I/O error
			return nil, errors.New("the crowd sends no cancel requests")
		}
		socket, err = c.config.DialFunc(ctx, network, address)
		return socket, err
	}
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		sleep.For(ctx, c.timeout/10)
		return
	}
	defer socket.Close()
	use(conn, socket.(*net.TCPConn))
}

func (c *crowd) insert(ctx context.Context, conn *pgconn.PgConn, socket net.Conn) {
	var id int64
	c.locked(func() { c.mu.lastID++; id = c.mu.lastID })
	giveUp := time.AfterFunc(c.timeout, func() {
		if socket.Close() == nil {
			c.locked(func() { c.mu.left[id] = time.Now() })
		}
	})
	err := conn.Exec(ctx, fmt.Sprintf("INSERT INTO crowd SELECT %d FROM pg_sleep(%g)", id, crowdStatement.Seconds())).Close()
	if giveUp.Stop() && err == nil {
		c.locked(func() { c.mu.served = append(c.mu.served, time.Now()) })
	}
}

func (c *crowd) locked(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

// throughput waits for two timeouts, and returns the number of inserts that were acknowledged in that time.
func (c *crowd) throughput(ctx context.Context) int {
	from := time.Now()
	sleep.For(ctx, 2*c.timeout)
	c.mu.Lock()
	defer c.mu.Unlock()
	first, _ := slices.BinarySearchFunc(c.mu.served, from, time.Time.Compare)
	end, _ := slices.BinarySearchFunc(c.mu.served, from.Add(2*c.timeout), time.Time.Compare)
	return end - first
}
