package listen

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

// Conn is a connection to the primary that runs LISTEN on behalf of clients. One goroutine writes to it
// and another reads from it.
type Conn struct {
	conn     net.Conn
	messages *pgproto3.Frontend
	encoding string // client_encoding of the notifications
}

// prepareListening disables the timeouts that could end the connection, and selects UTF8 unless the database
// uses SQL_ASCII. It goes through pg_settings because PostgreSQL 13 has no idle_session_timeout.
const prepareListening = "SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN ('idle_session_timeout', 'statement_timeout');" +
	"SELECT set_config('client_encoding', CASE current_setting('server_encoding') WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END, false)"

// listenComment is an empty query that shows the purpose of the connection in pg_stat_activity.
const listenComment = "-- LISTEN for the clients of pgproxy"

var (
	errNoSubscribers   = errors.New("no client is listening any more")
	errListenerTimeout = errors.New("the server does not respond")
	errNotResumed      = errors.New("pgproxy reconnected to the server, but could not run LISTEN again for its clients' channels")
)

// Open opens a connection to the primary that listens for the clients of a database.
func Open(ctx context.Context, to *backend.Connector, b cluster.Backend, t backend.Term, of Database) (*Conn, error) {
	conn, err := to.OpenListener(ctx, b, t, of.Name, of.OID)
	if err != nil {
		return nil, err
	}
	if _, err := conn.PgConn().Exec(ctx, prepareListening).ReadAll(); err != nil {
		conn.Close()
		return nil, fmt.Errorf("configure the shared LISTEN connection: %w", err)
	}
	raw, err := conn.PgConn().Hijack()
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("take over the shared LISTEN connection: %w", err)
	}
	return &Conn{conn: raw.Conn, messages: raw.Frontend, encoding: raw.ParameterStatuses["client_encoding"]}, nil
}

func (c *Conn) close() { _ = c.conn.Close() }

// send sends each statement as a simple query, without waiting for the responses.
func (c *Conn) send(statements []string) error {
	var b []byte
	for _, sql := range statements {
		b = pgwire.AppendQuery(b, sql)
	}
	_ = c.conn.SetWriteDeadline(time.Now().Add(sendTimeout))
	_, err := c.conn.Write(b)
	return err
}

// Database identifies the database that a client logged in to. The OID is needed because the database
// may have been renamed since, and another database may have taken its name.
type Database struct {
	Name string
	OID  uint32 // 0 if unknown
}
