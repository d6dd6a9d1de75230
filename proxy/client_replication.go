package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// halfCloseTimeout is how long a replication client may keep sending after the server has closed its side.
const halfCloseTimeout = 10 * time.Second

// serveReplication opens a dedicated server connection for a replication client, such as pg_basebackup,
// pg_receivewal or a standby. It copies bytes in both directions until both sides have closed.
func (u *Upstream) serveReplication(ctx context.Context, c *client) error {
	defer context.AfterFunc(ctx, func() { _ = c.raw.Close() })()
	var serverConn *pool.LeasedConn
	err := u.server.whileRouted(ctx, c, func(ctx context.Context) (err error) {
		serverConn, err = u.acquireDedicated(ctx, c)
		return err
	})
	if serverConn != nil {
		defer serverConn.Close()
	}
	if err != nil {
		c.sendFinal(fatalResponse(err))
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = pool.Abandon(serverConn.Raw) })()

	u.server.logins.loggedIn(c, serverConn)
	key := u.server.cancels.Register(serverConn.PID, c.usesProtocol32(), connCanceler{serverConn}, u.cluster.Cancels)
	defer u.server.cancels.Unregister(key)
	out := serverConn.Notices
	for _, p := range serverConn.Params {
		out = pgwire.AppendParameterStatus(out, p.Name, p.Value)
	}
	out = pgwire.AppendBackendKeyData(out, serverConn.PID, key.Secret())
	if err := c.send(pgwire.AppendReadyForQuery(out, pgwire.TxIdle)); err != nil {
		return fmt.Errorf("send startup: %w", err)
	}

	var up sync.WaitGroup
	up.Go(func() {
		if _, err := io.Copy(serverConn.Conn, replicationInput{ctx, c, serverConn.Term}); errors.Is(err, pool.ErrNoLease) {
			// The lease on the primary has expired for good, or the client has left meanwhile. Abort the connection, so that the server's remaining
			// output is not forwarded to the client.
			_ = pool.Abandon(serverConn.Raw)
		}
		closeWrite(serverConn.Conn)
	})
	_, err = io.Copy(c.conn, serverConn.Conn)
	closeWrite(c.conn)
	_ = c.raw.SetReadDeadline(time.Now().Add(halfCloseTimeout))
	up.Wait()
	return err
}

// replicationInput reads from a replication client. It holds the input back while the term is suspended, and discards it
// if the client has left by the end of that wait.
type replicationInput struct {
	ctx    context.Context
	client *client
	term   *pool.PrimaryTerm
}

func (in replicationInput) Read(b []byte) (int, error) {
	n, err := in.client.conn.Read(b)
	if n > 0 && !in.term.Valid() {
		if in.term.Await(in.ctx); departure.HungUp(in.client) {
			return 0, pool.ErrNoLease
		}
	}
	return n, err
}

// acquireDedicated opens a server connection for a replication client. It connects to a standby if the client
// is read-only, and otherwise to the primary.
func (u *Upstream) acquireDedicated(ctx context.Context, c *client) (*pool.LeasedConn, error) {
	if c.readOnly {
		b := u.cluster.AnyReadOnlyStandby()
		if b == nil {
			return nil, &pgError{Code: pgerrcode.CannotConnectNow, Message: "pgproxy: there is no standby"}
		}
		return u.cluster.Pools.Acquire(ctx, *b, c.request())
	}
	u.cluster.Pools.AwaitTerm(ctx)
	state := u.cluster.State()
	b := state.Backend(state.Primary)
	if b == nil {
		return nil, &pgError{Code: pgerrcode.CannotConnectNow, Message: "pgproxy: there is no primary"}
	}
	return u.cluster.Pools.Acquire(ctx, *b, c.request())
}

// connCanceler is the cancel.Target of a replication client, which always uses the same server connection.
type connCanceler struct{ serverConn *pool.LeasedConn }

func (t connCanceler) BeginCancel() (serverConn *pool.LeasedConn, mayCommit bool) {
	if !t.serverConn.BeginCancel() {
		return nil, false
	}
	return t.serverConn, true
}

func (t connCanceler) CancelWaiting(context.Context) bool { return false }

// unwatch takes the client's connection out of its event loop and switches it to blocking I/O.
func (c *client) unwatch(keepalive admission.KeepaliveConfig) error {
	k := c.sock
	conn, err := k.unwatch()
	if err != nil {
		return fmt.Errorf("remove the client from its event loop: %w", err)
	}
	// Restore the configured TCP keepalive settings, because net.FileConn has replaced them with its
	// defaults.
	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.SetKeepAliveConfig(keepalive.Net())
	}
	c.loop.Store(nil)
	c.sock, c.conn, c.raw = nil, conn, conn
	if k.tls != nil {
		c.conn = k.tls
	}
	if len(k.unread) > 0 {
		c.conn = newPrefixConn(c.conn, k.unread)
	}
	return nil
}

// unwatch removes the socket from its event loop and returns it as a blocking net.Conn. An existing TLS
// session continues on the returned connection.
func (s *socket) unwatch() (net.Conn, error) {
	if s.hasPendingWrite() {
		return nil, errors.New("client has not read its pending output")
	}
	fd, unread, err := s.conn.Release()
	if err != nil {
		return nil, err
	}
	file := os.NewFile(uintptr(fd), "client")
	defer file.Close()
	conn, err := net.FileConn(file)
	if err != nil {
		return nil, err
	}
	if s.transport == nil {
		s.unread = append(s.unread, unread...)
		return conn, nil
	}
	if s.transport.Conn, s.transport.sock = conn, nil; len(unread) > 0 {
		s.transport.Conn = newPrefixConn(conn, unread)
	}
	return conn, nil
}
