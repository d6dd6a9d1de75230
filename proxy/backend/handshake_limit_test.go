package backend

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/cpulimit"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// TestOnlyClientsWaitForHandshakes checks that logins and cancel requests wait for a slot, and that pgproxy's own
// connections pass them.
func TestOnlyClientsWaitForHandshakes(t *testing.T) {
	const patience = time.Minute
	config := &tls.Config{Certificates: []tls.Certificate{fake.NewAuthority(t).Pair("db")}}
	server := fake.NewServer(t, func(conn net.Conn) {
		_ = conn.SetDeadline(time.Now().Add(patience))
		fake.ReadStartup(conn)
		_, _ = conn.Write([]byte{'S'})
		_ = tls.Server(conn, config).Handshake()
	})
	c := withTLS(t, TLSConfig{Mode: SSLRequire})
	c.handshakes = cpulimit.New(1)
	must(t, c.handshakes.Acquire(t.Context()))
	var clients sync.WaitGroup
	defer clients.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	clients.Go(func() { _, _ = c.logIn(ctx, server.Address) })
	// A client closes its connection after a CancelRequest, which must be forwarded all the same.
	gone := cpulimit.WithClient(ctx, func() bool { return true })
	clients.Go(func() { _, _ = c.Cancel(gone, server.Address, 1, make([]byte, 4)) })
	await.True(t, "both handshakes wait", c.handshakes.Backlogged)

	own, err := c.route(server.Address, nil).dial(ctx)
	must(t, err)
	_ = own.Close()
}
