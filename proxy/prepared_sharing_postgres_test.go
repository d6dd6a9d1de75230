package proxy

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestPostgresConstantsAreTheClientsOwn checks that a constant in a statement or function is interpreted in
// the TimeZone of the client that runs it, although the clients share one server connection.
func TestPostgresConstantsAreTheClientsOwn(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	installTrigger(t, primary)
	if err := primary.Exec(t.Context(), pgtest.AppDatabase, `
ALTER DATABASE app SET TimeZone = 'Europe/London';
CREATE TABLE events (at timestamptz); GRANT SELECT ON events TO PUBLIC;
INSERT INTO events VALUES ('2023-12-31 20:00+00'); -- it is 2024 in Tokyo
CREATE FUNCTION newer() RETURNS bigint STABLE LANGUAGE plpgsql AS $$ BEGIN RETURN (SELECT count(*) FROM events WHERE at >= '2024-01-01'); END $$;
CREATE FUNCTION zone(z text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('TimeZone', z, true); END $$`); err != nil {
		t.Fatal(err)
	}
	s := servePostgres(t, primary, onePerConnection)
	value(t, connect(t, appDSN(s, "")), "1")
	awaitSchema(t, s, "proven", proven)
	for name, sql := range map[string]string{"function": "SELECT newer()", "statement": "SELECT count(*) FROM events WHERE at >= '2024-01-01'"} {
		for _, set := range []string{"SET TimeZone = 'Asia/Tokyo'", "SET LOCAL TimeZone = 'Asia/Tokyo'", "SELECT zone('Asia/Tokyo')"} {
			t.Run(name+" behind "+set, func(t *testing.T) {
				london, tokyo := connect(t, appDSN(s, "")), connect(t, appDSN(s, ""))
				for range 3 {
					if got := value(t, london, sql); got != "0" {
						t.Errorf("%s events of 2024 in London", got)
					}
					exec(t, tokyo, "BEGIN")
					exec(t, tokyo, set)
					if got := value(t, tokyo, sql); got != "1" {
						t.Errorf("%s events of 2024 in Tokyo", got)
					}
					exec(t, tokyo, "COMMIT")
				}
			})
		}
	}
}

// TestPostgresRolesShareStatements checks that the same query string resolves to the table of each client's
// role, even if the column types differ.
func TestPostgresRolesShareStatements(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	installTrigger(t, primary)
	tables := map[string]string{"ann": "text", "bob": "text", "cem": "int"}
	for role, typ := range tables {
		if err := primary.Exec(t.Context(), pgtest.AppDatabase, fmt.Sprintf(`CREATE ROLE %[1]s; GRANT %[1]s TO app; CREATE SCHEMA %[1]s AUTHORIZATION %[1]s;
SET ROLE %[1]s; CREATE TABLE %[1]s.own (n %[2]s); INSERT INTO %[1]s.own VALUES (%[3]d)`, role, typ, role[0])); err != nil {
			t.Fatal(err)
		}
	}
	s := servePostgres(t, primary, onePerConnection)
	value(t, connect(t, appDSN(s, "")), "1")
	awaitSchema(t, s, "proven", proven)
	clients := make(map[string]*pgx.Conn)
	for role := range tables {
		clients[role] = connect(t, appDSN(s, ""))
		exec(t, clients[role], "SET ROLE "+role)
	}
	for range 8 { // PostgreSQL can switch to a generic plan after five executions
		for role, client := range clients {
			var got string
			if err := client.QueryRow(t.Context(), "SELECT n FROM own WHERE n = $1", fmt.Sprint(role[0])).Scan(&got); err != nil || got != fmt.Sprint(role[0]) {
				t.Errorf("%s: %s, %v", role, got, err)
			}
		}
	}
}
