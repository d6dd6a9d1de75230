package robustness

import (
	"context"
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestLimits checks pgproxy's behavior at its limits on clients, server connections, startup time and file
// descriptors.
func TestLimits(t *testing.T) {
	c := startCluster(t, 1)
	t.Run("max_clients", func(t *testing.T) { testMaxClients(t, c) })
	t.Run("max_connections", func(t *testing.T) { testMaxConnections(t, c) })
	t.Run("startup timeout", func(t *testing.T) { testStartupTimeout(t, c) })
	t.Run("file descriptors", func(t *testing.T) { testFewDescriptors(t, c) })
	t.Run("the server's max_connections", func(t *testing.T) { testServerFull(t, c) })
}

func testMaxClients(t *testing.T, c *pgtest.Cluster) {
	r := &rig{cluster: c, proxy: startProxy(t, c, proxytest.Options{Listen: "tls: {mode: disable}, drain: 1s, max_clients: 3"})}
	r.unused(t)
	before := r.usage(t)
	all := []*wire{r.wire(t), r.wire(t), r.wire(t)}
	for range repetitions() {
		r.refused(t, "53300", "pgproxy: sorry, too many clients already")
	}
	for _, w := range all {
		if got := w.value("SELECT 1"); got != "1" {
			t.Errorf("a session got %q", got)
		}
	}
	all[0].send(pgwire.AppendEmpty(nil, pgwire.Terminate))
	await.Until(t, "a client logs in", func(context.Context) error {
		conn, err := pgconn.Connect(t.Context(), r.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser))
		if err != nil {
			return err
		}
		return conn.Close(t.Context())
	})
	for _, w := range all {
		must(t, w.Close())
	}
	r.settled(t, before)
}

// testFewDescriptors connects more clients than pgproxy has file descriptors. Silent connections must not
// lock out real clients, excess clients must get SQLSTATE 53300, and pgproxy must keep some descriptors for
// itself.
func testFewDescriptors(t *testing.T, c *pgtest.Cluster) {
	const most = 256
	r := &rig{cluster: c, proxy: startProxy(t, c, proxytest.Options{Sections: "pool: {mode: transaction}\n"})}
	r.unused(t)
	var limit unix.Rlimit
	must(t, unix.Prlimit(r.proxy.PID(), unix.RLIMIT_NOFILE, nil, &limit))
	limit.Cur = most
	must(t, unix.Prlimit(r.proxy.PID(), unix.RLIMIT_NOFILE, &limit, nil))
	for range 2 * most {
		conn, err := net.Dial("tcp", r.proxy.Address())
		must(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		_, err = conn.Write([]byte{0, 0, 0}) // The kernel defers the accept until data arrives.
		must(t, err)
	}
	first := r.wire(t)
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	for n := 0; ; n++ {
		conn, err := pgconn.Connect(ctx, r.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser))
		if err != nil {
			if e := pgError(err); e == nil || e.Code != "53300" || n < most/2 {
				t.Errorf("client %d: %v", n, err)
			}
			break
		}
		t.Cleanup(func() { _ = conn.Close(context.Background()) })
		if n == most {
			t.Fatalf("%d clients have come in", n)
		}
	}
	now, err := r.tryUsage(ctx) // Reading the metrics needs one of the reserved descriptors.
	must(t, err)
	if now.files > most-10 {
		t.Errorf("%d file descriptors are in use", now.files)
	}
	if got := first.value("SELECT 1"); got != "1" {
		t.Errorf("a session got %q", got)
	}
	if log := r.proxy.Log(); strings.Contains(log, syscall.EMFILE.Error()) {
		t.Errorf("no file descriptor was left:\n%s", log)
	}
}

// unused waits until pgproxy has no clients, which means that the session of the readiness check has ended.
func (r *rig) unused(t *testing.T) {
	t.Helper()
	await.Until(t, "all sessions have ended", func(context.Context) error {
		now, err := r.tryUsage(t.Context())
		if err == nil && now.clients+now.used > 0 {
			err = fmt.Errorf("%d clients and %d used server connections", now.clients, now.used)
		}
		return err
	})
}

