package proxy

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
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
	for !slices.ContainsFunc(s.Notices(), func(n string) bool { return strings.HasPrefix(n, lack) }) {
		<-time.After(time.Millisecond)
	}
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
