package pgprobe

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// loginKey marks the context of a login: what pgconn dials without it is to cancel a query.
type loginKey struct{}

// Login opens a connection that ends when it is closed: pgconn, when a query runs out of time
// or the server hangs up in a login, closes it in a goroutine of its own that first connects again to cancel the query
// and waits up to 15 s for the answers. Of a server that hangs that would leave one more
// each second. The host gets that time to accept the connection; raw is it, beneath TLS.
func Login(ctx context.Context, cfg *pgconn.Config, accept time.Duration) (conn *pgconn.PgConn, raw net.Conn, err error) {
	cfg = cfg.Copy()
	CleanFatalErrors(cfg)
	dial := cfg.DialFunc
	cfg.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
		if ctx.Value(loginKey{}) == nil {
			return nil, errors.New("queries of probes are not cancelled")
		}
		ctx, cancel := context.WithTimeout(ctx, accept)
		defer cancel()
		var err error
		raw, err = dial(ctx, network, addr)
		return raw, err
	}
	conn, err = pgconn.ConnectConfig(context.WithValue(ctx, loginKey{}, true), cfg)
	if err != nil {
		return nil, nil, err
	}
	return conn, raw, nil
}

// Disconnect sends Terminate and closes c. It does not wait for a server that hangs.
func Disconnect(c *pgconn.PgConn) {
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	// Nothing is lost with the connection, whatever these return.
	_ = c.Close(ctx)
	_ = c.Conn().Close()
	<-c.CleanupDone()
}
