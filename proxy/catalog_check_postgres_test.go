package proxy

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// alwaysLoad makes each refresh of a catalog call Cache.Load.
func alwaysLoad(s *Server) {
	s.cluster.Catalogs.Check = func(context.Context, string, time.Time, bool) (*lb.Catalog, error) { return nil, nil }
}

// TestVersionFollowsListing checks that lb.VersionQuery notices each change that a load would, and no write.
func TestVersionFollowsListing(t *testing.T) {
	for _, name := range regexp.MustCompile(`(?:FROM|JOIN) (pg_\w+)`).FindAllStringSubmatch(lb.ListQuery, -1) {
		if !strings.Contains(lb.VersionQuery, "FROM pg_catalog."+name[1]) {
			t.Errorf("ListQuery reads %s, but VersionQuery does not", name[1])
		}
	}
	primary := pgtest.StartCluster(t, pgtest.Options{Settings: map[string]string{"autovacuum": "off"}}).Primary()
	direct := connect(t, primary.DSN(pgtest.AppDatabase, pgtest.Superuser))
	version := func() (schema string) {
		if err := direct.QueryRow(t.Context(), lb.VersionQuery).Scan(nil, &schema); err != nil {
			t.Fatal(err)
		}
		return schema
	}
	check := func(want bool, statements ...string) {
		for _, sql := range statements {
			before := version()
			wantOutcome(t, direct, "", sql)
			if changed := version() != before; changed != want {
				t.Errorf("%s: the version has changed: %v, want %v", sql, changed, want)
			}
		}
	}
	check(true,
		"CREATE TABLE t (a int, b text)", "CREATE TABLE parent (a int, b text)", "CREATE DOMAIN d AS text", "CREATE SEQUENCE s",
		"CREATE FUNCTION f(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 1'",
		"CREATE OR REPLACE FUNCTION f(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 2'",
		"CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'",
		"CREATE TRIGGER g AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION g()", "ALTER TABLE t DISABLE TRIGGER g", "DROP TRIGGER g ON t",
		"CREATE VIEW v AS SELECT 1 AS a", "CREATE OR REPLACE VIEW v AS SELECT f(1) AS a",
		"CREATE POLICY p ON t USING (true)", "ALTER POLICY p ON t USING (false)", "ALTER SEQUENCE s CACHE 5",
		"ALTER TABLE t INHERIT parent", "ALTER TABLE t NO INHERIT parent", "ALTER TABLE t ALTER b TYPE d", "ALTER TABLE t DROP b",
		"ALTER TABLE t ALTER a SET DEFAULT 1", "ALTER DOMAIN d ADD CHECK (true)", "CREATE INDEX ON t (f(a))",
		"CREATE OPERATOR ## (rightarg = int, function = f)", "ALTER EXTENSION plpgsql ADD FUNCTION g()",
	)
	check(false, "INSERT INTO t VALUES (nextval('s'))", "VACUUM (FREEZE, ANALYZE) t, pg_class", "SET TimeZone = 'Asia/Tokyo'",
		"CREATE ROLE other", "SET ROLE other", "SET search_path = public, pg_catalog", "SET enable_indexscan = off")
}

// TestDatabaseBeyondTheLimit checks the schema of the seventeenth database on its pooled connection.
func TestDatabaseBeyondTheLimit(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{Settings: map[string]string{"autovacuum": "off"}}).Primary()
	installTrigger(t, primary)
	for i := range 16 {
		execAlone(t, primary, fmt.Sprintf("CREATE DATABASE tenant%d TEMPLATE %s", i, pgtest.AppDatabase))
	}
	s := servePostgres(t, primary, func(cfg *Config) { cfg.Pool.Mode = pool.Transaction; cfg.Pool.Size = 1 })
	var loads atomic.Int32
	load := s.cluster.Catalogs.Load
	s.cluster.Catalogs.Load = func(ctx context.Context, database string) (*lb.Catalog, bool, error) {
		if database == pgtest.AppDatabase {
			loads.Add(1)
		}
		return load(ctx, database)
	}
	for i := range 16 {
		value(t, connect(t, appDSN(s, fmt.Sprint("dbname=tenant", i))), "1")
		awaitSchemaOf(t, s, fmt.Sprint("tenant", i), "proven", proven)
	}
	client, d := connect(t, appDSN(s, "default_query_exec_mode=exec")), s.cluster.Database(pgtest.AppDatabase).Catalog
	awaitCatalog(t, s, pgtest.AppDatabase)
	direct := connect(t, primary.DSN(pgtest.AppDatabase, pgtest.Superuser))
	refresh := func() {
		awaitIdle(t, s)
		for range 2 { // the first may have begun earlier
			// One more request would run during the next step, find the only connection in use, and load the catalog.
			var w refreshWaiter
			d.RecheckAfterLoad(&w)
			await.True(t, "the catalog is refreshed", w.woken.Load)
		}
	}
	if n := s.DatabasesBeyondLimit(); n != 1 {
		t.Fatalf("DatabasesBeyondLimit() = %d, want 1", n)
	}

	for _, step := range []struct {
		by     *pgx.Conn
		sql    string
		loads  int32
		checks string // number of prepared checks in the pooled connection
	}{
		{client, "SELECT 1", 0, "0"},
		{direct, "SELECT pg_current_xact_id()", 0, "1"},
		{client, "SET search_path = ''; SELECT pg_current_xact_id()", 0, "1"},
		{client, "DEALLOCATE ALL", 0, "0"},
		{direct, "SELECT pg_current_xact_id()", 0, "1"},
		{client, "DISCARD ALL", 0, "0"},
		{direct, "CREATE TABLE migrated ()", 1, "1"},
	} {
		before := loads.Load()
		if _, err := step.by.PgConn().Exec(t.Context(), step.sql).ReadAll(); err != nil {
			t.Fatal(err)
		}
		refresh()
		if got := loads.Load() - before; got != step.loads {
			t.Errorf("after %s: %d loads, want %d", step.sql, got, step.loads)
		}
		const prepared = "SELECT count(*) FROM pg_catalog.pg_prepared_statements WHERE name = 'pgproxy_schema_check'"
		if got := value(t, client, prepared); got != step.checks {
			t.Errorf("after %s: %s prepared checks, want %s", step.sql, got, step.checks)
		}
	}
	if log := primary.LogTail(1000); strings.Contains(log, "ERROR") {
		t.Errorf("the server log has an error, want none:\n%s", log)
	}

	// After a crash or a failover, the same transaction IDs may stand for other changes.
	before := loads.Load()
	if err := primary.Restart(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	value(t, connect(t, appDSN(s, "")), "1")
	await.True(t, "the catalog is loaded after a restart", func() bool { d.Use(); return loads.Load() > before })
}

// refreshWaiter records the end of a refresh.
type refreshWaiter struct{ woken atomic.Bool }

func (w *refreshWaiter) Recheck() { w.woken.Store(true) }
