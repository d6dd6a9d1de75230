package host

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
)

// loginTimeout limits one attempt to log in to another server.
const loginTimeout = 5 * time.Second

// ErrNotAdmitted means that the HBA file of a server has no rule that admits this host.
var ErrNotAdmitted = errors.New("its pg_hba.conf does not admit this host")

// A Login is one kind of connection that this host makes to the other servers.
type Login struct {
	readiness.Login
	Password string
	Options  string // further libpq options
}

// Connect opens the connection to the server at address. Without a password, it gives up as soon as the server
// asks for one.
func (l Login) Connect(ctx context.Context, address string) (*pgconn.PgConn, error) {
	at, err := pgaddr.Parse(address)
	if err != nil {
		return nil, err
	}
	cfg, err := libpq.ParseConfig(fmt.Sprintf("host=%s port=%s passfile=/dev/null application_name=pgproxy %s", libpq.Quote(at.Host), libpq.Quote(at.Port), l.Options))
	if err != nil {
		return nil, err
	}
	cfg.User, cfg.Database, cfg.Password, cfg.ConnectTimeout = l.User, l.Database, l.Password, loginTimeout
	if l.Replication {
		cfg.RuntimeParams["replication"] = "true"
	}
	if l.Password == "" {
		cfg.RequireAuth = "none"
	}
	return pgconn.ConnectConfig(ctx, cfg)
}

// Probe checks that the server at address is reachable and has an HBA rule for the login. It needs no password,
// because PostgreSQL chooses the rule before it asks for one.
func (l Login) Probe(ctx context.Context, address string) error {
	conn, err := l.Connect(ctx, address)
	if err == nil {
		return conn.Close(ctx)
	}
	if strings.Contains(err.Error(), "require_auth check failed") {
		return nil
	}
	pg, refused := errors.AsType[*pgconn.PgError](err)
	switch {
	case !refused || pg.Code != pgerrcode.InvalidAuthorizationSpecification:
		return errors.New(strings.Join(strings.Fields(err.Error()), " "))
	case pg.Routine != "ClientAuthentication" || !strings.Contains(pg.Message, "pg_hba.conf"):
		// A rule exists, but it wants a client certificate, which this probe does not send. In every language, a
		// refusal by the rules themselves names their file.
		return nil
	}
	return fmt.Errorf("%w (%s)", ErrNotAdmitted, pg.Message)
}
