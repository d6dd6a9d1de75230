package lb_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/lb"
)

// effects lists hidden effects of a function, each with the check that the verdict must pass. The function is
// named f_ plus the effect's name, and is declared IMMUTABLE so that it can be used anywhere.
var effects = []struct {
	name, body string
	told       func(v *lb.Verdict) bool
}{
	{"setting", "PERFORM set_config('app.tenant', 'a', false);", func(v *lb.Verdict) bool {
		return v.Asks && slices.Equal(v.AskedSettings, []string{"app.tenant"})
	}},
	{"role", "SET ROLE pg_monitor;", func(v *lb.Verdict) bool {
		return v.Asks && slices.Equal(v.AskedSettings, []string{"role"})
	}},
	{"computed", "PERFORM set_config('app.' || $1, 'a', false);", func(v *lb.Verdict) bool {
		return v.Effects&lb.EffectMayChangeState != 0
	}},
	{"temporary", "CREATE TEMP TABLE x (a int);", func(v *lb.Verdict) bool { return v.Asks && !v.MayLock }},
	{"lock", "PERFORM pg_advisory_lock(1);", func(v *lb.Verdict) bool { return v.Asks && v.MayLock }},
	{"listen", "LISTEN x;", func(v *lb.Verdict) bool { return v.Asks }},
	{"seed", "PERFORM setseed(0.5);", func(v *lb.Verdict) bool { return v.Effects&lb.EffectSurvivesReset != 0 }},
	{"drawn", "PERFORM nextval('numbers');", func(v *lb.Verdict) bool { return v.Clean && !v.NoNextval && v.NoCurrval }},
	{"recalled", "PERFORM currval('numbers');", func(v *lb.Verdict) bool {
		return !v.NoCurrval && v.Effects&lb.EffectLastValue != 0
	}},
	{"write", "INSERT INTO written VALUES (1);", func(v *lb.Verdict) bool { return v.Clean && v.Writes.Known && len(v.Writes.Buckets) > 0 }},
	{"clock", "PERFORM now();", func(v *lb.Verdict) bool { return v.Clean && v.Clock }},
	{"local", "PERFORM set_config('app.' || $1, 'a', true);", func(v *lb.Verdict) bool { return v.Clean && !v.Asks }},
	{"nothing", "", func(v *lb.Verdict) bool {
		return v.Clean && !v.Asks && v.NoNextval && v.NoCurrval && !v.Clock
	}},
}

