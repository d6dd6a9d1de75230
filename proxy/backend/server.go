package backend

import (
	"context"
	"errors"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// Server is the server that a new connection has reached. A backend's address may lead to another one each time.
type Server struct {
	Started    uint64 // start time in microseconds since 1970
	InRecovery bool
	conn       rowQuerier
}

// rowQuerier is a connection that can run a query with one result row. The row is nil if the server reports an
// error.
type rowQuerier interface {
	queryRow(ctx context.Context, sql string) ([][]byte, error)
}

// Origin tells which cluster a server belongs to. The fields are 0 if they are unknown.
type Origin struct {
	SystemID uint64
	Timeline uint32 // known only for a primary
}

const originSQL = "SELECT system_identifier, CASE WHEN NOT pg_catalog.pg_is_in_recovery()" +
	" THEN pg_catalog.left(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn()), 8) END FROM pg_catalog.pg_control_system()"

// Origin queries the server on the new connection, and may be called only by Deps.CheckServer. It returns the zero
// value if the connection's role may not run the query.
func (s Server) Origin(ctx context.Context) (Origin, error) {
	row, err := s.conn.queryRow(ctx, originSQL)
	if err != nil || len(row) != 2 {
		return Origin{}, err
	}
	id, _ := strconv.ParseInt(string(row[0]), 10, 64) // PostgreSQL shows the unsigned value as a bigint
	timeline, _ := strconv.ParseUint(string(row[1]), 16, 32)
	return Origin{SystemID: uint64(id), Timeline: uint32(timeline)}, nil
}

// queryRow ignores its context, because it runs during the login, which has its own deadline.
func (c *Conn) queryRow(_ context.Context, sql string) (row [][]byte, err error) {
	_, err = c.queryAfterLogin(sql, func(body []byte) { row, _ = pgwire.ReadDataRow(slices.Clone(body)) })
	return row, err
}

func (conn *MonitorConn) queryRow(ctx context.Context, sql string) ([][]byte, error) {
	row, err := lastRow(ctx, conn.PgConn(), sql)
	if _, refused := errors.AsType[*pgconn.PgError](err); refused && !conn.IsClosed() {
		return nil, nil
	}
	return row, err
}

// checkServer passes the server behind a new connection to Deps.CheckServer, unless its start time is unknown.
func (c *Connector) checkServer(ctx context.Context, b cluster.Backend, t Term, s Server) error {
	if c.deps.CheckServer == nil || s.Started == 0 {
		return nil
	}
	return c.deps.CheckServer(ctx, b, t, s)
}
