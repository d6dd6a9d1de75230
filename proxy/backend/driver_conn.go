package backend

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// driverConn presents an already authenticated connection to pgconn. This package authenticates by itself
// because pgconn would repeat the 4096 rounds of SCRAM key derivation for every connection, and because its
// TLS rules differ from libpq's. driverConn discards pgconn's startup packet and replays AuthenticationOk or
// the server's error.
type driverConn struct {
	net.Conn
	// reading guards in. pgconn drains a failed connection while its background reader may still be running.
	reading sync.Mutex
	in      io.Reader
	started bool // true after pgconn has written its startup packet
}

// Read returns the replayed result of the authentication, followed by the data from the server.
func (c *driverConn) Read(b []byte) (int, error) {
	c.reading.Lock()
	defer c.reading.Unlock()
	return c.in.Read(b)
}

// Write discards pgconn's first write, which is the startup packet, and forwards all later ones.
func (c *driverConn) Write(b []byte) (int, error) {
	if !c.started {
		c.started = true
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// configureDriver makes pgconn open all its connections through r, including those for cancel requests. The
// function login supplies the authentication exchange.
func (r *route) configureDriver(config *pgconn.Config, login func(*dialed) *auth.Login) {
	config.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		d, err := r.dial(ctx)
		if err != nil {
			return nil, err
		}
		return d, nil
	}
	config.AfterNetConnect = func(ctx context.Context, config *pgconn.Config, conn net.Conn) (net.Conn, error) {
		return r.logInDriver(ctx, conn.(*dialed), config, login)
	}
}

// logInDriver authenticates config.User on d. It implements pgconn's AfterNetConnect, so it returns a non-nil
// connection even on error.
func (r *route) logInDriver(ctx context.Context, d *dialed, config *pgconn.Config, login func(*dialed) *auth.Login) (net.Conn, error) {
	params := []pgwire.Parameter{{Name: "user", Value: config.User}}
	if config.Database != "" {
		params = append(params, pgwire.Parameter{Name: "database", Value: config.Database})
	}
	for name, value := range config.RuntimeParams {
		params = append(params, pgwire.Parameter{Name: name, Value: value})
	}
	startup := pgwire.AppendStartup(nil, pgwire.Version30, params)
	var in *bufio.Reader
	conn, err := r.logIn(ctx, d, func(d *dialed) error {
		in = bufio.NewReaderSize(d, 1024)
		return authenticate(d, in, startup, login(d))
	})
	// Replay the error to pgconn, because callers expect a *pgconn.PgError.
	if refused, ok := errors.AsType[*pgwire.ServerError](err); ok {
		return &driverConn{Conn: d.Conn, in: bytes.NewReader(refused.Raw)}, nil
	}
	if err != nil {
		return d, err
	}
	return &driverConn{Conn: conn.Conn, in: io.MultiReader(bytes.NewReader(pgwire.AppendAuthentication(nil, pgwire.AuthOK, nil)), in)}, nil
}

// authenticate sends a startup packet and runs the authentication exchange until AuthenticationOk.
func authenticate(out io.Writer, in io.Reader, startup []byte, login *auth.Login) error {
	var buf []byte
	for send, done := startup, false; !done; {
		if len(send) > 0 {
			if _, err := out.Write(send); err != nil {
				return fmt.Errorf("send authentication: %w", err)
			}
		}
		typ, body, err := pgwire.ReadMessage(in, &buf, maxLoginMessage)
		switch {
		case err != nil:
			return err
		case typ == pgwire.ErrorResponse:
			return refusal(body)
		case typ == pgwire.NoticeResponse:
			send = nil
		case typ != pgwire.Authentication:
			return fmt.Errorf("unexpected message %q before authentication", typ)
		default:
			if send, done, err = login.Next(body); err != nil {
				return err
			}
		}
	}
	return nil
}
