package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// whoAmI selects the session properties that are determined at login.
const whoAmI = `SELECT concat_ws('|', session_user, session_user::regrole::oid, current_user, current_database(),
	(SELECT oid FROM pg_database WHERE datname = current_database()), current_setting('search_path'), current_setting('work_mem'),
	current_setting('app.x', true), current_setting('is_superuser'))`

// attempt logs in and returns a description of the session, or of the login error.
func attempt(ctx context.Context, conninfo string) string {
	conn, err := pgx.Connect(ctx, conninfo)
	if refused, ok := errors.AsType[*pgconn.PgError](err); ok {
		return strings.Join([]string{refused.Severity, refused.Code, refused.Message, refused.Detail, refused.Hint}, "|")
	}
	if err != nil {
		return err.Error()
	}
	defer conn.Close(ctx)
	var s string
	if err := conn.QueryRow(ctx, whoAmI).Scan(&s); err != nil {
		return err.Error()
	}
	return s
}

// TestPostgresLoginIsAsNow checks that after an administrator changes a role or database directly on the
// server, a new client gets the same session or error as from PostgreSQL itself. Connections and data that
// are left from earlier logins must not affect the result after the cached lookups have expired.
func TestPostgresLoginIsAsNow(t *testing.T) {
	ctx := t.Context()
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	exec := func(statements ...string) {
		t.Helper()
		execAlone(t, primary, statements...)
	}
	// The connection that listens for DDL reconnects after a second, so DROP DATABASE needs WITH (FORCE) even
	// after this.
	const endAll = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname IN ('one', 'two') AND pid <> pg_backend_pid()"
	steps := []struct {
		what string
		sql  []string
	}{
		{"nothing", nil},
		{"roles swapped", []string{"ALTER ROLE ann RENAME TO x", "ALTER ROLE bob RENAME TO ann", "ALTER ROLE x RENAME TO bob"}},
		{"a role made again", []string{"DROP ROLE ann", "CREATE ROLE ann LOGIN PASSWORD 'new'"}},
		{"settings of a role", []string{"ALTER ROLE ann SET search_path = 'a b', c", "ALTER ROLE ann SET app.x = '1'"}},
		{"settings of a role here", []string{"ALTER ROLE ann IN DATABASE one SET work_mem = '9MB'"}},
		{"settings of a database", []string{"ALTER DATABASE one SET search_path = d", "ALTER DATABASE one SET app.x = '2'", "ALTER ROLE ann RESET app.x"}},
		{"settings of everybody", []string{"ALTER ROLE ALL SET work_mem = '8MB'", "ALTER ROLE ann IN DATABASE one RESET ALL"}},
		{"another role from the start", []string{"CREATE ROLE hat", "GRANT hat TO ann", "ALTER ROLE ann SET role = hat"}},
		{"that role is another one", []string{"ALTER ROLE hat RENAME TO cap", "CREATE ROLE hat", "GRANT hat TO ann"}},
		{"that role is not granted any more", []string{"REVOKE hat FROM ann"}},
		{"a superuser", []string{"ALTER ROLE ann SUPERUSER"}},
		{"no login", []string{"ALTER ROLE ann NOSUPERUSER NOLOGIN"}},
		{"login again", []string{"ALTER ROLE ann LOGIN"}},
		{"no right to connect", []string{"REVOKE CONNECT ON DATABASE one FROM PUBLIC"}},
		{"the right by another role", []string{"GRANT CONNECT ON DATABASE one TO cap"}},
		{"no connections", []string{"ALTER DATABASE one ALLOW_CONNECTIONS false"}},
		{"connections again", []string{"ALTER DATABASE one ALLOW_CONNECTIONS true"}},
		{"databases swapped", renameDatabases("two")},
		{"a database made again", []string{endAll, "DROP DATABASE one WITH (FORCE)", "CREATE DATABASE one TEMPLATE two"}},
		{"no database", []string{endAll, "DROP DATABASE one WITH (FORCE)"}},
		{"no role", []string{"DROP OWNED BY ann", "DROP ROLE ann"}},
	}
	address := mustResolve(t, primary.Address())
	for _, mode := range []pool.Mode{pool.Transaction, pool.Session} {
		if testing.Short() && mode == pool.Session {
			continue // session mode keeps less state from earlier logins
		}
		t.Run(fmt.Sprint(mode), func(t *testing.T) {
			exec("DROP SCHEMA IF EXISTS pgproxy CASCADE", "DROP DATABASE IF EXISTS one WITH (FORCE)", "DROP DATABASE IF EXISTS two WITH (FORCE)", "ALTER ROLE ALL RESET ALL",
				"DROP ROLE IF EXISTS ann, bob, hat, cap", "CREATE ROLE ann LOGIN PASSWORD 'old'", "CREATE ROLE bob LOGIN PASSWORD 'new'",
				"CREATE DATABASE one", "CREATE DATABASE two")
			s := servePostgres(t, primary, func(cfg *Config) { cfg.Pool.Mode, cfg.Pool.Size = mode, 2 })
			for _, step := range steps {
				exec(step.sql...)
				s.cluster.Connector.AccountsChanged()
				for _, password := range []string{"new", "old"} {
					want := attempt(ctx, dsn(address, "ann", password, "one", ""))
					for i := range 2 { // the second login may reuse state from the first
						if got := attempt(ctx, dsn(s.Addr(), "ann", password, "one", "")); got != want {
							t.Errorf("%s, password %s, login %d:\n got %s\nwant %s", step.what, password, i+1, got, want)
						}
					}
				}
			}
		})
	}
}

