package proxy

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestPostgresChangedDefaults checks that old and new clients get a ParameterStatus for a changed server
// default before they get dates in the new style. A value that a client has set itself stays in effect.
func TestPostgresChangedDefaults(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	installTrigger(t, primary)
	s := servePostgres(t, primary, onePerConnection)
	first, second, german := connect(t, appDSN(s, "")), connect(t, appDSN(s, "")), connect(t, appDSN(s, ""))
	exec(t, german, "SET DateStyle = 'German'")
	for _, sql := range []string{"ALTER SYSTEM SET DateStyle = 'SQL, DMY'", "SELECT pg_reload_conf()"} {
		if err := primary.Exec(t.Context(), "postgres", sql); err != nil {
			t.Fatal(err)
		}
	}
	if err := primary.AwaitTrue(t.Context(), "SELECT current_setting('DateStyle') = 'SQL, DMY'"); err != nil {
		late.Fatal(t, err)
	}
	for _, c := range []struct {
		name       string
		client     *pgx.Conn // nil means a new client
		told, date string
	}{
		{"the first", first, "SQL, DMY", "01/02/2024"},
		{"the second", second, "SQL, DMY", "01/02/2024"},
		{"a new one", nil, "SQL, DMY", "01/02/2024"},
		{"one with its own", german, "German, DMY", "01.02.2024"},
		{"the first again", first, "SQL, DMY", "01/02/2024"},
	} {
		if c.client == nil {
			c.client = connect(t, appDSN(s, ""))
			if told := c.client.PgConn().ParameterStatus("DateStyle"); told != c.told {
				t.Errorf("%s is told %s when it begins", c.name, told)
			}
		}
		rows, err := c.client.Query(t.Context(), "SELECT date '2024-02-01'::text", pgx.QueryExecModeSimpleProtocol)
		if err != nil || !rows.Next() {
			t.Fatal(err, rows.Err())
		}
		if told, date := c.client.PgConn().ParameterStatus("DateStyle"), string(rows.RawValues()[0]); told != c.told || date != c.date {
			t.Errorf("%s: told %s, gets %s; want %s, %s", c.name, told, date, c.told, c.date)
		}
		rows.Close()
	}
}
