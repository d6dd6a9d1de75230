package balancer

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// binary is the path of the pgproxy binary under test.
var binary string

func TestMain(m *testing.M) { os.Exit(proxytest.Main(m, &binary)) }

// balancerAddress is the source address of HAProxy's connections. The tests' own connections to pgproxy come
// from 127.0.0.1, and need no PROXY header.
const balancerAddress = "127.0.0.2"

// startHAProxy runs HAProxy until the test ends, and returns its port. It distributes connections over the
// ports in turn. options is appended to each server line.
func startHAProxy(t *testing.T, options string, ports ...int) int {
	t.Helper()
	port := pgtest.FreePort(t)
	config := fmt.Sprintf(`global
  maxconn 200
  nbthread 1
listen pgproxy
  mode tcp
  bind %s
  source %s
  balance roundrobin
  timeout connect 1m
  timeout client 10m
  timeout server 10m
`, port.Address(), balancerAddress)
	for i, p := range ports {
		config += fmt.Sprintf("  server p%d 127.0.0.1:%d %s\n", i, p, options)
	}
	path := filepath.Join(t.TempDir(), "haproxy.cfg")
	must(t, os.WriteFile(path, []byte(config), 0o600))
	cmd := exec.CommandContext(t.Context(), "haproxy", "-db", "-f", path)
	cmd.Stderr, cmd.SysProcAttr = t.Output(), &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	await.True(t, "HAProxy listens", func() bool {
		conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", port.Address())
		return err == nil && conn.Close() == nil
	})
	return port.Number
}

// dial logs in as the application role through a port on 127.0.0.1. from is the client's address, and
// settings is appended to the connection string.
func dial(t *testing.T, port int, from, settings string) (*pgconn.PgConn, error) {
	t.Helper()
	config, err := pgconn.ParseConfig(fmt.Sprintf("host=127.0.0.1 port=%d dbname=%s user=%s password=%s sslmode=disable %s",
		port, pgtest.AppDatabase, pgtest.AppUser, pgtest.Password(pgtest.AppUser), settings))
	must(t, err)
	config.DialFunc = (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).DialContext
	conn, err := pgconn.ConnectConfig(t.Context(), config)
	if err == nil {
		t.Cleanup(func() { _ = conn.Close(context.Background()) })
	}
	return conn, err
}

// connect is like dial, but fails the test if the login fails.
func connect(t *testing.T, port int, from, settings string) *pgconn.PgConn {
	t.Helper()
	conn, err := dial(t, port, from, settings)
	must(t, err)
	return conn
}

// value runs a simple query and returns the first column of its first row, or "" if there is none.
func value(t *testing.T, conn *pgconn.PgConn, sql string) string {
	t.Helper()
	results, err := conn.Exec(t.Context(), sql).ReadAll()
	must(t, err)
	if len(results[0].Rows) == 0 {
		return ""
	}
	return string(results[0].Rows[0][0])
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		late.Fatal(t, err)
	}
}
