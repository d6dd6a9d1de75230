package admission

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// errWouldBlock is returned by Conn.Take and Listener.Accept when nothing is available.
const errWouldBlock = syscall.EAGAIN

// Conn is a client connection that an event loop serves. Only Secure blocks.
type Conn interface {
	// Watch registers fd with the event loop, which then calls s.Readable when data arrives. The Conn owns fd
	// from now on, even if Watch fails.
	Watch(fd int, s *Startup) error
	// Take reads the available bytes, or returns syscall.EAGAIN if there are none.
	Take(b []byte) (int, error)
	// Resume makes the event loop call Startup.Readable again if there is unread input. It is needed after
	// Readable has returned false.
	Resume()
	// Secure performs the TLS handshake within the timeout. read holds the handshake bytes that were already
	// read. Startup.Readable is not called during the handshake.
	Secure(ctx context.Context, config *tls.Config, read []byte, timeout time.Duration) (tls.ConnectionState, error)
	// Post schedules f to run on the connection's event loop.
	Post(f func())

	Write(b []byte) (int, error)
	CloseWrite() error
	Close() error
	LocalAddr() net.Addr // returns nil for a Unix socket
	Control(f func(fd uintptr)) error
}

// Client is a client connection during or after its authentication.
type Client struct {
	ClientInfo
	Conn Conn
	// Unread holds the bytes that the client sent after its last authentication message.
	Unread []byte
}

// ClientInfo holds the contents of a client's startup packet and the result of its authentication.
type ClientInfo struct {
	Remote   netip.AddrPort // from the PROXY header if there is one; invalid for a Unix socket
	ReadOnly bool           // true if the client connected to the read-only port

	User, Database string // truncated as by PostgreSQL; Database is empty for physical replication
	ServerName     string // server name that the client sent in the TLS handshake, if any
	Cluster        string // set by Deps.Route if the log must name the cluster
	Route          any    // set by Deps.Route; opaque to this package
	// Params holds the startup parameters in the order in which they were sent, including duplicates. It
	// omits user, database, replication and the _pq_. options.
	Params      []pgwire.Parameter
	AppName     string // application_name from Params, truncated and sanitized as by PostgreSQL 15
	Protocol    uint32 // negotiated protocol version
	Replication pgwire.Replication
	Credential  *auth.Credential
	Method      auth.Method // method by which the client authenticated
	// Account holds the identity and the settings of the role and the database at the time of the login.
	Account auth.Account
	Asked   time.Time // when Account was looked up
	// Provenance tells where the OIDs in Account are valid.
	Provenance *auth.Provenance
	// Console is true if the client connects to the PgBouncer console instead of a database.
	Console bool

	// Unsent holds messages that are sent together with the next write to the client. Like PostgreSQL
	// (sendAuthRequest), pgproxy does not flush AuthenticationOk or the message before it, because the client
	// need not reply to them.
	Unsent []byte
}

// SentAppName returns application_name exactly as the client sent it. It can have any length and contain any
// bytes.
func (c *ClientInfo) SentAppName() (name string) {
	for _, p := range c.Params {
		if p.Name == "application_name" {
			name = p.Value
		}
	}
	return name
}

// Local reports whether the client connected through a Unix socket.
func (c *ClientInfo) Local() bool { return !c.Remote.IsValid() }

// Addr returns the client's address as shown in logs and by SHOW commands.
func (c *ClientInfo) Addr() string { return AddrName(c.Remote) }

// AddrName formats a client address for display. An invalid address stands for a Unix socket and is shown as
// "[local]".
func AddrName(remote netip.AddrPort) string {
	if !remote.IsValid() {
		return "[local]"
	}
	return remote.String()
}

// TakeUnsent returns c.Unsent followed by b, for sending in one write, and clears c.Unsent.
func (c *ClientInfo) TakeUnsent(b []byte) []byte {
	if len(c.Unsent) > 0 {
		b = append(c.Unsent, b...)
		c.Unsent = nil
	}
	return b
}

// send writes c.Unsent followed by b to the client.
func (c *Client) send(b []byte) error {
	b = c.TakeUnsent(b)
	if len(b) == 0 {
		return nil
	}
	_, err := c.Conn.Write(b)
	return err
}
