package local

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/postgres/loginlog"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
)

// StartTimeQuery returns the start time of the postmaster, which identifies one run of the server.
const StartTimeQuery = "SELECT extract(epoch FROM pg_postmaster_start_time())"

// LibraryDirectory is an SQL expression for the directory of PostgreSQL's libraries. It is NULL if the server also
// searches other directories.
const LibraryDirectory = `(SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR' AND current_setting('dynamic_library_path') = '$libdir')`

// WritableRole is an SQL condition that is true if a role or a database turns default_transaction_read_only off.
const WritableRole = `EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) s WHERE s ~* '^default_transaction_read_only=(of|[fn0])')`

// ConnConfig returns the configuration for a superuser connection to the local server.
func (s *Server) ConnConfig() (*pgconn.Config, error) {
	cfg, err := libpq.ParseConfig(s.cfg.Connect)
	if err != nil {
		return nil, fmt.Errorf("read agent.connect: %w", err)
	}
	if cfg.Database == "" {
		// libpq would default to a database that is named after the user.
		cfg.Database = "postgres"
	}
	SetSessionParams(cfg)
	return cfg, nil
}

// sessionSetupSQL applies the settings that cannot be sent as startup parameters. transaction_timeout exists
// only from PostgreSQL 17 on, and only a superuser may turn off statement logging.
const sessionSetupSQL = `SELECT set_config(name, value, false) FROM (VALUES ('transaction_timeout', '0'), ('log_statement', 'none'),
	('log_duration', 'off'), ('log_min_duration_statement', '-1'), ('log_min_duration_sample', '-1')) s(name, value)
	WHERE current_setting(name, true) IS NOT NULL AND (name = 'transaction_timeout' OR current_setting('is_superuser') = 'on')`

// SetSessionParams configures a connection so that the agent's queries behave the same regardless of the
// server's defaults, and never wait for a synchronous standby.
func SetSessionParams(cfg *pgconn.Config) {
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

// Connect opens a new superuser connection to the local server.
func (s *Server) Connect(ctx context.Context) (query.Session, error) {
	cfg, err := s.ConnConfig()
	if err != nil {
		return query.Session{}, err
	}
	conn, err := s.LogIn(ctx, s.cfg.Backend, cfg)
	if err != nil {
		return query.Session{}, fmt.Errorf("connect to the local server: %w", err)
	}
	return query.Session{PgConn: conn}, nil
}

// LogIn connects to the named backend, and logs a failure.
func (s *Server) LogIn(ctx context.Context, backend string, cfg *pgconn.Config) (*pgconn.PgConn, error) {
	conn, err := pgconn.ConnectConfig(ctx, cfg)
	err = pgprobe.NameForkFailure(err)
	s.noteLogin(ctx, backend, cfg, err)
	return conn, err
}

func (s *Server) noteLogin(ctx context.Context, backend string, cfg *pgconn.Config, err error) {
	s.logins.Note(ctx, s.log, loginlog.Login{For: "the agent", Server: backend, User: cfg.User, Database: cfg.Database}, err)
}

// StateOf maps the error of a connection or query to the state of a server whose postmaster is running.
func StateOf(err error) cluster.ServerState {
	if pg, ok := query.PgError(err); ok {
		if pg.Code == pgerrcode.CannotConnectNow { // the server is starting up, shutting down, or not yet consistent
			return cluster.ServerStarting
		}
		// The server is alive but rejects the agent.
		return cluster.ServerUnknown
	}
	if exhaustion.Caused(err) || exhaustion.NoPorts(err) {
		// pgproxy ran out of a resource, so the server was never contacted.
		return cluster.ServerUnknown
	}
	if errors.Is(err, context.DeadlineExceeded) || os.IsTimeout(err) {
		return cluster.ServerHung
	}
	if errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ECONNREFUSED) {
		// The server is not listening yet.
		return cluster.ServerStarting
	}
	// A server that closes connections is starting up or shutting down.
	return cluster.ServerStarting
}

// InvalidLineQuery returns the place of the first line for which the server rejects its HBA file, or NULL. It leaves out
// the error, which can quote a password. A line with only a warning has a type. file_name exists from PostgreSQL 16 on.
const InvalidLineQuery = `SELECT (SELECT concat_ws(' of ', 'line ' || line_number, to_jsonb(r) ->> 'file_name')
	FROM pg_hba_file_rules r WHERE type IS NULL LIMIT 1)`
