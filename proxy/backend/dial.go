package backend

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/pgproxy/pgproxy/internal/pgaddr"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// dialed is a connection to a server before the startup.
type dialed struct {
	net.Conn
	raw       net.Conn
	binding   auth.ChannelBinding // of the server's certificate; nil without TLS
	proven    bool                // the server is who it should be: a Unix socket, or a certificate that was checked
	encrypted bool
}

// login begins a login there, which trusts a server with that where it is not proven.
func (d *dialed) login(c *auth.Credential, user string, unproven auth.Trust) *auth.Login {
	if d.proven {
		unproven = auth.TrustAll
	}
	return c.Login(user, d.binding, unproven)
}

// open connects to a server, without TLS. The connection belongs to the term, unless that is nil.
func (c *Connector) open(ctx context.Context, address string, t Term) (net.Conn, error) {
	to, err := pgaddr.Parse(address)
	if err != nil {
		return nil, err
	}
	ctx, release := within(ctx, t)
	defer release()
	raw, err := c.deps.Dial(ctx, to.Network, to.Target)
	if err != nil || t == nil {
		return raw, err
	}
	return t.Guard(raw)
}

// within bounds ctx by the term. A nil term has no end.
func within(ctx context.Context, t Term) (context.Context, func()) {
	if t == nil {
		return ctx, func() {}
	}
	return t.Within(ctx)
}

// errNoLogin tells of a server that says something else before the login can begin. It passes, as a
// net.Error does that is one of the network.
var errNoLogin net.Error = noLogin{}

type noLogin struct{}

func (noLogin) Error() string   { return "the server does not let anybody log in" }
func (noLogin) Timeout() bool   { return false }
func (noLogin) Temporary() bool { return true }

var (
	errNoTLS     = errors.New("the server does not support it")
	errHandshake = errors.New("TLS handshake")
)

// secure asks the server for TLS. Only in mode prefer may it say no.
func (s *serverTLS) secure(ctx context.Context, raw net.Conn, below func(net.Conn) net.Conn, address, host string) (*dialed, error) {
	config, err := s.config(address, host)
	if err != nil {
		return nil, err
	}
	release := bound(ctx, raw)
	// One byte is the answer. A second one was sent before the handshake, by a man in
	// the middle who hopes that it is taken for encrypted (CVE-2021-23222); it must
	// not even be left for the handshake to read.
	var answer [2]byte
	n := 0
	_, err = raw.Write(pgwire.AppendSSLRequest(nil))
	if err == nil {
		n, err = io.ReadAtLeast(raw, answer[:], 1)
	}
	if late := release(); late != nil {
		return nil, fmt.Errorf("request TLS: %w", late)
	}
	switch {
	case err != nil:
		return nil, fmt.Errorf("request TLS: %w", err)
	case answer[0] == 'S' && n > 1:
		return nil, errors.New("request TLS: received unencrypted data after the answer")
	case answer[0] != 'S' && n > 1:
		// The message of a process that cannot go on, as when the postmaster has just died.
		// It is not authenticated; libpq ignores it too (CVE-2024-10977).
		return nil, fmt.Errorf("request TLS: %w, answer %q", errNoLogin, answer[0])
	case answer[0] == 'N' && s.mode == SSLPrefer:
		return &dialed{Conn: raw, raw: raw}, nil
	case answer[0] == 'N':
		return nil, fmt.Errorf("request TLS: %w, backend_tls.mode is %s", errNoTLS, s.mode)
	case answer[0] != 'S':
		return nil, fmt.Errorf("request TLS: unexpected answer %q", answer[0])
	}
	conn := tls.Client(below(raw), config)
	if err := conn.HandshakeContext(ctx); err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx) // the handshake says only that it was cancelled
		}
		return nil, fmt.Errorf("%w: %w", errHandshake, err)
	}
	leaf := conn.ConnectionState().PeerCertificates[0]
	return &dialed{Conn: conn, raw: raw, binding: auth.EndpointBinding(leaf), proven: config.RootCAs != nil, encrypted: true}, nil
}

// bound interrupts reads and writes of conn when ctx ends. release undoes it and
// returns ctx's error if it struck; then the connection is of no use any more.
func bound(ctx context.Context, conn net.Conn) (release func() error) {
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	return func() error {
		if !stop() {
			return context.Cause(ctx)
		}
		return nil
	}
}

// Cancel sends a CancelRequest to a server and waits until it closes the
// connection: by then it has signalled the process. lost: it may still do so.
func (c *Connector) Cancel(ctx context.Context, address string, pid uint32, secret []byte) (lost bool, err error) {
	conn, err := c.route(address, nil).dial(ctx)
	if err != nil {
		return false, fmt.Errorf("cancel: %w", err)
	}
	defer conn.Close()
	release := bound(ctx, conn.raw)
	_, err = conn.Write(pgwire.AppendCancelRequest(nil, pid, secret))
	if err == nil {
		_, _ = io.Copy(io.Discard, conn)
	}
	if late := release(); late != nil {
		lost, err = true, late
	}
	if err != nil {
		return lost, fmt.Errorf("cancel on %s: %w", address, err)
	}
	return false, nil
}
