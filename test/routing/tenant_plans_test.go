package routing

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestTenantsShareNoPlan checks that pgproxy never makes two tenants use one prepared statement that reads their setting.
func TestTenantsShareNoPlan(t *testing.T) {
	f := newFixture(t, adviceSchema+`;
		CREATE FUNCTION tenant() RETURNS text STABLE LANGUAGE plpgsql AS $$BEGIN RETURN current_setting('app.tenant'); END$$;
		CREATE VIEW computed AS SELECT current_setting('app.' || 'tenant') AS tenant`)
	t.Run("pool.prepare", func(t *testing.T) {
		p := counted{f.start(t, proxytest.Options{Sections: "pool: {mode: " + constants + "}\n", AtOnce: true, Operator: true})}
		conn := connect(t, p.Proxy)
		must(t, conn.Exec(t.Context(), "SET app.tenant = 1").Close())
		await.True(t, "a read is prepared", func() bool { return p.run(t, conn, simple, aRead) == "standby pgproxy" })
		for _, from := range []string{
			"tasks", "tasks /* pgproxy: primary */", "tasks /* pgproxy: standby */", "tasks, unlogged", "computed", "tenant()",
			"current_setting('app.tenant') AS tenant",
		} {
			for _, way := range []protocol{simple, extended} {
				if got := p.run(t, conn, way, "SELECT * FROM "+from+" WHERE tenant <> '2'"); !strings.HasSuffix(got, " ineligible") {
					t.Errorf("the read of %s (%v) was counted as %q, want ineligible", from, way, got)
				}
			}
		}
	})
	t.Run("statements of clients", func(t *testing.T) {
		p := f.start(t, proxytest.Options{Sections: "pool: {mode: transaction, size: 1}\n"})
		f.awaitStandbys(t, p)
		for table, want := range map[string]string{"tasks": "2", "fixed": "1"} {
			sql := "/* pgproxy: primary */ TABLE " + table
			for _, tenant := range []int{1, 2, 1} {
				conn := connect(t, p)
				must(t, conn.Exec(t.Context(), fmt.Sprint("SET app.tenant = ", tenant)).Close())
				_, err := queryValue(t.Context(), conn, prepared, "s", sql)
				must(t, err)
			}
			got, err := queryValue(t.Context(), connect(t, p), simple, "", "SELECT count(*) FROM pg_prepared_statements WHERE statement = '"+sql+"'")
			if got != want {
				t.Errorf("three sessions of two tenants have %q statements for %s (%v), want %s", got, table, err, want)
			}
		}
	})
}
