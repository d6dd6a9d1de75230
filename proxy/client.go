package proxy

import (
	"io"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// client is one client connection. Its event loop owns it, or the goroutine that begins its session or copies
// its bytes. After its session has begun nothing here changes any more but requested and served.
type client struct {
	admission.ClientInfo
	// conn is the plain TCP or Unix connection or a *tls.Conn over it. All bytes that
	// were read from it have been used: nothing is buffered beside it.
	conn net.Conn
	// raw is the TCP or Unix connection itself, equal to conn without TLS.
	raw net.Conn
	// loop serves the session; nil: a replication client. Else sock is conn and raw, once it has
	// been handed to the loop.
	loop *eventLoop
	sock *socket

	application string // the client's application_name, cleaned for operators, without the address of addHost
	sentAppName string // the same as the client has sent it, only for balance.redirects
	// renames: a server connection that another application has opened will do, since
	// the session gives its own name to each that it gets (transaction mode).
	overridesAppName bool
	// readOnly: see read_only.go.
	readOnly bool
	// byReadOnlyPort: it has come by listen.read_only.
	byReadOnlyPort bool

	poolRequest atomic.Pointer[pool.Request] // see request

	loggedInAt time.Time // when the log was told of it; zero: it was not
	// served is the last server connection that it had. Who serves the client writes it.
	lastServer struct {
		backend string // "" none
		pid     uint32
		standby bool // it was one to a standby
	}
}

// addHost puts the client's address behind its application_name. That of a replication client stays: the
// primary knows synchronous standbys by it.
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

// setAppName replaces the application_name that the servers get.
func (c *client) setAppName(name string) {
	c.AppName = name
	c.Params = slices.DeleteFunc(slices.Clone(c.Params), isApplicationName)
	c.Params = append(c.Params, pgwire.Parameter{Name: "application_name", Value: name})
}

// names reports that application_name is what the startup parameter of that name says:
// options may say something else, and without it the role may.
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

// tell sends what is unsent and b, in one piece.
func (c *client) send(b []byte) error {
	_, err := c.conn.Write(c.TakeUnsent(b))
	return err
}

// protocol32 tells whether the client takes cancel keys of protocol 3.2.
func (c *client) usesProtocol32() bool { return c.Protocol >= pgwire.Version32 }

// tellLast sends what a client is told before its connection is closed, without
// waiting for one that does not read.
func (c *client) sendFinal(b []byte) {
	_ = c.conn.SetDeadline(time.Now().Add(time.Second))
	_ = c.send(b)
}

// lingerTime is how long a client may go on sending that has been told the end.
const lingerTime = time.Second

// awaitClientClose waits until a client ends its connection that has sent what nobody has read, for
// lingerTime at most: closed at once, the connection would be reset, and the client would not see
// what it was told last (RFC 1122, 4.2.2.13).
func awaitClientClose(c *client) {
	_ = c.conn.SetDeadline(time.Now().Add(lingerTime))
	closeWrite(c.conn)
	closeWrite(c.raw)
	_, _ = io.Copy(io.Discard, c.raw)
}

func isApplicationName(p pgwire.Parameter) bool { return p.Name == "application_name" }
