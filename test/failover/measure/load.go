package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

const (
	loadClients = 200
	loadRamp    = 4 * time.Second // time in which the clients start
	loginRetry  = 100 * time.Millisecond
)

// load runs the transaction of pgbench's script tpcb-like on TLS connections to the virtual IP. pgbench itself cannot
// measure a failover, because its clients exit when they lose their connection.
type load struct {
	config *pgconn.Config
	scale  int
	stop   func()

	mu struct {
		sync.Mutex
		commits []commit       // only appended to
		errors  map[string]int // by SQLSTATE, or by a description if there is none
	}
}

// startLoad starts the clients. rate is their total of transactions per second, or 0 for as many as possible. They have the
// connection timeout and the keepalives that docs/production.md recommends.
func startLoad(ctx context.Context, c *rig.Cluster, scale, rate int) *load {
	l := &load{config: &c.ServiceConfig(3 * time.Second).Config, scale: scale}
	l.mu.errors = map[string]int{}
	l.config.TLSConfig = &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519}}
	l.config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := c.Client.DialContext(ctx, network, address)
		if err == nil {
			err = conn.(*net.TCPConn).SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: 10 * time.Second, Interval: 5 * time.Second, Count: 3})
		}
		return conn, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var clients sync.WaitGroup
	l.stop = func() { cancel(); clients.Wait() }
	began, every := time.Now(), time.Nanosecond
	if rate > 0 {
		every = loadClients * time.Second / time.Duration(rate)
	}
	for i := range time.Duration(loadClients) {
		clients.Go(func() {
			sleep.For(ctx, loadRamp*i/loadClients)
			for ; ctx.Err() == nil; sleep.For(ctx, loginRetry) {
				l.session(ctx, began.Add(-every*i/loadClients), every)
			}
		})
	}
	return l
}

// session logs in, and begins a transaction at each multiple of every after origin. A client that is late begins its next
// transaction at once, but does not make up for further ones.
func (l *load) session(ctx context.Context, origin time.Time, every time.Duration) {
	conn, err := pgconn.ConnectConfig(ctx, l.config)
	if err != nil {
		l.countError(err, "failed login")
		return
	}
	defer conn.Conn().Close()
	for ctx.Err() == nil && !conn.IsClosed() {
		next := origin.Add(time.Since(origin).Truncate(every) + every)
		if err := l.transact(ctx, conn); err != nil {
			l.countError(err, "lost connection")
			if conn.Exec(ctx, "ROLLBACK").Close() != nil {
				return
			}
		}
		sleep.For(ctx, time.Until(next))
	}
}

func (l *load) transact(ctx context.Context, conn *pgconn.PgConn) error {
	account, teller, branch, delta := 1+rand.IntN(100000*l.scale), 1+rand.IntN(10*l.scale), 1+rand.IntN(l.scale), rand.IntN(10001)-5000
	var server string // the last value that the transaction returns
	for _, sql := range []string{
		"BEGIN",
		fmt.Sprintf("UPDATE pgbench_accounts SET abalance = abalance + %d WHERE aid = %d", delta, account),
		fmt.Sprintf("SELECT abalance FROM pgbench_accounts WHERE aid = %d", account),
		fmt.Sprintf("UPDATE pgbench_tellers SET tbalance = tbalance + %d WHERE tid = %d", delta, teller),
		fmt.Sprintf("UPDATE pgbench_branches SET bbalance = bbalance + %d WHERE bid = %d", delta, branch),
		fmt.Sprintf("INSERT INTO pgbench_history VALUES (%d, %d, %d, %d, CURRENT_TIMESTAMP) RETURNING host(inet_server_addr())", teller, branch, account, delta),
		"END",
	} {
		results, err := conn.Exec(ctx, sql).ReadAll()
		if err != nil {
			return err
		}
		if rows := results[0].Rows; len(rows) > 0 {
			server = string(rows[0][0])
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.commits = append(l.mu.commits, commit{time.Now(), server})
	return nil
}

func (l *load) countError(err error, kind string) {
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok {
		kind = refusal.Code
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.errors[kind]++
}

// takeErrors returns the errors since its last call.
func (l *load) takeErrors() map[string]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer clear(l.mu.errors)
	return maps.Clone(l.mu.errors)
}

func (l *load) commits() commits {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.commits
}
