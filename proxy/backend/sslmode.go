package backend

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/host/cpulimit"
	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// route opens connections to one server and decides whether they use TLS, following libpq's sslmode
// (PQconnectPoll). After a failure, mode allow retries with TLS and mode prefer retries without it, on a new
// connection. A Unix socket never uses TLS.
type route struct {
	connector *Connector
	tls       *serverTLS
	address   string
	// term is the primary's term, which limits how long the connections may be used. It is nil for a standby,
	// and for connections that need no lease, such as health checks.
	term Term
	open func(context.Context) (net.Conn, error)
	// handshakes is nil if the TLS handshakes wait for no others.
	handshakes *cpulimit.Limiter
}

func (c *Connector) route(address string, t Term) *route {
	return &route{
		connector: c, tls: c.rules.Load().tls, address: address, term: t,
		open: func(ctx context.Context) (net.Conn, error) { return c.open(ctx, address, t) },
	}
}

// clientRoute returns a route for the login or the cancel request of a client, whose TLS handshakes take turns.
// pgproxy's own connections are few, and a probe must not wait for clients.
func (c *Connector) clientRoute(address string, t Term) *route {
	r := c.route(address, t)
	r.handshakes = c.handshakes
	return r
}

// dial opens a connection. It requests TLS unless backend_tls.mode is disable or allow, or the address is a
// Unix socket.
func (r *route) dial(ctx context.Context) (*dialed, error) {
	raw, err := r.open(ctx)
	if err != nil {
		return nil, err
	}
	return r.secure(ctx, raw)
}

// secure negotiates TLS on the open connection raw if backend_tls.mode calls for it, and takes ownership of
// raw. In mode prefer, it reconnects without TLS if the handshake fails.
func (r *route) secure(ctx context.Context, raw net.Conn) (*dialed, error) {
	d, err := r.negotiate(ctx, raw, r.tls.mode != SSLDisable && r.tls.mode != SSLAllow)
	if r.tls.mode != SSLPrefer || !errors.Is(err, errHandshake) || ctx.Err() != nil {
		return d, err
	}
	d, again := r.redial(ctx, false)
	if again != nil {
		return nil, again
	}
	if _, warned := r.tls.warned.LoadOrStore(r.address, true); !warned {
		r.connector.deps.Log.Warn("TLS to a server failed; connecting without TLS, because backend_tls.mode is prefer", "address", r.address, "error", err)
	}
	return d, nil
}

// redial opens a new connection, using TLS if encrypt is true.
func (r *route) redial(ctx context.Context, encrypt bool) (*dialed, error) {
	raw, err := r.open(ctx)
	if err != nil {
		return nil, err
	}
	return r.negotiate(ctx, raw, encrypt)
}

// negotiate requests TLS on raw if encrypt is true. On error it closes raw.
func (r *route) negotiate(ctx context.Context, raw net.Conn, encrypt bool) (d *dialed, err error) {
	defer func() {
		if err != nil {
			_ = raw.Close()
		}
	}()
	to, err := pgaddr.Parse(r.address)
	if err != nil {
		return nil, err
	}
	if to.Network == "unix" || !encrypt {
		return &dialed{Conn: raw, raw: raw, verified: to.Network == "unix"}, nil
	}
	ctx, release := within(ctx, r.term)
	defer release()
	return r.tls.secure(ctx, raw, r.connector.deps.BelowTLS, r.address, to.Host, &r.connector.certificates, r.handshakes)
}

// logIn calls try to authenticate on d, and takes ownership of d. If the server rejects the authentication
// and the mode permits a second attempt, logIn reconnects with the opposite TLS choice and calls try again.
// It returns the authenticated connection.
func (r *route) logIn(ctx context.Context, d *dialed, try func(*dialed) error) (*dialed, error) {
	first := attempt(ctx, d, try)
	if first == nil {
		return d, nil
	}
	// Mode allow retries with TLS, except on a Unix socket. That is the only kind of connection that counts
	// as verified without TLS.
	encrypt := r.tls.mode == SSLAllow && !d.verified
	// Mode prefer retries without TLS. Unlike libpq, it does not do so if the password was rejected.
	decrypt := r.tls.mode == SSLPrefer && d.encrypted && refusalCode(first) != pgerrcode.InvalidPassword
	if !pgerrcode.IsInvalidAuthorizationSpecification(refusalCode(first)) || !encrypt && !decrypt {
		return nil, first
	}
	d, err := r.redial(ctx, encrypt)
	switch {
	case errors.Is(err, errNoTLS):
		return nil, first
	case err != nil:
		return nil, fmt.Errorf("%w; in the second attempt: %w", first, err)
	}
	switch err := attempt(ctx, d, try); {
	case err == nil:
		return d, nil
	case refusalCode(err) == pgerrcode.InvalidAuthorizationSpecification:
		// pg_hba.conf rejects the second attempt too, so the first error is more informative
		return nil, first
	default:
		return nil, err
	}
}

// attempt calls try and interrupts it if ctx is done. On error it closes d.
func attempt(ctx context.Context, d *dialed, try func(*dialed) error) error {
	release := interruptOnDone(ctx, d.raw)
	err := try(d)
	if late := release(); late != nil {
		err = late
	}
	if err != nil {
		_ = d.Close()
	}
	return err
}

// refusalCode returns the SQLSTATE if err is a server's refusal of a login, and "" otherwise.
func refusalCode(err error) string {
	if refused, ok := errors.AsType[*pgwire.ServerError](err); ok {
		return refused.Code
	}
	return ""
}
