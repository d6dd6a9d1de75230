package pgprobe

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// loginKey is a context key that marks the dial for a login. Any other dial by pgconn is for a cancel
// request.
type loginKey struct{}

// Login connects to a server, with accept as the timeout for the dial. raw is the underlying connection,
// below TLS.
//
// Login prevents pgconn from sending cancel requests. If a query times out or the server disconnects during
// login, pgconn starts a goroutine that opens a second connection to cancel the query, and waits up to 15 s
// for responses. With a hung server, these connections would accumulate at a rate of one per second.
func Login(ctx context.Context, cfg *pgconn.Config, accept time.Duration) (conn *pgconn.PgConn, raw net.Conn, err error) {
	cfg = cfg.Copy()
	CleanFatalErrors(cfg)
	dial := cfg.DialFunc
	cfg.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
		if ctx.Value(loginKey{}) == nil {
			return nil, errors.New("cancel requests are disabled for probe connections")
		}
		ctx, cancel := context.WithTimeout(ctx, accept)
		defer cancel()
		var err error
		raw, err = dial(ctx, network, addr)
		return raw, err
	}
	conn, err = pgconn.ConnectConfig(context.WithValue(ctx, loginKey{}, true), cfg)
	if err != nil {
		return nil, nil, NameForkFailure(err)
	}
	return conn, raw, nil
}

// Disconnect sends Terminate and closes c. It does not wait for a hung server.
func Disconnect(c *pgconn.PgConn) {
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	// The errors do not matter, because the connection is being discarded.
	_ = c.Close(ctx)
	_ = c.Conn().Close()
	<-c.CleanupDone()
}
