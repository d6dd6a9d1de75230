package health

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/postgres/loginlog"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
)

// connector logs in to the backends for one purpose, and logs the failures unless log is nil.
type connector struct {
	purpose string
	log     *slog.Logger
	failed  loginlog.Log
}

// connect logs in to a backend. accept is the timeout for establishing the connection. An error with a local
// cause, such as running out of file descriptors, wraps errSkipped so that it does not count against the
// backend.
func (c *connector) connect(ctx context.Context, conn ConnConfig, backend string, accept time.Duration) (*pgconn.PgConn, net.Conn, error) {
	cfg, err := conn(backend)
	if err != nil {
		return nil, nil, fmt.Errorf("%w: %w", errSkipped, err)
	}
	pg, raw, err := pgprobe.Login(ctx, cfg, accept)
	if !refused(err) { // failureLog reports a server that is down
		c.failed.Note(ctx, c.log, loginlog.Login{For: c.purpose, Server: backend, User: cfg.User, Database: cfg.Database}, err)
	}
	if exhaustion.Caused(err) {
		err = fmt.Errorf("%w: %w", errSkipped, err)
	}
	return pg, raw, err
}

// withServerIsolation returns the settings for a connection that keeps the server's default_transaction_isolation,
// so that a probe can report it.
func (conn ConnConfig) withServerIsolation(backend string) (*pgconn.Config, error) {
	cfg, err := conn(backend)
	if err == nil {
		cfg = cfg.Copy()
		delete(cfg.RuntimeParams, "default_transaction_isolation")
	}
	return cfg, err
}

// refused reports whether err shows that no server is listening: the connection was refused, or the Unix
// socket does not exist.
func refused(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return errors.Is(err, syscall.ECONNREFUSED) || ok && op.Op == "dial" && op.Net == "unix" && errors.Is(err, syscall.ENOENT)
}

// unreached reports whether err is a dial error other than a refusal, such as a timeout or a missing route.
// It is taken to mean that not even the host's kernel responded.
func unreached(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial" && !refused(err)
}
