package agent

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/libpq"
	"github.com/pgproxy/pgproxy/internal/loginlog"
	"github.com/pgproxy/pgproxy/internal/pgaddr"
)

// connectTimeout limits a connection attempt to another server.
const connectTimeout = 5 * time.Second

// localConfig returns the configuration for a superuser connection to the local server.
func (a *Agent) localConfig() (*pgconn.Config, error) {
	cfg, err := libpq.ParseConfig(a.cfg.Connect)
	if err != nil {
		return nil, fmt.Errorf("read agent.connect: %w", err)
	}
	if cfg.Database == "" {
		// libpq would default to a database that is named after the user.
		cfg.Database = "postgres"
	}
	setSessionParams(cfg)
	return cfg, nil
}

// logIn connects to the named backend, and logs a failure.
func (a *Agent) logIn(ctx context.Context, backend string, cfg *pgconn.Config) (*pgconn.PgConn, error) {
	conn, err := pgconn.ConnectConfig(ctx, cfg)
	a.noteLogin(ctx, backend, cfg, err)
	return conn, err
}

func (a *Agent) noteLogin(ctx context.Context, backend string, cfg *pgconn.Config, err error) {
	a.logins.Note(ctx, a.log, loginlog.Login{For: "the agent", Server: backend, User: cfg.User, Database: cfg.Database}, err)
}

// connect opens a new superuser connection to the local server.
func (a *Agent) connect(ctx context.Context) (query.Session, error) {
	cfg, err := a.localConfig()
	if err != nil {
		return query.Session{}, err
	}
	conn, err := a.logIn(ctx, a.deps.Backend, cfg)
	if err != nil {
		return query.Session{}, fmt.Errorf("connect to the local server: %w", err)
	}
	return query.Session{PgConn: conn}, nil
}

// sessionSetupSQL applies the settings that cannot be sent as startup parameters. transaction_timeout exists
// only from PostgreSQL 17 on, and only a superuser may turn off statement logging.
const sessionSetupSQL = `SELECT set_config(name, value, false) FROM (VALUES ('transaction_timeout', '0'), ('log_statement', 'none'),
	('log_duration', 'off'), ('log_min_duration_statement', '-1'), ('log_min_duration_sample', '-1')) s(name, value)
	WHERE current_setting(name, true) IS NOT NULL AND (name = 'transaction_timeout' OR current_setting('is_superuser') = 'on')`

// setSessionParams configures a connection so that the agent's queries behave the same regardless of the
// server's defaults, and never wait for a synchronous standby.
func setSessionParams(cfg *pgconn.Config) {
	cfg.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		_, err := conn.Exec(ctx, sessionSetupSQL).ReadAll()
		return err
	}
	for k, v := range map[string]string{
		"application_name": "pgproxy agent", "client_encoding": "UTF8", "standard_conforming_strings": "on",
		"synchronous_commit": "local", "search_path": "pg_catalog", "default_transaction_read_only": "off",
		"statement_timeout": "0", "lock_timeout": "0", "DateStyle": "ISO",
		"default_transaction_isolation": "read committed", // a standby rejects serializable transactions
	} {
		cfg.RuntimeParams[k] = v
	}
}

// connectTo opens a connection to another server as the replication role. If replication is set, it is a
// physical replication connection.
func (a *Agent) connectTo(ctx context.Context, b *cluster.Backend, replication bool) (query.Session, error) {
	cfg, err := libpq.ParseConfig(a.conninfo(b))
	if err != nil {
		return query.Session{}, fmt.Errorf("connect to %s: %w", b.Name, err)
	}
	cfg.ConnectTimeout = connectTimeout
	if password := *a.password.Load(); password != "" {
		// Pass the password directly. The connection string names a password file, but that file does not
		// exist until Agent.Run has created it.
		cfg.Password = password
	}
	if replication {
		cfg.RuntimeParams["replication"] = "true"
	} else {
		setSessionParams(cfg)
	}
	conn, err := a.logIn(ctx, b.Name, cfg)
	if err != nil {
		return query.Session{}, fmt.Errorf("connect to %s: %w", b.Name, err)
	}
	return query.Session{PgConn: conn}, nil
}

// conninfo returns the primary_conninfo with which the local server replicates from b. A WAL receiver needs
// no dbname, but PostgreSQL 17 and later need it to synchronize logical replication slots.
func (a *Agent) conninfo(b *cluster.Backend) string {
	address, err := pgaddr.Parse(a.addressOf(b))
	if err != nil {
		address.Host, address.Port = a.addressOf(b), "5432"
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

// toolConninfo returns the connection string with which pg_basebackup and pg_rewind connect to b. It adds TCP
// timeouts that detect a lost host after half a minute instead of hours. agent.replication.options can
// override them.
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
