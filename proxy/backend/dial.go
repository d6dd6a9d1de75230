package backend

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/host/cpulimit"
	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// dialed is a connection to a server on which no startup message has been sent yet.
type dialed struct {
	net.Conn
	raw       net.Conn
	binding   auth.ChannelBinding // channel binding of the server's certificate; nil without TLS
	verified  bool                // true if the server's identity is trusted, because of a Unix socket or a verified certificate
	encrypted bool
}

// login starts the authentication of user on d. The argument unproven limits the authentication methods that
// the server may request if its identity has not been verified.
func (d *dialed) login(c *auth.Credential, user string, unproven auth.Trust) *auth.Login {
	if d.verified {
		unproven = auth.TrustAll
	}
	return c.Login(user, d.binding, unproven)
}

// open connects to a server without TLS. If t is not nil, the connection works only as long as that term of
// the primary lasts.
func (c *Connector) open(ctx context.Context, address string, t Term) (net.Conn, error) {
	to, err := pgaddr.Parse(address)
	if err != nil {
		return nil, err
	}
	ctx, release := within(ctx, t)
	defer release()
	raw, err := c.dial(ctx, to)
	if err != nil || t == nil {
		return raw, err
	}
	return t.Guard(raw)
}

// within returns a child of ctx that is canceled when t ends. If t is nil, it returns ctx.
func within(ctx context.Context, t Term) (context.Context, func()) {
	if t == nil {
		return ctx, func() {}
	}
	return t.Within(ctx)
}

// errNoLogin means that the server sent an error message instead of responding to the TLS request. It is a
// net.Error so that callers treat it as temporary, like a network failure.
var errNoLogin net.Error = noLogin{}

type noLogin struct{}

func (noLogin) Error() string   { return "the server is not accepting connections" }
func (noLogin) Timeout() bool   { return false }
func (noLogin) Temporary() bool { return true }

var (
	errNoTLS     = errors.New("the server does not support it")
	errHandshake = errors.New("TLS handshake")
)

// secure sends an SSLRequest and performs the TLS handshake. The server may decline TLS only in mode prefer.
func (s *serverTLS) secure(ctx context.Context, raw net.Conn, below func(net.Conn) net.Conn, address, host string, watch *certfile.Watch, handshakes *cpulimit.Limiter) (*dialed, error) {
	config, err := s.config(address, host, watch)
	if err != nil {
		return nil, err
	}
	release := interruptOnDone(ctx, raw)
	// The response is a single byte. Any further byte was sent before the handshake, possibly by a man in the
	// middle who wants it to pass for encrypted data (CVE-2021-23222). Read two bytes to detect this, so that
	// nothing is left for the handshake to read.
	var answer [2]byte
	n := 0
	_, err = raw.Write(pgwire.AppendSSLRequest(nil))
	if err == nil {
		n, err = io.ReadAtLeast(raw, answer[:], 1)
	}
	if late := release(); late != nil {
		return nil, fmt.Errorf("request TLS: %w", late)
	}
	if n == 1 && answer[0] == 'N' {
		watch.Forget(address) // the server presents no certificate anymore
	}
	switch {
	case err != nil:
		return nil, fmt.Errorf("request TLS: %w", err)
	case answer[0] == 'S' && n > 1:
		return nil, errors.New("request TLS: received unencrypted data after the server's response")
	case n > 1 && pgwire.IsForkFailure(answer[0], answer[1]):
		return nil, fmt.Errorf("%w: %w", errNoLogin, pgwire.ErrCannotFork)
	case answer[0] != 'S' && n > 1:
		// This is the error message of a server process that cannot continue, for example because the
		// postmaster has just died. The text is not authenticated, so it is ignored, as in libpq
		// (CVE-2024-10977).
		return nil, fmt.Errorf("request TLS: %w (response %q)", errNoLogin, answer[0])
	case answer[0] == 'N' && s.mode == SSLPrefer:
		return &dialed{Conn: raw, raw: raw}, nil
	case answer[0] == 'N':
		return nil, fmt.Errorf("request TLS: %w, backend_tls.mode is %s", errNoTLS, s.mode)
	case answer[0] != 'S':
		return nil, fmt.Errorf("request TLS: unexpected response %q", answer[0])
	}
	limited := handshakes.Below(raw)
	conn := tls.Client(below(limited), config)
	if err := limited.Connect(ctx, conn); err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx) // the handshake error does not include the cause of the cancellation
		}
		return nil, fmt.Errorf("%w: %w", errHandshake, err)
	}
	leaf := conn.ConnectionState().PeerCertificates[0]
	return &dialed{Conn: conn, raw: raw, binding: auth.EndpointBinding(leaf), verified: config.RootCAs != nil, encrypted: true}, nil
}

// interruptOnDone makes reads and writes on conn fail when ctx is done. The function release stops watching
// ctx. If ctx was already done, release returns its cause, and the connection is no longer usable.
func interruptOnDone(ctx context.Context, conn net.Conn) (release func() error) {
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	return func() error {
		if !stop() {
			return context.Cause(ctx)
		}
		return nil
	}
}

// Cancel sends a CancelRequest to a server and waits until the server closes the connection, which it does
// after signaling the process. lost is true if ctx ended first, so that the signal may still be sent later.
func (c *Connector) Cancel(ctx context.Context, address string, pid uint32, secret []byte) (lost bool, err error) {
	conn, err := c.clientRoute(address, nil).dial(ctx)
	if err != nil {
		return false, fmt.Errorf("cancel: %w", err)
	}
	defer conn.Close()
	release := interruptOnDone(ctx, conn.raw)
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
