package proxy

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// installTrigger does what `pgproxy setup-sql` does in the database of the clients.
func installTrigger(t *testing.T, primary *pgtest.Server) {
	t.Helper()
	if err := primary.Exec(t.Context(), pgtest.AppDatabase, "BEGIN; SET LOCAL search_path = pg_catalog;"+DDLTriggerSQL+"COMMIT"); err != nil {
		t.Fatal(err)
	}
}

// awaitSchema waits until that holds for what is known of the clients' database.
func awaitSchema(t *testing.T, s *Server, what string, holds func(*schema) bool) *schema {
	t.Helper()
	return awaitSchemaOf(t, s, pgtest.AppDatabase, what, holds)
}

func awaitSchemaOf(t *testing.T, s *Server, database, what string, holds func(*schema) bool) *schema {
	t.Helper()
	d := s.sessions.catalogs.forDatabase(database)
	for deadline := time.Now().Add(testPatience); ; {
		now := d.current.Load()
		if holds(now) {
			return now
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s: not so: %+v", what, now)
		}
		<-time.After(100 * time.Microsecond)
	}
}

func proven(s *schema) bool { return s.trust == trustProven }

// awaitCatalog has the catalog of a database read and waits for that: a session does not wait for it
// as long as a busy machine may take.
func awaitCatalog(t *testing.T, s *Server, database string) {
	t.Helper()
	d := s.sessions.catalogs.forDatabase(database)
	d.awaitFirstLoad(t.Context())
	awaitSchemaOf(t, s, database, "read", func(now *schema) bool {
		if now.catalog == nil { // the attempt has failed, and no statement asks for another one
			d.requestLoad()
		}
		return now.catalog != nil
	})
}

// TestSchemaChangesAreKnown: DDL that goes past the proxy makes void what was proven, without anybody
// asking and until the catalog has been read again.
func TestSchemaChangesAreKnown(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	installTrigger(t, primary)
	s := servePostgres(t, primary, func(cfg *Config) { cfg.Pool.Mode = pool.Transaction })
	client := connect(t, appDSN(s, ""))
	value(t, client, "1")
	direct := connect(t, dsn(mustResolve(t, primary.Address()), pgtest.Superuser, pgtest.Password(pgtest.Superuser), pgtest.AppDatabase, ""))
	changes := func() uint64 {
		d := s.sessions.catalogs.forDatabase(pgtest.AppDatabase)
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.mu.changes
	}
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
		awaitSchema(t, s, sql, func(now *schema) bool { return now.version != before.version && changes() > told })
	}
	// Temporary objects are nobody else's.
	before, told := awaitSchema(t, s, "proven", proven), changes()
	for _, sql := range []string{"CREATE TEMPORARY TABLE own (a int DEFAULT 1)", "DROP TABLE own", "CREATE TABLE last (a int)"} {
		if _, err := direct.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	awaitSchema(t, s, "the last table", func(now *schema) bool { return now.version != before.version && proven(now) })
	if n := changes() - told; n != 1 {
		t.Errorf("%d changes were told of, want 1", n)
	}
}

// TestRestartVoidsProofs: while the primary is away, nobody tells of DDL.
func TestRestartVoidsProofs(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	installTrigger(t, primary)
	s := servePostgres(t, primary, func(cfg *Config) { cfg.Pool.Mode = pool.Transaction })
	value(t, connect(t, appDSN(s, "")), "1")
	before := awaitSchema(t, s, "proven", proven)
	if err := primary.Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	awaitSchema(t, s, "not proven", func(now *schema) bool { return !proven(now) })
	if err := primary.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	if after := awaitSchema(t, s, "proven again", proven); after.version <= before.version {
		t.Errorf("version %d after %d", after.version, before.version)
	}
}

// TestWithoutEventTrigger: nothing is proven, and who can change that is told how.
func TestWithoutEventTrigger(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	s := servePostgres(t, primary, func(cfg *Config) { cfg.Pool.Mode = pool.Transaction })
	client := connect(t, appDSN(s, ""))
	value(t, client, "1")
	for len(s.Notices()) == 0 {
		<-time.After(time.Millisecond)
	}
	const run = `database "app" does not tell of schema changes: a superuser must run: pgproxy setup-sql --trigger-only | psql`
	if n := s.Notices(); len(n) != 1 || n[0][:len(run)] != run {
		t.Errorf("notices: %q", n)
	}
	if now := s.sessions.catalogs.forDatabase(pgtest.AppDatabase).current.Load(); now.trust != trustUnwatched {
		t.Error("it counts as watched")
	}
	exec := func(sql string) {
		t.Helper()
		if err := primary.Exec(t.Context(), pgtest.AppDatabase, sql); err != nil {
			t.Fatal(err)
		}
	}
	const look = "NOTIFY " + ddlChannel // or it is found out at the next check
	installTrigger(t, primary)
	exec(look)
	awaitSchema(t, s, "proven", proven)
	if n := s.Notices(); len(n) > 0 {
		t.Errorf("notices: %q", n)
	}
	exec("ALTER EVENT TRIGGER pgproxy_ddl DISABLE; " + look)
	awaitSchema(t, s, "not proven", func(now *schema) bool { return !proven(now) })
}

// TestPostgresDropsDatabase: what pgproxy itself has open in a database is not in the way.
func TestPostgresDropsDatabase(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	if err := primary.Exec(t.Context(), "postgres", "CREATE DATABASE other OWNER "+pgtest.AppUser); err != nil {
		t.Fatal(err)
	}
	s := servePostgres(t, primary, func(cfg *Config) { cfg.Pool.Mode = pool.Transaction })
	other := connect(t, dsn(s.Addr(), pgtest.AppUser, pgtest.Password(pgtest.AppUser), "other", ""))
	value(t, other, "1")
	for len(s.Notices()) == 0 { // so that it is watched
		<-time.After(time.Millisecond)
	}
	client := connect(t, appDSN(s, ""))
	eventually(t, "drop the database", func() error { // what listens comes back where that takes a second to begin
		_, err := client.Exec(t.Context(), "DROP DATABASE other")
		return err
	})
}

// TestReadingAgainWritesNothing: a database without the event trigger has its catalog read every 10 s,
// for which a quiet server is not to spend transaction ids.
func TestReadingAgainWritesNothing(t *testing.T) {
	// The server is not to tidy up by itself meanwhile.
	primary := pgtest.StartCluster(t, pgtest.Options{Settings: map[string]string{"autovacuum": "off"}}).Primary()
	s := servePostgres(t, primary, nil)
	direct := connect(t, dsn(mustResolve(t, primary.Address()), pgtest.Superuser, pgtest.Password(pgtest.Superuser), pgtest.AppDatabase, ""))
	const next = "pg_snapshot_xmax(pg_current_snapshot())"
	before := value(t, direct, next)
	if _, _, err := s.sessions.catalogs.load(t.Context(), pgtest.AppDatabase); err != nil {
		t.Fatal(err)
	}
	if value(t, direct, next) != before {
		t.Error("a reading takes a transaction id")
	}
}
