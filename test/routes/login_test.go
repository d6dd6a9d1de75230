package routes

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// A client with a SCRAM password writes three messages during its login.
const (
	afterFirstSCRAM = 2 // pgproxy has chosen the route, and the client is not authenticated yet
	afterLastSCRAM  = 3
)

// interruptedConn calls interrupt after a number of writes.
type interruptedConn struct {
	net.Conn
	writes    int
	interrupt func()
}

func (c *interruptedConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if c.writes--; c.writes == 0 {
		c.interrupt()
	}
	return n, err
}

// loginDuring logs anna in to the database shop, and calls interrupt after the given number of messages. After the
// last message it first waits until pgproxy has authenticated the client.
func (r *routed) loginDuring(messages int, settings string, interrupt func()) (*pgconn.PgConn, error) {
	config, err := pgconn.ParseConfig(r.DSN("shop", "anna") + " " + settings)
	must(r.t, err)
	config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		return &interruptedConn{conn, messages, func() {
			if messages == afterLastSCRAM {
				await.True(r.t, "the client is authenticated", func() bool { return r.Metric(r.t, `pgproxy_client_connections{state="starting"}`) == 0 })
			}
			interrupt()
		}}, err
	}
	ctx, cancel := context.WithTimeout(r.t.Context(), time.Minute)
	defer cancel()
	return pgconn.ConnectConfig(ctx, config)
}

// wantRefusal checks the result of a login whose destination has changed.
func wantRefusal(t *testing.T, what string, conn *pgconn.PgConn, err error) {
	t.Helper()
	if err == nil {
		_ = conn.Close(t.Context())
	}
	// A login to a server that times out has the same SQLSTATE.
	const want = "the configuration has changed during the login; connect again (SQLSTATE 57P03)"
	if err == nil || !strings.HasSuffix(err.Error(), want) {
		t.Errorf("%s: the login returned %v, want %q", what, err, want)
	}
}

// shopRoute returns the routes with one route for the database shop.
func shopRoute(keys string) string {
	return "unrouted: refuse\nroutes: [{database: shop, " + keys + "}, " + harnessRoute + "]\n"
}

// startForLogins starts a pgproxy whose drain outlasts the test.
func startForLogins(t *testing.T) *routed {
	t.Helper()
	return start(t, 0, proxytest.Options{Listen: "tls: {mode: disable}, drain: 1h", Metrics: true, Sections: shopRoute("dbname: app")})
}

var poolKinds = []string{"pool: {mode: session}", "pool: {mode: session, bounded: true, size: 5}", "pool: {mode: transaction}"}

// TestRouteChangesDuringAuthentication checks that a client is refused if it has authenticated for a destination
// that its route no longer has. Any other change applies to its session.
func TestRouteChangesDuringAuthentication(t *testing.T) {
	p := startForLogins(t)
	role := "dbname: app, user: anna, role: reporter, password_file: " + secretFile(t, pgtest.Password("reporter"))
	for _, pool := range poolKinds {
		for _, after := range []string{"dbname: other", role, "dbname: app, read_only: true", "refuse: true", "dbname: app, user: bert"} {
			p.reload(shopRoute("dbname: app, " + pool))
			conn, err := p.loginDuring(afterFirstSCRAM, "", func() { p.reload(shopRoute(after)) })
			wantRefusal(t, pool+" to "+after, conn, err)
		}
	}

	p.reload(shopRoute("dbname: app"))
	conn, err := p.loginDuring(afterFirstSCRAM, "", func() { p.reload(shopRoute("dbname: app, pool: {mode: transaction}")) })
	must(t, err)
	defer conn.Close(t.Context())
	// Only in session mode does a client learn the ID of its server process.
	p.want(conn, fmt.Sprintf("SELECT current_database(), pg_backend_pid() = %d", conn.PID()), "app f")
}

// TestRouteChangesWhileLoginAwaitsServer checks that a login stops waiting for the server of its old destination.
func TestRouteChangesWhileLoginAwaitsServer(t *testing.T) {
	p := startForLogins(t)
	const slowServer = "options='-c post_auth_delay=600'"
	move := func(pool, settings string) {
		t.Helper()
		p.reload(shopRoute("dbname: app, " + pool))
		conn, err := p.loginDuring(afterLastSCRAM, settings, func() { p.reload(shopRoute("dbname: other, " + pool)) })
		wantRefusal(t, pool+" with "+settings, conn, err)
	}
	for _, pool := range poolKinds {
		move(pool, slowServer)
	}
	must(t, p.pg.Primary().Exec(t.Context(), "postgres", "ALTER ROLE anna REPLICATION"))
	move(poolKinds[0], slowServer+" replication=database")

	_, err := p.operator.Pause(t.Context(), time.Minute, 0, func([]pcp.Session) error { return nil })
	must(t, err)
	for _, pool := range poolKinds {
		move(pool, slowServer)
	}
	conn := p.connect("shop", "anna")
	_, err = p.operator.Resume(t.Context())
	must(t, err)
	p.want(conn, "SELECT current_database()", "other")
}

// TestLoginAwaitsDrain checks that a login that waits for the sessions in the old database reaches the new one, even
// after a further reload. If that reload changes the destination again, the login is refused without delay.
func TestLoginAwaitsDrain(t *testing.T) {
	p := startForLogins(t)
	for _, pool := range poolKinds {
		p.reload(shopRoute("dbname: app, " + pool))
		slow := p.connect("shop", "anna")
		p.want(slow, "BEGIN; INSERT INTO t VALUES (0)", "")

		p.reload(shopRoute("dbname: postgres, " + pool))
		conn, err := p.loginDuring(afterLastSCRAM, "", func() { p.reload(shopRoute("dbname: other, " + pool)) })
		wantRefusal(t, pool, conn, err)

		conn, err = p.loginDuring(afterLastSCRAM, "", func() {
			p.reload(shopRoute("dbname: other, user: anna, " + pool))
			p.want(slow, "COMMIT", "")
		})
		must(t, err)
		p.want(conn, "SELECT current_database()", "other")
		must(t, conn.Close(t.Context()))
	}
}
