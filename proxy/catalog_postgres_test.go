package proxy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// onePerConnection configures transaction mode with a single connection to the primary.
func onePerConnection(cfg *Config) {
	cfg.Pool.Mode, cfg.Pool.Size, cfg.Pool.Wait = pool.Transaction, 1, testPatience
}

// TestHardenedDatabase checks that the catalog is loaded with a client's credentials if the monitor role may
// not connect, and that a notice names the missing privilege.
func TestHardenedDatabase(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	for _, sql := range []string{"REVOKE CONNECT ON DATABASE app FROM PUBLIC", "GRANT CONNECT ON DATABASE app TO app"} {
		if err := primary.Exec(t.Context(), "postgres", sql); err != nil {
			t.Fatal(err)
		}
	}
	s := servePostgres(t, primary, onePerConnection)
	for range 3 { // all three clients stay connected
		if got := value(t, connect(t, appDSN(s, "")), "SELECT count(*) FROM pg_class WHERE relname = 'pg_class'"); got != "1" {
			t.Errorf("count is %s", got)
		}
	}
	awaitCatalog(t, s, pgtest.AppDatabase)
	const lack = `the monitor role may not connect to database "app" (GRANT CONNECT)`
	await.True(t, "a notice begins with "+lack, func() bool {
		return slices.ContainsFunc(s.Notices(), func(n string) bool { return strings.HasPrefix(n, lack) })
	})
}

// TestNobodyIsKeptForADoubt checks that a session releases its connection when it goes idle after calling a
// function that is not in the catalog.
func TestNobodyIsKeptForADoubt(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	s := servePostgres(t, primary, onePerConnection)
	value(t, connect(t, appDSN(s, "")), "1")
	awaitCatalog(t, s, pgtest.AppDatabase)
	if err := primary.Exec(t.Context(), pgtest.AppDatabase, "CREATE FUNCTION late() RETURNS int LANGUAGE sql AS 'SELECT 1'"); err != nil {
		t.Fatal(err)
	}
	for _, sql := range []string{"SELECT late()", "SELECT missing()"} {
		client := connect(t, appDSN(s, ""))
		_, err := client.Exec(t.Context(), sql, pgx.QueryExecModeSimpleProtocol)
		if (err != nil) != (sql == "SELECT missing()") {
			t.Errorf("%s: %v", sql, err)
		}
	}
	value(t, connect(t, appDSN(s, "")), "1")
}

