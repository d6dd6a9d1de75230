package agent

import (
	"context"
	"fmt"
	"hash/fnv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/libpq"
	"github.com/pgproxy/pgproxy/internal/pgaddr"
)

// connectTimeout bounds a connection to another server.
const connectTimeout = 5 * time.Second

// localConfig returns how to connect to the local server as superuser.
func (a *Agent) localConfig() (*pgconn.Config, error) {
	cfg, err := libpq.ParseConfig(a.cfg.Connect)
	if err != nil {
		return nil, fmt.Errorf("read agent.connect: %w", err)
	}
	if cfg.Database == "" {
		cfg.Database = "postgres" // not the user's name, that libpq would take
	}
	setSessionParams(cfg)
	return cfg, nil
}

// asker answers statements: a connection, or the session that the agent keeps.
type execer interface {
	exec(ctx context.Context, sql string) ([]*pgconn.Result, error)
}

// connection is one that the agent opens for one purpose.
type connection struct{ *pgconn.PgConn }

func (c connection) exec(ctx context.Context, sql string) ([]*pgconn.Result, error) {
	return c.Exec(ctx, sql).ReadAll()
}

// connect opens a session on the local server as superuser.
func (a *Agent) connect(ctx context.Context) (connection, error) {
	cfg, err := a.localConfig()
	if err != nil {
		return connection{}, err
	}
	conn, err := pgconn.ConnectConfig(ctx, cfg)
	if err != nil {
		return connection{}, fmt.Errorf("connect to the local server: %w", err)
	}
	return connection{conn}, nil
}

// quiet is for what a session cannot ask for when it is opened: transaction_timeout is of version 17 on, and who is no superuser
// may not keep statements out of the log.
const sessionSetupSQL = `SELECT set_config(name, value, false) FROM (VALUES ('transaction_timeout', '0'), ('log_statement', 'none'),
	('log_duration', 'off'), ('log_min_duration_statement', '-1'), ('log_min_duration_sample', '-1')) s(name, value)
	WHERE current_setting(name, true) IS NOT NULL AND (name = 'transaction_timeout' OR current_setting('is_superuser') = 'on')`

// setSession makes what is asked in a session mean the same everywhere, whatever an operator has set for all, and never
// wait for a standby.
func setSessionParams(cfg *pgconn.Config) {
	cfg.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		_, err := conn.Exec(ctx, sessionSetupSQL).ReadAll()
		return err
	}
	for k, v := range map[string]string{
		"application_name": "pgproxy agent", "client_encoding": "UTF8", "standard_conforming_strings": "on",
		"synchronous_commit": "local", "search_path": "pg_catalog", "default_transaction_read_only": "off",
		"statement_timeout": "0", "lock_timeout": "0", "DateStyle": "ISO",
		"default_transaction_isolation": "read committed", // a standby refuses serializable
	} {
		cfg.RuntimeParams[k] = v
	}
}

// connectTo opens a session on another server as the replication role.
func (a *Agent) connectTo(ctx context.Context, b *cluster.Backend, replication bool) (connection, error) {
	cfg, err := libpq.ParseConfig(a.conninfo(b))
	if err != nil {
		return connection{}, fmt.Errorf("connect to %s: %w", b.Name, err)
	}
	cfg.ConnectTimeout = connectTimeout
	if password := *a.password.Load(); password != "" {
		cfg.Password = password // the file that conninfo names is written when the agent runs
	}
	if replication {
		cfg.RuntimeParams["replication"] = "true"
	} else {
		setSessionParams(cfg)
	}
	conn, err := pgconn.ConnectConfig(ctx, cfg)
	if err != nil {
		return connection{}, fmt.Errorf("connect to %s: %w", b.Name, err)
	}
	return connection{conn}, nil
}

// conninfo is how a server of this host connects to b as a standby: the value of
// primary_conninfo. The database is for version 17 and later, which synchronizes logical
// replication slots through it; a walreceiver itself needs none.
func (a *Agent) conninfo(b *cluster.Backend) string {
	address, err := pgaddr.Parse(b.Address)
	if err != nil {
		address.Host, address.Port = b.Address, "5432"
	}
	words := []string{
		"host=" + quoteConninfo(address.Host), "port=" + quoteConninfo(address.Port), "user=" + quoteConninfo(a.cfg.Replication.User),
		"dbname=postgres", "application_name=" + quoteConninfo(a.standbyName()),
		fmt.Sprintf("connect_timeout=%d", int(connectTimeout.Seconds())),
	}
	if *a.password.Load() != "" {
		words = append(words, "passfile="+quoteConninfo(a.files.passfile()))
	}
	if a.cfg.Replication.Options != "" {
		words = append(words, a.cfg.Replication.Options)
	}
	return strings.Join(words, " ")
}

// readFrom is conninfo for PostgreSQL's own programs that read from b. The kernel would wait for hours for a host that is
// gone; it gets half a minute, unless agent.replication.options say otherwise.
func (a *Agent) toolConninfo(b *cluster.Backend) string {
	return "keepalives_idle=10 keepalives_interval=5 keepalives_count=4 tcp_user_timeout=30000 " + a.conninfo(b)
}

// quoteConninfo quotes a value of a connection string (PostgreSQL manual, "Connection
// Strings").
func quoteConninfo(value string) string {
	if value != "" && !strings.ContainsAny(value, ` '\`) {
		return value
	}
	return "'" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(value) + "'"
}

// slotName is the replication slot that other servers keep for a backend. Names
// that differ only in what a slot's name cannot have get different slots.
func slotName(backend string) string {
	const prefix, most = slotPrefix, 63 // NAMEDATALEN - 1
	clean := strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' || r == '_' {
			return r
		}
		return '_'
	}, backend)
	if clean == backend && len(prefix)+len(clean) <= most {
		return prefix + clean
	}
	h := fnv.New32a() // not hash/maphash: the name must be the same on every member and for ever
	h.Write([]byte(backend))
	tail := fmt.Sprintf("_%08x", h.Sum32())
	return prefix + clean[:min(len(clean), most-len(prefix)-len(tail))] + tail
}

// slotPrefix begins the names of the slots that are pgproxy's to make and to drop.
const slotPrefix = "pgproxy_"

// query runs a query of one row and returns its columns as text, "" for NULL.
func query(ctx context.Context, conn execer, sql string) ([]string, error) {
	rows, err := queryRows(ctx, conn, sql)
	if err != nil {
		return nil, err
	}
	if len(rows) != 1 {
		return nil, fmt.Errorf("query %q: %d rows", sql, len(rows))
	}
	return rows[0], nil
}

// queryRows runs statements and returns the rows of the last as text.
func queryRows(ctx context.Context, conn execer, sql string) ([][]string, error) {
	results, err := conn.exec(ctx, sql)
	if err != nil {
		return nil, fmt.Errorf("query: %w", err)
	}
	if len(results) == 0 {
		return nil, nil
	}
	return textRows(results[len(results)-1]), nil
}

func textRows(r *pgconn.Result) [][]string {
	rows := make([][]string, len(r.Rows))
	for i, row := range r.Rows {
		rows[i] = make([]string, len(row))
		for j, v := range row {
			rows[i][j] = string(v)
		}
	}
	return rows
}

// closeConn ends a session, without waiting for a server that does not answer.
func closeConn(conn connection) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = conn.Close(ctx) // what was asked has been answered
}
