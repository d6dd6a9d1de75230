package admission

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// errWouldBlock is what a Conn has to read, and a Listener to accept, while there is nothing.
const errWouldBlock = syscall.EAGAIN

// Conn is a client's connection, which an event loop watches. But for Secure nothing of it waits.
type Conn interface {
	// Watch has the loop watch a socket, which the connection owns from now on, also after an
	// error. The startup is told of what comes.
	Watch(fd int, s *Startup) error
	// Take reads what is there, or returns syscall.EAGAIN.
	Take(b []byte) (int, error)
	// Resume has the startup told again of what there is to read, after it has read no more.
	Resume()
	// Secure makes it a TLS connection, for the timeout at most; read is what was taken of the
	// handshake. Meanwhile the startup is told nothing.
	Secure(ctx context.Context, config *tls.Config, read []byte, timeout time.Duration) (tls.ConnectionState, error)
	// Post has the loop call f soon.
	Post(f func())

	Write(b []byte) (int, error)
	CloseWrite() error
	Close() error
	LocalAddr() net.Addr // nil for a Unix socket
	Control(f func(fd uintptr)) error
}

// Client is a client that is being authenticated, or was.
type Client struct {
	ClientInfo
	Conn Conn
	// Unread is what has come behind the authentication.
	Unread []byte
}

// ClientInfo is what a client has said, and what is known of it.
type ClientInfo struct {
	Remote   netip.AddrPort // invalid for a Unix socket
	ReadOnly bool           // it has come by the port for read-only sessions

	User, Database string // as PostgreSQL truncates them; Database "" for physical replication
	// Params are the startup parameters in the client's order, with repetitions,
	// without user, database, replication and the _pq_. options.
	Params      []pgwire.Parameter
	AppName     string // the application_name among them, cut and cleaned as by PostgreSQL 15
	Protocol    uint32 // as negotiated
	Replication pgwire.Replication
	Credential  *auth.Credential
	Method      auth.Method // that has authenticated it
	// Account is who the role and the database were when the client logged in, and its settings.
	Account auth.Account
	Asked   time.Time // when that was asked for
	// Console: the client gets no database but PgBouncer's console.
	Console bool

	// Unsent is for the client, and goes out with what it is told next: nobody waits for
	// AuthenticationOk alone, nor for what comes just before it (PostgreSQL, sendAuthRequest).
	Unsent []byte
}

// SentAppName returns the application_name of Params, which can have any length and any bytes.
func (c *ClientInfo) SentAppName() (name string) {
	for _, p := range c.Params {
		if p.Name == "application_name" {
			name = p.Value
		}
	}
	return name
}

// Local reports that the client came by a Unix socket.
func (c *ClientInfo) Local() bool { return !c.Remote.IsValid() }

// Addr names the client in logs and in SHOW.
func (c *ClientInfo) Addr() string { return AddrName(c.Remote) }

// AddrName names a client by its address, which is invalid for a Unix socket.
func AddrName(remote netip.AddrPort) string {
	if !remote.IsValid() {
		return "[local]"
	}
	return remote.String()
}

// TakeUnsent returns what is unsent and b behind it, to be sent in one piece.
func (c *ClientInfo) TakeUnsent(b []byte) []byte {
	if len(c.Unsent) > 0 {
		b = append(c.Unsent, b...)
		c.Unsent = nil
	}
	return b
}

// tell sends what is unsent and b.
func (c *Client) send(b []byte) error {
	b = c.TakeUnsent(b)
	if len(b) == 0 {
		return nil
	}
	_, err := c.Conn.Write(b)
	return err
}