// TestStateBeforeTheCatalog checks that a session keeps a setting that a table or view has changed while the catalog was
// missing, as it is during a slow first load and after an eviction, or did not know that table yet.
func TestStateBeforeTheCatalog(t *testing.T) {
	var loads sync.Mutex // held to delay the loading of the catalog
	var fails bool
	var attempts uint64
	l := newShared(t, func(cfg *Config, s *Server) {
		if onePerConnection(cfg); s != nil {
			alwaysLoad(s)
			s.cluster.Catalogs.Load = func(ctx context.Context, database string) (*lb.Catalog, bool, error) {
				loads.Lock()
				defer loads.Unlock()
				if attempts++; fails {
					return nil, false, errors.New("no catalog")
				}
				return s.cluster.Connector.Catalog(ctx, database)
			}
		}
	})
	entry := l.cluster.Database(pgtest.AppDatabase).Catalog
	empty := entry.Current().Catalog
	// hold locks loads, and replaces the catalog after the result of the last load has been published.
	hold := func(t *testing.T, known *lb.Catalog) {
		loads.Lock()
		awaitSchema(t, l.Server, "the last load has ended", func(*catalog.Schema) bool { return entry.Attempts() == attempts })
		entry.Replace(known, catalog.TrustNewSettings)
	}
	awaitRelease := func(t *testing.T) {
		awaitSchema(t, l.Server, "no session is pinned", func(*catalog.Schema) bool {
			return !slices.ContainsFunc(l.all(), func(s *clientSession) bool {
				_, _, pins := s.serversAndPins()
				return len(pins) > 0
			})
		})
	}
	const sets = "set_config('app.tenant', 'seven', false)"
	l.exec("h1", pgtest.AppDatabase, "SET ROLE app; CREATE TABLE marked (n int, v text DEFAULT "+sets+"); CREATE VIEW marking AS SELECT "+sets)
	var many []string
	for i := range 40 {
		many = append(many, fmt.Sprint("DELETE FROM t WHERE n = ", i))
	}
	const insert = "INSERT INTO marked VALUES (1)"
	run := func(t *testing.T, conn *pgx.Conn, statements ...string) {
		t.Helper()
		for _, sql := range statements {
			if err := conn.PgConn().Exec(t.Context(), sql).Close(); err != nil {
				t.Errorf("%s: %v", sql, err)
			}
		}
	}
	for name, c := range map[string]struct {
		known      *lb.Catalog
		statements []string
	}{
		"default":             {nil, []string{insert}},
		"view":                {nil, []string{"TABLE marking"}},
		"EXECUTE":             {nil, []string{"EXECUTE earlier"}},
		"after many others":   {nil, append(slices.Clip(many), insert)},
		"after many, and DDL": {empty, append(slices.Clip(many), insert)},
	} {
		t.Run(name, func(t *testing.T) {
			conn, other := l.client(), l.client()
			if name == "EXECUTE" {
				run(t, conn, "PREPARE earlier AS "+insert)
			}
			run(t, other, "SELECT 1")
			hold(t, c.known)
			run(t, conn, c.statements...)
			loads.Unlock()
			awaitRelease(t)
			const show = "coalesce(current_setting('app.tenant', true), '')"
			if got := [2]string{value(t, other, show), value(t, conn, show)}; got != [2]string{"", "seven"} {
				t.Errorf("app.tenant is %q in another session and %q in its own, want \"\" and \"seven\"", got[0], got[1])
			}
		})
	}
	// The code that set the value is gone from the catalog by the time the statement is classified again.
	for name, c := range map[string]struct {
		known bool // the cached catalog has the function
		drop  string
	}{
		"trigger dropped":  {false, "DROP TRIGGER mark ON t"},
		"function dropped": {true, "DROP FUNCTION mark CASCADE"},
	} {
		t.Run(name, func(t *testing.T) {
			conn, other := l.client(), l.client()
			l.exec("h1", pgtest.AppDatabase, `CREATE OR REPLACE FUNCTION mark() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN SET app.mark = 'eight'; RETURN NEW; END $$;
				DROP TRIGGER IF EXISTS mark ON t; CREATE TRIGGER mark BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION mark()`)
			known := empty
			if c.known {
				entry.Invalidate(true)
				awaitSchema(t, l.Server, "the catalog has the function", func(s *catalog.Schema) bool {
					known = s.Catalog
					return !s.Trust.Outdated() && slices.Contains(known.ChangedSettings(), "app.mark")
				})
			}
			hold(t, known)
			run(t, conn, "DELETE FROM t", "INSERT INTO t VALUES (1)")
			l.exec("h1", pgtest.AppDatabase, c.drop)
			loads.Unlock()
			awaitRelease(t)
			const show = "coalesce(current_setting('app.mark', true), '')"
			if got := [2]string{value(t, other, show), value(t, conn, show)}; got != [2]string{"", "eight"} {
				t.Errorf("app.mark is %q in another session and %q in its own, want \"\" and \"eight\"", got[0], got[1])
			}
		})
	}
	t.Run("no load succeeds", func(t *testing.T) {
		conn := l.client()
		hold(t, nil)
		fails = true
		loads.Unlock()
		run(t, conn, insert)
		awaitRelease(t)
		loads.Lock() // the next statement must not wait for another attempt
		defer loads.Unlock()
		run(t, conn, insert)
		awaitRelease(t)
	})
}

// TestStateWhileLoadsFail checks that a session in session mode takes a setting that a default has changed to the standby,
// however many loads of the catalog have failed in between.
func TestStateWhileLoadsFail(t *testing.T) {
	var fails atomic.Bool
	l := newLeased(t, 1, func(cfg *Config, s *Server) {
		cfg.Pool.Mode, cfg.Balance.Consistency = pool.Session, lb.ConsistencyEventual
		if s == nil {
			return
		}
		s.cluster.Observations = func() map[string]cluster.Observation {
			return map[string]cluster.Observation{
				"h1": {Alive: true, Ready: true, Role: cluster.RolePrimary}, "h2": {Alive: true, Ready: true, Role: cluster.RoleStandby},
			}
		}
		s.cluster.Catalogs.Load = func(ctx context.Context, database string) (*lb.Catalog, bool, error) {
			if fails.Load() {
				return nil, false, errors.New("no catalog")
			}
			return s.cluster.Connector.Catalog(ctx, database)
		}
	})
	l.exec("h1", pgtest.AppDatabase, "SET ROLE app; CREATE TABLE marked (n int, v text DEFAULT set_config('app.tenant', 'seven', false))")
	conn, entry := l.client(), l.cluster.Database(pgtest.AppDatabase).Catalog
	attempt := func(n uint64) {
		for until := entry.Attempts() + n; entry.Attempts() < until; {
			entry.AwaitLoad(t.Context())
		}
	}
	fails.Store(true)
	attempt(1) // an earlier load has ended
	entry.Replace(nil, catalog.TrustNewSettings)
	attempt(2)
	if _, err := conn.Exec(t.Context(), "INSERT INTO marked VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	attempt(3)
	fails.Store(false)
	attempt(2)
	var setting string
	await.Until(t, "a read runs on the standby", func(ctx context.Context) error {
		var onStandby bool
		err := conn.QueryRow(ctx, "/* pgproxy: standby */ SELECT pg_is_in_recovery(), coalesce(current_setting('app.tenant', true), '')",
			pgx.QueryExecModeSimpleProtocol).Scan(&onStandby, &setting)
		return errors.Join(err, await.Equal(onStandby, true))
	})
	if setting != "seven" {
		t.Errorf("app.tenant is %q on the standby, want seven", setting)
	}
}
