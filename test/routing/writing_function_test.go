package routing

import (
	"testing"

	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestWritingFunctionIsNoRead checks that a function that visibly writes does not lead to the advice to declare it STABLE.
func TestWritingFunctionIsNoRead(t *testing.T) {
	f := newFixture(t, `CREATE TABLE jobs (id serial);
		CREATE FUNCTION inserts() RETURNS void LANGUAGE sql AS 'INSERT INTO jobs VALUES (1)';
		CREATE FUNCTION nested() RETURNS void LANGUAGE plpgsql AS 'BEGIN PERFORM inserts(); END';
		CREATE FUNCTION dynamic(t text) RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE format('DELETE FROM %I', t); END$$;
		CREATE FUNCTION locks() RETURNS int LANGUAGE sql AS 'SELECT id FROM jobs FOR UPDATE';
		CREATE FUNCTION notifies() RETURNS void LANGUAGE sql AS $$SELECT pg_notify('a', 'b')$$;
		CREATE FUNCTION counts() RETURNS bigint LANGUAGE sql AS $$SELECT nextval('jobs_id_seq')$$;
		CREATE FUNCTION analyzes() RETURNS void LANGUAGE plpgsql AS 'BEGIN ANALYZE jobs; END';
		CREATE FUNCTION listed() RETURNS int LANGUAGE sql AS 'SELECT 1';
		CREATE FUNCTION reads() RETURNS bigint LANGUAGE plpgsql AS 'DECLARE n bigint; BEGIN SELECT count(*) INTO n FROM jobs; RETURN n; END'`)
	p := counted{f.start(t, proxytest.Options{Balance: "write_functions: [listed]", Operator: true})}
	f.awaitStandbys(t, p.Proxy)
	p.check(t, connect(t, p.Proxy), simple, "SELECT reads()", "function ineligible")
	for _, call := range []string{"inserts()", "nested()", "dynamic('jobs')", "locks()", "notifies()", "counts()", "nextval('jobs_id_seq')", "listed()", "analyzes()"} {
		p.check(t, connect(t, p.Proxy), simple, "SELECT "+call, "")
	}
}