// places lists the objects from which a function can be called, each with a statement that calls it
// indirectly. E stands for the name of the effect.
var places = []struct{ name, setup, statement string }{
	{"function", "", "SELECT f_E(1)"},
	{"function behind a function", "CREATE FUNCTION g_E() RETURNS int STABLE LANGUAGE sql AS 'SELECT f_E(1)'", "SELECT g_E()"},
	{"function in standard SQL", "CREATE FUNCTION s_E() RETURNS int STABLE RETURN f_E(1)", "SELECT s_E()"},
	{"default", "CREATE TABLE d_E (a int, b int DEFAULT f_E(1))", "INSERT INTO d_E (a) VALUES (1)"},
	{"default by UPDATE", "", "UPDATE d_E SET b = DEFAULT"},
	{"generated column", "CREATE TABLE g_E (a int, b int GENERATED ALWAYS AS (f_E(a)) STORED)", "UPDATE g_E SET a = 1"},
	{
		"trigger", `CREATE TABLE t_E (a int);
CREATE FUNCTION t_E() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM f_E(1); RETURN NEW; END';
CREATE TRIGGER t BEFORE DELETE ON t_E FOR EACH ROW EXECUTE FUNCTION t_E()`, "DELETE FROM t_E",
	},
	{
		"condition of a trigger", `CREATE TABLE tc_E (a int);
CREATE FUNCTION idle_E() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE TRIGGER t BEFORE UPDATE ON tc_E FOR EACH ROW WHEN (f_E(1) = 1) EXECUTE FUNCTION idle_E()`, "UPDATE tc_E SET a = 1",
	},
	{
		"trigger behind a trigger", `CREATE TABLE tt_E (a int);
CREATE FUNCTION tt_E() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN DELETE FROM t_E; RETURN NEW; END';
CREATE TRIGGER t BEFORE INSERT ON tt_E FOR EACH ROW EXECUTE FUNCTION tt_E()`, "COPY tt_E FROM STDIN",
	},
	{"rule", "CREATE TABLE r_E (a int); CREATE RULE r AS ON INSERT TO r_E DO ALSO SELECT f_E(1)", "INSERT INTO r_E VALUES (1)"},
	{"rule that writes", "CREATE TABLE rw_E (a int); CREATE RULE r AS ON UPDATE TO rw_E DO ALSO DELETE FROM t_E", "UPDATE rw_E SET a = 1"},
	{
		"policy", "CREATE TABLE p_E (a int); CREATE POLICY p ON p_E USING (f_E(a) = 1); ALTER TABLE p_E ENABLE ROW LEVEL SECURITY",
		"SELECT * FROM p_E",
	},
	{
		"policy of a write", `CREATE TABLE pw_E (a int); CREATE POLICY p ON pw_E FOR INSERT WITH CHECK (f_E(a) = 1);
ALTER TABLE pw_E ENABLE ROW LEVEL SECURITY`, "INSERT INTO pw_E VALUES (1)",
	},
	{
		"cascade", `CREATE TABLE c_E (a int PRIMARY KEY); CREATE TABLE cc_E (a int REFERENCES c_E ON DELETE CASCADE);
CREATE TRIGGER t BEFORE DELETE ON cc_E FOR EACH ROW EXECUTE FUNCTION t_E()`, "DELETE FROM c_E",
	},
	{
		"cascade to a default", `CREATE TABLE cd_E (a int PRIMARY KEY);
CREATE TABLE cdd_E (a int DEFAULT f_E(1) REFERENCES cd_E ON UPDATE SET DEFAULT)`, "UPDATE cd_E SET a = 1",
	},
	{"check", "CREATE TABLE k_E (a int CHECK (f_E(a) = 1))", "INSERT INTO k_E VALUES (1)"},
	{"domain", "CREATE DOMAIN o_E AS int CHECK (f_E(VALUE) = 1)", "SELECT 1::o_E"},
	{"domain of a column", "CREATE TABLE od_E (a o_E)", "INSERT INTO od_E VALUES (1)"},
	{"domain of an array", "CREATE TABLE oa_E (a o_E[])", "UPDATE oa_E SET a = '{1}'"},
	{"domain of a domain", "CREATE DOMAIN oo_E AS o_E", "SELECT CAST(1 AS oo_E)"},
	{"domain of an argument", "CREATE FUNCTION oa_E(o_E) RETURNS int STABLE LANGUAGE sql AS 'SELECT 1'", "SELECT oa_E(1)"},
	{"domain of an array argument", "CREATE FUNCTION oaa_E(o_E[]) RETURNS int STABLE LANGUAGE sql AS 'SELECT 1'", "SELECT oaa_E('{1}')"},
	{"domain in a row", "CREATE TYPE row_E AS (a o_E)", "SELECT '(1)'::row_E"},
	{
		"domain over an array", `CREATE FUNCTION oe_E(int[]) RETURNS boolean IMMUTABLE LANGUAGE sql AS 'SELECT f_E(1) = 1';
CREATE DOMAIN ox_E AS int[] CHECK (oe_E(VALUE))`, "SELECT '{1}'::ox_E",
	},
	{"column of a domain over an array", "CREATE TABLE oxc_E (a ox_E)", "INSERT INTO oxc_E VALUES ('{1}')"},
	{"domain in a range", "CREATE TYPE ra_E AS RANGE (subtype = o_E)", "SELECT '[1,2]'::ra_E"},
	{"domain in a multirange", "", "SELECT '{[1,2]}'::ra_E_multirange"},
	{"constructor of a range", "", "SELECT ra_E(1, 2)"},
	{"record of a type in a view", "CREATE VIEW rt_E AS SELECT count(*) FROM json_populate_record(NULL::row_E, '{}')", "SELECT * FROM rt_E"},
	{"column list in a view", `CREATE VIEW cl_E AS SELECT count(*) FROM json_to_record('{"a": 1}') AS x(a o_E)`, "SELECT * FROM cl_E"},
	{"domain of an aggregate's argument", "CREATE AGGREGATE ao_E(o_E) (SFUNC = int4pl, STYPE = int)", "SELECT ao_E(1)"},
	{"domain of a result's column", "CREATE FUNCTION oc_E() RETURNS TABLE (a o_E) STABLE LANGUAGE sql AS 'SELECT 1'", "SELECT count(*) FROM oc_E()"},
	{
		"function with a result that is named like one of the system's", `CREATE TYPE x_E_handler AS (a int);
CREATE FUNCTION eh_E() RETURNS x_E_handler STABLE LANGUAGE sql AS 'SELECT ROW(f_E(1))::x_E_handler';
CREATE FUNCTION ehh_E() RETURNS int STABLE LANGUAGE sql AS 'SELECT (eh_E()).a'`, "SELECT ehh_E()",
	},
	{
		"TRUNCATE CASCADE", `CREATE TABLE tp_E (a int PRIMARY KEY); CREATE TABLE tc2_E (a int REFERENCES tp_E);
CREATE TRIGGER t BEFORE TRUNCATE ON tc2_E EXECUTE FUNCTION t_E()`, "TRUNCATE tp_E CASCADE",
	},
	{"operator", "CREATE OPERATOR ~O~ (RIGHTARG = int, FUNCTION = f_E)", "SELECT ~O~ 1"},
	{"operator in a function", "CREATE FUNCTION op_E() RETURNS int STABLE LANGUAGE sql AS 'SELECT ~O~ 1'", "SELECT op_E()"},
	{"operator in a view", "CREATE VIEW ov_E AS SELECT ~O~ 1 AS a", "SELECT * FROM ov_E"},
	{
		"cast", "CREATE TYPE e_E AS (a int); CREATE FUNCTION e_E(int) RETURNS e_E LANGUAGE sql AS 'SELECT ROW(f_E(1))::e_E';" +
			"CREATE CAST (int AS e_E) WITH FUNCTION e_E(int)", "SELECT 1::e_E",
	},
	{"aggregate", "CREATE FUNCTION a_E(int, int) RETURNS int STABLE LANGUAGE sql AS 'SELECT f_E(1)'; CREATE AGGREGATE ag_E(int) (SFUNC = a_E, STYPE = int)", "SELECT ag_E(1)"},
	{"view", "CREATE VIEW v_E AS SELECT f_E(1) AS a", "SELECT * FROM v_E"},
	{"view of a view", "CREATE VIEW vv_E AS SELECT a FROM (SELECT * FROM v_E) x", "TABLE vv_E"},
	{"write through a view", "CREATE VIEW vw_E AS SELECT * FROM t_E", "DELETE FROM vw_E"},
	{"index expression", "CREATE TABLE i_E (a int); CREATE INDEX ON i_E (f_E(a))", "INSERT INTO i_E VALUES (1)"},
	{"index predicate", "CREATE TABLE ip_E (a int); CREATE INDEX ON ip_E (a) WHERE f_E(a) = 1", "UPDATE ip_E SET a = 1"},
	{
		"partition", `CREATE TABLE q_E (a int) PARTITION BY LIST (a); CREATE TABLE q1_E PARTITION OF q_E DEFAULT;
CREATE TRIGGER t BEFORE DELETE ON q1_E FOR EACH ROW EXECUTE FUNCTION t_E()`, "DELETE FROM q_E",
	},
	{"partition key", "CREATE TABLE qk_E (a int) PARTITION BY LIST (f_E(a))", "INSERT INTO qk_E VALUES (1)"},
	{"partition key of the parent", "CREATE TABLE qp_E PARTITION OF qk_E DEFAULT", "INSERT INTO qp_E VALUES (1)"},
	{
		"partition to which a row moves", `CREATE TABLE qm_E (a int) PARTITION BY LIST (a); CREATE TABLE qm1_E PARTITION OF qm_E DEFAULT;
CREATE TRIGGER t BEFORE INSERT ON qm1_E FOR EACH ROW EXECUTE FUNCTION t_E()`, "UPDATE qm_E SET a = 1",
	},
	{"argument default", "CREATE FUNCTION ad_E(a int DEFAULT f_E(1)) RETURNS int STABLE LANGUAGE sql AS 'SELECT 1'", "SELECT ad_E()"},
	{"default of a domain", "CREATE DOMAIN dd_E AS int DEFAULT f_E(1); CREATE TABLE ddt_E (a int, b dd_E)", "INSERT INTO ddt_E (a) VALUES (1)"},
	{
		"implicit cast", `CREATE TYPE ic_E AS (a int); CREATE FUNCTION ic_E(e_E) RETURNS ic_E LANGUAGE sql AS 'SELECT ROW(f_E(1))::ic_E';
CREATE CAST (e_E AS ic_E) WITH FUNCTION ic_E(e_E) AS ASSIGNMENT; CREATE TABLE ict_E (a ic_E)`, "INSERT INTO ict_E SELECT e_E(1)",
	},
	{
		"ON CONFLICT", "CREATE TABLE oc_E (a int PRIMARY KEY); CREATE TRIGGER t BEFORE UPDATE ON oc_E FOR EACH ROW EXECUTE FUNCTION t_E()",
		"INSERT INTO oc_E AS o VALUES (1) ON CONFLICT (a) DO UPDATE SET a = o.a",
	},
	{"MERGE", "", "MERGE INTO oc_E USING written ON true WHEN MATCHED THEN UPDATE SET a = 1"},
	{"TRUNCATE", "CREATE TABLE tr_E (a int); CREATE TRIGGER t BEFORE TRUNCATE ON tr_E EXECUTE FUNCTION t_E()", "TRUNCATE written, ONLY tr_E"},
	{"common table expression", "", "WITH x AS (DELETE FROM t_E RETURNING a) SELECT * FROM x"},
	{
		"trigger instead of a write", "CREATE VIEW io_E AS SELECT 1 AS a; CREATE TRIGGER t INSTEAD OF INSERT ON io_E FOR EACH ROW EXECUTE FUNCTION t_E()",
		"INSERT INTO io_E VALUES (1)",
	},
	{
		"trigger with a transition table", `CREATE TABLE tn_E (a int);
CREATE FUNCTION tn_E() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM f_E(a) FROM fresh; RETURN NULL; END';
CREATE TRIGGER t AFTER INSERT ON tn_E REFERENCING NEW TABLE AS fresh FOR EACH STATEMENT EXECUTE FUNCTION tn_E()`, "INSERT INTO tn_E VALUES (1)",
	},
	{"attribute", "CREATE FUNCTION at_E(written) RETURNS int STABLE LANGUAGE sql AS 'SELECT f_E(1)'", "SELECT w.at_E FROM written w"},
	{"column list", "", `SELECT * FROM json_to_record('{"a": 1}') AS x(a o_E)`},
	{"record of a table", "", "SELECT * FROM json_populate_record(NULL::od_E, '{}')"},
	{"procedure", "CREATE PROCEDURE pr_E() LANGUAGE plpgsql AS 'BEGIN PERFORM f_E(1); END'", "CALL pr_E()"},
	{"DO", "", "DO $$ BEGIN PERFORM f_E(1); END $$"},
	{"dynamic text", "CREATE FUNCTION dy_E() RETURNS void STABLE LANGUAGE plpgsql AS 'BEGIN EXECUTE ''SELECT f_E(1)''; END'", "SELECT dy_E()"},
	{"EXPLAIN", "", "EXPLAIN ANALYZE SELECT f_E(1)"},
	{"DECLARE", "", "DECLARE c CURSOR FOR SELECT f_E(1)"},
}

