package proxy

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// installTrigger installs the event trigger in the test database, as `pgproxy setup-sql` would.
func installTrigger(t *testing.T, primary *pgtest.Server) {
	t.Helper()
	if err := primary.Exec(t.Context(), pgtest.AppDatabase, "BEGIN; SET LOCAL search_path = pg_catalog;"+DDLTriggerSQL+"COMMIT"); err != nil {
		t.Fatal(err)
	}
}

// awaitSchema waits until holds is true for the cached schema of the test database.
func awaitSchema(t *testing.T, s *Server, what string, holds func(*catalog.Schema) bool) *catalog.Schema {
	t.Helper()
	return awaitSchemaOf(t, s, pgtest.AppDatabase, what, holds)
}

func awaitSchemaOf(t *testing.T, s *Server, database, what string, holds func(*catalog.Schema) bool) *catalog.Schema {
	t.Helper()
	d := s.cluster.Database(database).Catalog
	var now *catalog.Schema
	if err := await.Poll(t.Context(), "the schema is as expected ("+what+")", func(context.Context) error {
		now = d.Current()
		return await.Equal(holds(now), true)
	}, await.Every(100*time.Microsecond)); err != nil { // a schema is unproven only until it is loaded again
		late.Fatal(t, fmt.Errorf("%w; the schema is %+v", err, now))
	}
	return now
}

func proven(s *catalog.Schema) bool { return s.Trust == catalog.TrustProven }

// awaitCatalog loads the catalog of a database and waits for it. A session's own wait can be too short on a
// busy machine.
func awaitCatalog(t *testing.T, s *Server, database string) {
	t.Helper()
	d := s.cluster.Database(database).Catalog
	d.AwaitFirstLoad(t.Context())
	awaitSchemaOf(t, s, database, "read", func(now *catalog.Schema) bool {
		if now.Catalog == nil { // the load failed, and no statement will request another
			d.RequestLoad()
		}
		return now.Catalog != nil
	})
}

// TestSchemaChangesAreKnown checks that DDL run directly on the server invalidates the cached catalog,
// without any client activity, until it has been reloaded.
func TestSchemaChangesAreKnown(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	installTrigger(t, primary)
	s := servePostgres(t, primary, func(cfg *Config) { cfg.Pool.Mode = pool.Transaction })
	client := connect(t, appDSN(s, ""))
	value(t, client, "1")
	direct := connect(t, dsn(mustResolve(t, primary.Address()), pgtest.Superuser, pgtest.Password(pgtest.Superuser), pgtest.AppDatabase, ""))
	changes := s.cluster.Database(pgtest.AppDatabase).Catalog.Changes
	for _, sql := range []string{
		"CREATE TABLE migrated (a int)",
		"CREATE OPERATOR ## (leftarg = int, rightarg = int, function = int4pl)",
		"CREATE FUNCTION ctx() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'",
		"CREATE TRIGGER t AFTER INSERT ON migrated FOR EACH ROW EXECUTE FUNCTION ctx()",
		"ALTER TABLE migrated DISABLE TRIGGER t",
		"DROP TRIGGER t ON migrated",
	} {
		before, told := awaitSchema(t, s, "proven", proven), changes()
		if _, err := direct.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
		awaitSchema(t, s, sql, func(now *catalog.Schema) bool { return now.Version != before.Version && changes() > told })
	}
	// Temporary objects affect no other session, so they cause no notification.
	before, told := awaitSchema(t, s, "proven", proven), changes()
	for _, sql := range []string{"CREATE TEMPORARY TABLE own (a int DEFAULT 1)", "DROP TABLE own", "CREATE TABLE last (a int)"} {
		if _, err := direct.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	awaitSchema(t, s, "the last table", func(now *catalog.Schema) bool { return now.Version != before.Version && proven(now) })
	if n := changes() - told; n != 1 {
		t.Errorf("%d changes were told of, want 1", n)
	}
}

// TestRestartVoidsProofs checks that a restart of the primary removes the trust in the catalog, because DDL
// could go unnoticed in the meantime.
func TestRestartVoidsProofs(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	installTrigger(t, primary)
	s := servePostgres(t, primary, func(cfg *Config) { cfg.Pool.Mode = pool.Transaction })
	value(t, connect(t, appDSN(s, "")), "1")
	before := awaitSchema(t, s, "proven", proven)
	if err := primary.Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	awaitSchema(t, s, "not proven", func(now *catalog.Schema) bool { return !proven(now) })
	if err := primary.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	if after := awaitSchema(t, s, "proven again", proven); after.Version <= before.Version {
		t.Errorf("version %d after %d", after.Version, before.Version)
	}
}

// TestWithoutEventTrigger checks that the catalog is not trusted without the event trigger, and that a notice
// explains how to install it.
func TestWithoutEventTrigger(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	s := servePostgres(t, primary, func(cfg *Config) { cfg.Pool.Mode = pool.Transaction })
	client := connect(t, appDSN(s, ""))
	value(t, client, "1")
	await.True(t, "there is a notice", func() bool { return len(s.Notices()) > 0 })
	const run = `database "app" does not report schema changes to pgproxy: a superuser must run: pgproxy setup-sql --trigger-only | psql`
	if n := s.Notices(); len(n) != 1 || n[0][:len(run)] != run {
		t.Errorf("notices: %q", n)
	}
	if now := s.cluster.Database(pgtest.AppDatabase).Catalog.Current(); now.Trust != catalog.TrustUnwatched {
		t.Error("it counts as watched")
	}
	exec := func(sql string) {
		t.Helper()
		if err := primary.Exec(t.Context(), pgtest.AppDatabase, sql); err != nil {
			t.Fatal(err)
		}
	}
	const look = "NOTIFY pgproxy_ddl" // triggers the check now instead of after watchCheckInterval
	await.Until(t, "no connection listens", func(context.Context) error {
		return await.Equal(value(t, client, "SELECT count(*) FROM pg_stat_activity WHERE datname = 'app' AND usename = 'pgproxy'"), "0")
	})
	installTrigger(t, primary)
	s.cluster.SchemaWatch.Suspend(pgtest.AppDatabase) // shortens the wait for the next check
	awaitSchema(t, s, "proven", proven)
	if n := s.Notices(); len(n) > 0 {
		t.Errorf("notices: %q", n)
	}
	exec("ALTER EVENT TRIGGER pgproxy_ddl DISABLE; " + look)
	awaitSchema(t, s, "not proven", func(now *catalog.Schema) bool { return !proven(now) })
}

// TestReadingAgainWritesNothing checks that reloading the catalog uses no transaction IDs. Without the event
// trigger, a reload happens every 10 s.
func TestReadingAgainWritesNothing(t *testing.T) {
	// Autovacuum could use transaction IDs during the test.
	primary := pgtest.StartCluster(t, pgtest.Options{Settings: map[string]string{"autovacuum": "off"}}).Primary()
	s := servePostgres(t, primary, nil)
	direct := connect(t, dsn(mustResolve(t, primary.Address()), pgtest.Superuser, pgtest.Password(pgtest.Superuser), pgtest.AppDatabase, ""))
	const next = "pg_snapshot_xmax(pg_current_snapshot())"
	before := value(t, direct, next)
	if _, _, err := s.cluster.Catalogs.Load(t.Context(), pgtest.AppDatabase); err != nil {
		t.Fatal(err)
	}
	if value(t, direct, next) != before {
		t.Error("a reading takes a transaction id")
	}
}
