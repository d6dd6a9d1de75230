package proxy

import (
	"errors"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/internal/route"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// client is one client connection. It is owned by its event loop, or by the goroutine that starts its session
// or copies its replication stream. After the session has begun, only route, poolRequest and lastServer change.
type client struct {
	admission.ClientInfo
	upstream  *Upstream
	requested route.Login // names that the client sent; ClientInfo.Database is the name on the servers
	// route is nil for a console client. A reload replaces it, but never with a route to another destination.
	route atomic.Pointer[route.Route]
	// conn is the TCP or Unix connection, or a *tls.Conn on top of it. The client struct keeps no separate
	// buffer of unread bytes.
	conn net.Conn
	// raw is the underlying TCP or Unix connection. Without TLS it equals conn.
	raw net.Conn
	// loop is the event loop that serves the session, and sock is the client's socket in that loop. While
	// they are set, the fields conn and raw both refer to sock. Both are nil for replication and console
	// clients after authentication, because those use blocking I/O.
	loop atomic.Pointer[eventLoop] // changed under the session's lock; see clientSession.moveTo
	sock *socket

	// application is the client's application_name, sanitized for display. It does not include the client
	// address that addHost may append.
	application string
	sentAppName string // application_name exactly as sent; used to match balance.redirects
	// transactionMode is true if the session releases its server connections between transactions.
	transactionMode bool
	// startsDetached is true if the session needs no server connection before its first statement.
	startsDetached bool
	// overridesAppName is true if the session sets its own application_name on every server connection that
	// it acquires (transaction mode). It can then use connections that other applications opened.
	overridesAppName bool
	// readOnly is true if the client connected to the read-only port or the virtual IP for reads, or if its
	// route is read-only. See read_only.go.
	readOnly bool
	// byReadOnlyPort is true if the client connected to listen.read_only.
	byReadOnlyPort bool

	poolRequest atomic.Pointer[pool.Request] // cached result of the request method

	loggedInAt time.Time // when the login was logged; zero if it was not
	// lastServer describes the server connection that the client used last. Only the code that is serving the
	// client writes it.
	lastServer struct {
		backend string // empty if the client has not used a server yet
		pid     uint32
		standby bool // true if the server was a standby
	}
}

// inBoundedSession reports whether the client logged in to a session pool with pool.bounded.
func (c *client) inBoundedSession() bool { return c.startsDetached && !c.transactionMode }

// addHost appends the client's IP address to its application_name. It leaves replication clients alone,
// because the primary identifies synchronous standbys by that name.
func (c *client) addHost() {
	if c.Replication != pgwire.ReplicationNone {
		return
	}
	host := "unix"
	if c.Remote.IsValid() {
		host = c.Remote.Addr().Unmap().String()
	}
	if c.AppName != "" {
		const between = " - "
		host = c.AppName[:min(len(c.AppName), pgwire.MaxName-len(between)-len(host))] + between + host
	}
	c.setAppName(host)
}

// setAppName replaces the application_name that is sent to the servers.
func (c *client) setAppName(name string) {
	c.AppName = name
	c.Params = slices.DeleteFunc(slices.Clone(c.Params), isApplicationName)
	c.Params = append(c.Params, pgwire.Parameter{Name: "application_name", Value: name})
}

// namesApplication reports whether the client's startup packet is certain to determine its application_name.
// The packet must have that parameter, because otherwise a setting of the role may apply. It must not have
// the parameter "options", which can set the name too.
func (c *client) namesApplication() bool {
	named := false
	for _, p := range c.Params {
		if p.Name == "options" {
			return false
		}
		named = named || p.Name == "application_name"
	}
	return named
}

// send writes the queued startup messages and b to the client in a single write.
func (c *client) send(b []byte) error {
	_, err := c.conn.Write(c.TakeUnsent(b))
	return err
}

// Control implements departure.Socket.
func (c *client) Control(f func(fd uintptr)) error {
	sc, ok := c.raw.(syscall.Conn)
	if !ok {
		return errors.ErrUnsupported
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Control(f)
}

// usesProtocol32 reports whether the client negotiated protocol 3.2 or later, which allows longer cancel
// keys.
func (c *client) usesProtocol32() bool { return c.Protocol >= pgwire.Version32 }

// sendFinal sends the last message before the connection is closed. It waits at most one second for a client
// that is not reading.
func (c *client) sendFinal(b []byte) {
	_ = c.conn.SetDeadline(time.Now().Add(time.Second))
	_ = c.send(b)
}

// lingerTime is how long pgproxy discards a client's input after its session has ended, before it closes the
// socket.
const lingerTime = time.Second

// awaitClientClose shuts down the sending side and discards input until the client closes the connection, for
// at most lingerTime. Closing a socket with unread input would reset the connection, and the client could
// lose the last message sent to it (RFC 1122, 4.2.2.13).
func awaitClientClose(c *client) {
	_ = c.conn.SetDeadline(time.Now().Add(lingerTime))
	closeWrite(c.conn)
	closeWrite(c.raw)
	_, _ = io.Copy(io.Discard, c.raw)
}

func isApplicationName(p pgwire.Parameter) bool { return p.Name == "application_name" }
