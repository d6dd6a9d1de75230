package backend

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// driverConn is a connection for pgconn on which the authentication has already taken place. pgconn itself would derive the
// keys of SCRAM, 4096 rounds, for each connection, and has other rules for TLS than libpq. It sends its startup packet,
// which is dropped, and reads AuthenticationOk or the server's refusal.
type driverConn struct {
	net.Conn
	in      io.Reader
	started bool // the driver has written its startup packet
}

// Read returns the end of the authentication, and then what the server sends.
func (c *driverConn) Read(b []byte) (int, error) { return c.in.Read(b) }

// Write drops the driver's first write, which is the startup packet.
func (c *driverConn) Write(b []byte) (int, error) {
	if !c.started {
		c.started = true
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// drive makes pgconn connect by this route, for its cancel requests too, and authenticate with login.
func (r *route) drive(config *pgconn.Config, login func(*dialed) *auth.Login) {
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

// logInDriver authenticates the user of config on d. Its results are those of pgconn's AfterNetConnect: the connection is
// never nil.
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
	if refused, ok := errors.AsType[*pgwire.ServerError](err); ok { // callers expect the driver's error type
		return &driverConn{Conn: d.Conn, in: bytes.NewReader(refused.Raw)}, nil
	}
	if err != nil {
		return d, err
	}
	return &driverConn{Conn: conn.Conn, in: io.MultiReader(bytes.NewReader(pgwire.AppendAuthentication(nil, pgwire.AuthOK, nil)), in)}, nil
}

// authenticate sends a startup packet and reads up to AuthenticationOk.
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