// refused checks that a login fails with the given SQLSTATE and message.
func (r *rig) refused(t *testing.T, code, text string) {
	t.Helper()
	_, err := pgconn.Connect(t.Context(), r.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser))
	if e := pgError(err); e == nil || e.Code != code || e.Message != text || e.Severity != "FATAL" {
		t.Errorf("got %v, want %s %s", err, code, text)
	}
}

// testMaxConnections exhausts backends.max_connections on the primary, and checks that further logins time
// out.
func testMaxConnections(t *testing.T, c *pgtest.Cluster) {
	r := &rig{cluster: c, proxy: startProxy(t, c, proxytest.Options{
		Backend: "max_connections: 2", Sections: "pool: {wait: 100ms}\n",
	})}
	r.unused(t)
	all := []*wire{r.wire(t), r.wire(t)}
	for range 3 {
		r.refused(t, "53300", `pgproxy: no server connection to "h1" for database "app", user "app" within 100ms: backends.max_connections 2`)
	}
	// After a client leaves, pgproxy closes its idle server connection to make room for a client with other
	// startup parameters.
	all[0].send(pgwire.AppendEmpty(nil, pgwire.Terminate))
	all[0].ends()
	await.Until(t, "another client logs in", func(context.Context) error {
		conn, err := pgconn.Connect(t.Context(), r.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser)+" application_name=another")
		if err != nil {
			return err
		}
		return conn.Close(t.Context())
	})
	if got := all[1].value("SELECT 1"); got != "1" {
		t.Errorf("a session got %q", got)
	}
	r.onPrimary(t, "SELECT count(*) <= 2 FROM pg_stat_activity WHERE usename = 'app'")
}

// testStartupTimeout stalls connections at each stage of the startup, and checks that pgproxy closes them.
func testStartupTimeout(t *testing.T, c *pgtest.Cluster) {
	r := &rig{cluster: c, proxy: startProxy(t, c, proxytest.Options{
		Listen: "tls: {mode: disable}, drain: 1s, startup: {timeout: 3s}",
	})}
	var established *wire
	await.Until(t, "a login succeeds", func(context.Context) (err error) { // Retry, because on a busy machine this login can time out too.
		established, err = tryWire(t, r.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser))
		return err
	})
	established.value("SELECT 1") // A session may not appear in the metrics before its first query.
	before := r.usage(t)
	startup := pgwire.AppendStartup(nil, 196608, startupParameters)
	var all []*wire
	for _, b := range [][]byte{nil, startup[:3], startup[:20], startup, pgwire.AppendSSLRequest(nil)} {
		for range repetitions() {
			w := r.dialRaw(t)
			w.send(b)
			all = append(all, w)
		}
	}
	for _, w := range all {
		w.endsRaw()
	}
	r.settled(t, before)
	if got := established.value("SELECT 1"); got != "1" {
		t.Errorf("an established session got %q", got)
	}
}

// testServerFull checks that the client receives the server's own error if the server refuses another
// connection.
func testServerFull(t *testing.T, c *pgtest.Cluster) {
	r := &rig{cluster: c, proxy: startProxy(t, c, proxytest.Options{Sections: "pool: {wait: 1s}\n"})}
	must(t, c.Primary().Exec(t.Context(), "postgres", "ALTER ROLE app CONNECTION LIMIT 2"))
	defer func() {
		must(t, c.Primary().Exec(context.Background(), "postgres", "ALTER ROLE app CONNECTION LIMIT -1"))
	}()
	r.onPrimary(t, "SELECT count(*) <= 1 FROM pg_stat_activity WHERE usename = 'app'")
	_, _ = r.wire(t), r.wire(t)
	r.refused(t, "53300", `too many connections for role "app"`)
}
