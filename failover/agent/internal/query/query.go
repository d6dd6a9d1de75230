// Package query runs the agent's SQL statements and reads their results as text.
package query

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"
)

// Quietly is the prefix for a query that reads pg_file_settings. That view parses the files again, and would log each
// absent file of include_if_exists. The prefix lasts until the end of the query string.
const Quietly = "SELECT set_config('log_min_messages', 'fatal', true) WHERE current_setting('is_superuser') = 'on'; "

// Conn runs SQL statements. It is implemented by Session and by the agent's persistent connection.
type Conn interface {
	Run(ctx context.Context, sql string) ([]*pgconn.Result, error)
}

// Session is a short-lived connection that the agent opens for one purpose.
type Session struct{ *pgconn.PgConn }

// Run runs sql with the simple query protocol.
func (c Session) Run(ctx context.Context, sql string) ([]*pgconn.Result, error) {
	return c.Exec(ctx, sql).ReadAll()
}

// Closer is a connection that can be closed.
type Closer interface {
	Close(ctx context.Context) error
}

// Close closes a connection, waiting at most one second for the server.
func Close(conn Closer) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	// The caller already has its results, so an error does not matter.
	_ = conn.Close(ctx)
}

// Row runs a query that returns exactly one row, and returns its columns as text. NULL becomes "".
func Row(ctx context.Context, conn Conn, sql string) ([]string, error) {
	rows, err := Rows(ctx, conn, sql)
	if err != nil {
		return nil, err
	}
	if len(rows) != 1 {
		return nil, fmt.Errorf("query %q: %d rows", sql, len(rows))
	}
	return rows[0], nil
}

// Rows runs one or more statements and returns the rows of the last one as text.
func Rows(ctx context.Context, conn Conn, sql string) ([][]string, error) {
	results, err := conn.Run(ctx, sql)
	if err != nil {
		return nil, fmt.Errorf("query: %w", err)
	}
	if len(results) == 0 {
		return nil, nil
	}
	return Text(results[len(results)-1]), nil
}

// Text returns the rows of a result as text.
func Text(r *pgconn.Result) [][]string {
	rows := make([][]string, len(r.Rows))
	for i, row := range r.Rows {
		rows[i] = make([]string, len(row))
		for j, v := range row {
			rows[i][j] = string(v)
		}
	}
	return rows
}

// PgError returns the error response of a server that err wraps, if there is one.
func PgError(err error) (*pgconn.PgError, bool) { return errors.AsType[*pgconn.PgError](err) }

// IsTransient reports whether a login that failed with this SQLSTATE may succeed a little later.
func IsTransient(code string) bool {
	return code == pgerrcode.CannotConnectNow || code == pgerrcode.TooManyConnections || code == pgerrcode.AdminShutdown
}
