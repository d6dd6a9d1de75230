package routes

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestMovedRouteNeverWritesToBoth changes the database of a route while clients write through it. Each client
// reconnects when its session ends. The last write to the old database must precede the first to the new one.
func TestMovedRouteNeverWritesToBoth(t *testing.T) {
	for _, mode := range []string{"session", "transaction"} {
		t.Run(mode, func(t *testing.T) {
			routes := func(dbname string) string {
				return fmt.Sprintf("routes: [{database: shop, dbname: %s, pool: {mode: %s}}, {database: app}]\n", dbname, mode)
			}
			p := start(t, 0, proxytest.Options{Listen: "tls: {mode: disable}, drain: 1m", Sections: routes("app")})
			for _, database := range []string{"app", "other"} {
				must(t, p.pg.Primary().Exec(t.Context(), database, "ALTER TABLE t ADD at timestamptz DEFAULT clock_timestamp()"))
			}
			bystander, slow := p.connect("app", "anna"), p.connect("shop", "anna")
			p.want(slow, "BEGIN; INSERT INTO t VALUES (0)", "")

			var writers sync.WaitGroup
			var acknowledged, disconnected atomic.Int64
			write := func(conn *pgconn.PgConn) (database string) {
				if database = p.run(conn, "INSERT INTO t VALUES (1) RETURNING current_database()"); database == "app" || database == "other" {
					acknowledged.Add(1)
				}
				return database
			}
			const clients = 4
			for range clients {
				conn := p.connect("shop", "bert")
				writers.Go(func() {
					for write(conn) == "app" {
					}
					disconnected.Add(1)
					if conn, err := p.dial("shop", "bert", ""); err != nil {
						t.Error(err)
					} else if got := write(conn); got != "other" {
						t.Errorf("the first write after the reconnection returned %q, want %q", got, "other")
					}
				})
			}
			await.True(p.t, "the clients write", func() bool { return acknowledged.Load() > 10*clients })
			p.reload(routes("other"))
			await.True(p.t, "the sessions of all writers have ended", func() bool { return disconnected.Load() == clients })
			impatient, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
			defer cancel()
			if _, err := pgconn.Connect(impatient, p.DSN("shop", "bert")); !pgconn.Timeout(err) {
				t.Errorf("a login during the open transaction returned %v, want it to wait", err)
			}
			p.want(slow, "INSERT INTO t VALUES (0)", "")
			p.want(slow, "COMMIT", "")
			p.want(slow, "SELECT 1", "57P01")
			writers.Wait()

			lastOld := p.run(bystander, "SELECT max(at) FROM t")
			other := p.connect("shop", "anna")
			p.want(other, "SELECT min(at) > '"+lastOld+"' FROM t", "t")
			inOld, err := strconv.ParseInt(p.run(bystander, "SELECT sum(n) FROM t"), 10, 64)
			must(t, err)
			p.want(other, "SELECT sum(n) FROM t", fmt.Sprint(acknowledged.Load()-inOld))
		})
	}
}

// TestReloadEndsOnlyChangedSessions checks for each key of a route whether its change ends a session.
func TestReloadEndsOnlyChangedSessions(t *testing.T) {
	password := secretFile(t, pgtest.Password("reporter"))
	const before = "unrouted: refuse\nroutes: [{database: shop, dbname: app}, " + harnessRoute + "]\n"
	p := start(t, 0, proxytest.Options{Listen: "tls: {mode: disable}, drain: 100ms", Sections: before})
	for routes, ends := range map[string]bool{
		"{database: shop, dbname: other}":                                                            true,
		"{database: shop, dbname: app, read_only: true}":                                             true,
		"{database: shop, dbname: app, user: bert}":                                                  true,
		"{database: shop, dbname: app, pool: {size: 3}}":                                             false,
		"{database: a}, {database: 'sh.*', dbname: app}":                                             false,
		"{database: shop, dbname: app, user: anna, role: anna}":                                      false,
		"{database: shop, dbname: app, user: anna, role: reporter, password_file: " + password + "}": true,
	} {
		idle, busy := p.connect("shop", "anna"), p.connect("shop", "anna")
		p.want(busy, "BEGIN; SELECT 1", "1")
		p.reload("unrouted: refuse\nroutes: [" + routes + "]\n")
		for _, conn := range []*pgconn.PgConn{idle, busy} {
			if !ends {
				p.want(conn, "SELECT current_database()", "app")
			} else if err := conn.WaitForNotification(t.Context()); code(err) != "57P01" {
				t.Errorf("%s: %v, want 57P01", routes, err)
			}
		}
		p.reload(before)
	}
}
