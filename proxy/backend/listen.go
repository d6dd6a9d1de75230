package backend

import (
	"context"
	"fmt"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// OpenListener opens a connection for LISTEN to a database on the primary of term t. It logs in as the
// monitor role or, if the server refuses that role, as a client of the database. oid is the OID of the
// database, or 0 if unknown. It is used to find the database if it has been renamed. The caller must close
// the connection.
func (c *Connector) OpenListener(ctx context.Context, b cluster.Backend, t Term, database string, oid uint32) (*MonitorConn, error) {
	conn, err := c.monitor.connectTo(ctx, b, t, database, oid)
	if oid == 0 || !NoDatabase(err) {
		return conn, err
	}
	// If the OID means another database on this primary, the subscribers must not receive its notifications.
	if c.deps.EndReplaced != nil {
		if fail := c.deps.EndReplaced(ctx, b); fail != nil {
			return nil, fail
		}
	}
	names, fail := c.Ask(ctx, b, fmt.Sprintf("SELECT datname FROM pg_database WHERE oid = '%d'", oid))
	if fail != nil {
		return nil, fail
	}
	if len(names) == 0 || names[0] == database {
		return nil, err
	}
	return c.monitor.connectTo(ctx, b, t, names[0], oid)
}

// listenerSQL identifies the server and the database of a new connection.
const listenerSQL = startedSQL + ", pg_is_in_recovery(), oid FROM pg_database WHERE datname = current_database()"

// connectTo opens a connection to a database as the monitor role or, failing that, as a client. If oid is not
// 0 and the named database has a different OID, it reports that the database does not exist.
func (m *monitor) connectTo(ctx context.Context, b cluster.Backend, t Term, database string, oid uint32) (*MonitorConn, error) {
	conn, err := m.connectToRead(ctx, b, t, database)
	if err != nil || oid == 0 {
		return conn, err
	}
	var is uint32
	s := Server{conn: conn}
	if err := conn.QueryRow(ctx, listenerSQL).Scan(&s.Started, &s.InRecovery, &is); err != nil {
		conn.Close()
		return nil, fmt.Errorf("query database OID: %w", err)
	}
	if err := m.connector.checkServer(ctx, b, t, s); err != nil {
		conn.Close()
		return nil, err
	}
	if is != oid {
		conn.Close()
		return nil, &pgconn.PgError{Severity: "FATAL", Code: pgerrcode.InvalidCatalogName, Message: fmt.Sprintf("database %q has been replaced by another database with the same name", database)}
	}
	return conn, nil
}