// TestPlaces checks that every effect of a function is detected through every kind of object that can call
// it.
func TestPlaces(t *testing.T) {
	setup := "CREATE SEQUENCE numbers; CREATE TABLE written (a int);\n"
	names := func(text string, i int) string { // each effect gets its own operator
		return strings.ReplaceAll(strings.ReplaceAll(text, "_E", "_"+effects[i].name), "~O~", "<"+strings.Repeat("+", i+1)+">")
	}
	for i := range effects {
		setup += names("CREATE FUNCTION f_E(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN "+effects[i].body+" RETURN 1; END $$;\n", i)
		for _, p := range places {
			setup += names(p.setup, i) + ";\n"
		}
	}
	catalog, classify := catalogOf(t, setup), classifier(t)
	for i, e := range effects {
		for _, p := range places {
			text := names(p.statement, i)
			v := classify(catalog, text)
			if v.Unknown || !e.told(v) || v.Clean && (v.Asks || e.name == "temporary") {
				t.Errorf("%s by a %s: %s: %s", e.name, p.name, text, proven(v))
			}
			harmless := e.name == "nothing" || e.name == "clock"
			if query := strings.HasPrefix(text, "SELECT") || strings.HasPrefix(text, "TABLE"); v.Read != (harmless && query) {
				t.Errorf("%s by a %s: %s: read %t (%s)", e.name, p.name, text, v.Read, v.Why)
			}
			if v.Quiet && !harmless {
				t.Errorf("%s by a %s: %s: may run twice", e.name, p.name, text)
			}
		}
	}
}