// execAlone runs each statement as a separate query, as CREATE DATABASE and similar statements require. A
// statement can fail because a session connected just as the others were terminated. That session is then
// terminated too, and the statement is retried.
func execAlone(t *testing.T, s *pgtest.Server, statements ...string) {
	t.Helper()
	for _, sql := range statements {
		await.Until(t, sql, func(context.Context) error {
			err := s.Exec(t.Context(), "postgres", sql)
			if inUse, ok := errors.AsType[*pgconn.PgError](err); ok && inUse.Code == pgerrcode.ObjectInUse {
				return errors.Join(err, s.Exec(t.Context(), "postgres", "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname <> 'postgres'"))
			}
			if err != nil {
				t.Fatalf("%s: %v", sql, err)
			}
			return nil
		})
	}
}

// renameDatabases returns statements that rename database one to former and database two to one. They block
// new connections in the meantime, because a database in use cannot be renamed.
func renameDatabases(former string) []string {
	return []string{
		"ALTER DATABASE one ALLOW_CONNECTIONS false", "ALTER DATABASE two ALLOW_CONNECTIONS false",
		"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname IN ('one', 'two')",
		"ALTER DATABASE one RENAME TO x", "ALTER DATABASE two RENAME TO one", "ALTER DATABASE x RENAME TO " + former,
		"ALTER DATABASE one ALLOW_CONNECTIONS true", "ALTER DATABASE " + former + " ALLOW_CONNECTIONS true",
	}
}

// TestPostgresOldSessionsGoOn checks that an existing session keeps its role, database and settings after
// they are renamed or altered, even on new server connections.
func TestPostgresOldSessionsGoOn(t *testing.T) {
	ctx := t.Context()
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	exec := func(statements ...string) {
		t.Helper()
		execAlone(t, primary, statements...)
	}
	exec("CREATE ROLE ann LOGIN PASSWORD 'a'", "CREATE ROLE bob LOGIN PASSWORD 'a'", "CREATE DATABASE one", "CREATE DATABASE two",
		"ALTER ROLE ann SET search_path = blue", "ALTER ROLE ann IN DATABASE one SET datestyle = German")
	s := servePostgres(t, primary, func(cfg *Config) {
		cfg.Pool.Mode, cfg.Pool.Size = pool.Transaction, 2
		cfg.Auth.Cache = 0 // logins must not use a cached role that had this name before
	})
	const settings = "concat_ws('|', current_setting('search_path'), current_setting('work_mem'), current_setting('datestyle'), current_setting('timezone'))"
	const who = "concat_ws('|', session_user::regrole::oid, (SELECT oid FROM pg_database WHERE datname = current_database()), " + settings + ")"
	old := connect(t, dsn(s.Addr(), "ann", "a", "one", "timezone=CET"))
	awaitCatalog(t, s, "one") // without the catalog, a session that calls a function stays pinned
	before := value(t, old, who)
	for _, step := range [][]string{
		{"ALTER ROLE ann SET search_path = green", "ALTER ROLE ann SET work_mem = '9MB'", "ALTER ROLE ann SET timezone = 'UTC'"},
		{"ALTER ROLE ann RENAME TO x", "ALTER ROLE bob RENAME TO ann"},
		renameDatabases("old"),
		{"ALTER ROLE x RESET ALL", "ALTER ROLE x IN DATABASE old RESET ALL"},
	} {
		exec(step...)
		s.cluster.Pools.CloseIdle("h1")
		if got := value(t, old, who); got != before {
			t.Errorf("%v:\n got %s\nwant %s", step, got, before)
		}
		if _, err := old.Exec(ctx, "RESET ALL"); err != nil {
			t.Fatal(err)
		}
		if got := value(t, old, who); got != before {
			t.Errorf("%v, behind RESET ALL:\n got %s\nwant %s", step, got, before)
		}
	}
	young := connect(t, dsn(s.Addr(), "ann", "a", "one", ""))
	if got, want := value(t, young, who), value(t, connect(t, dsn(mustResolve(t, primary.Address()), "ann", "a", "one", "")), who); got != want {
		t.Errorf("who takes the name gets %s, want %s", got, want)
	}
}

func mustResolve(t *testing.T, address string) net.Addr {
	t.Helper()
	a, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// TestSilentPrimaryLetsLoginsGoOn checks that logins use cached information while the primary does not
// respond.
func TestSilentPrimaryLetsLoginsGoOn(t *testing.T) {
	l := newLeased(t, 0, nil)
	name := auth.AccountName{User: pgtest.AppUser, Database: pgtest.AppDatabase}
	before := l.cluster.Connector.Access(t.Context(), name)
	if before == nil {
		t.Fatal("nobody knows the role")
	}
	if err := l.pg.Server("h1").Pause(); err != nil {
		t.Fatal(err)
	}
	l.cluster.Connector.Patience = time.Second
	for i := range 5 {
		if got := l.cluster.Connector.Access(t.Context(), name); got != before {
			t.Errorf("login %d: %+v", i, got)
		}
	}
	if err := l.pg.Server("h1").Continue(); err != nil {
		t.Fatal(err)
	}
	await.Until(t, "the primary is asked again", func(context.Context) error {
		if l.cluster.Connector.Access(t.Context(), name) == before {
			return errors.New("the same as before")
		}
		return nil
	})
}
