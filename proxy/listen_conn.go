package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

// listenConn is a connection to the primary that listens. One goroutine writes to it, another one reads.
type listenConn struct {
	conn     net.Conn
	messages *pgproto3.Frontend
	encoding string // of what it hears
}

// prepareListening has the connection last, and speak UTF-8 where the database can. PostgreSQL 13 has no such
// timeout.
const prepareListening = "SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN ('idle_session_timeout', 'statement_timeout');" +
	"SELECT set_config('client_encoding', CASE current_setting('server_encoding') WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END, false)"

// listenComment is a query that does nothing, and says in pg_stat_activity what the connection is for.
const listenComment = "-- LISTEN for the clients of pgproxy"

var (
	errNoSubscribers   = errors.New("nobody listens any more")
	errListenerTimeout = errors.New("the server does not answer")
	errNotResumed      = errors.New("the server does not listen to what was listened to before")
)

// openListener opens a connection to the primary that listens for the clients of a database.
func openListener(ctx context.Context, to *backend.Connector, b cluster.Backend, t backend.Term, of listenedDatabase) (*listenConn, error) {
	conn, err := to.OpenListener(ctx, b, t, of.name, of.oid)
	if err != nil {
		return nil, err
	}
	if _, err := conn.PgConn().Exec(ctx, prepareListening).ReadAll(); err != nil {
		conn.Close()
		return nil, fmt.Errorf("prepare a connection that listens: %w", err)
	}
	raw, err := conn.PgConn().Hijack()
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("take over a connection that listens: %w", err)
	}
	return &listenConn{conn: raw.Conn, messages: raw.Frontend, encoding: raw.ParameterStatuses["client_encoding"]}, nil
}

func (c *listenConn) close() { _ = c.conn.Close() }

// send sends Queries.
func (c *listenConn) send(statements []string) error {
	var b []byte
	for _, sql := range statements {
		b = pgwire.AppendQuery(b, sql)
	}
	_ = c.conn.SetWriteDeadline(time.Now().Add(watchQueryTimeout))
	_, err := c.conn.Write(b)
	return err
}

// listenedDatabase is a database as a client knows it. It may have another name now, and another one its name.
type listenedDatabase struct {
	name string
	oid  uint32 // 0: not known
}
