package differential

import (
	"strconv"
	"strings"
)

// A place is a way to run an expression, usually through a schema object so that the expression is not
// visible in the client's query. In its SQL, {e} stands for the expression, which has type text, and {w} for
// the client, "a" or "b". Each client has its own objects unless the effect is shared.
type place struct {
	name     string
	setup    string
	use      string // client statement that makes the expression run
	prepared bool   // if true, use is sent as a protocol-level prepared statement
}

// immutable wraps the expression in a function that is falsely declared IMMUTABLE. Real schemas do this to
// satisfy indexes and generated columns.
const immutable = `CREATE FUNCTION g_{w}(int) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RETURN {e}; END $$;`

// triggered creates a trigger function that evaluates the expression.
const triggered = `CREATE FUNCTION tg_{w}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM {e}; RETURN NEW; END $$;`

var places = []place{
	{name: "client's own text", use: `SELECT {e}`},
	{name: "prepared statement", use: `SELECT {e}`, prepared: true},
	{
		name:  "column default",
		setup: `CREATE TABLE t_{w} (x int, v text DEFAULT {e})`,
		use:   `INSERT INTO t_{w} (x) VALUES (1) RETURNING v`,
	},
	{
		name:  "generated column",
		setup: immutable + `CREATE TABLE t_{w} (x int, v text GENERATED ALWAYS AS (g_{w}(x)) STORED)`,
		use:   `INSERT INTO t_{w} (x) VALUES (1) RETURNING v`,
	},
	{
		name: "trigger",
		setup: triggered + `CREATE TABLE t_{w} (x int);
			CREATE TRIGGER t BEFORE INSERT ON t_{w} FOR EACH ROW EXECUTE FUNCTION tg_{w}()`,
		use: `INSERT INTO t_{w} VALUES (1)`,
	},
	{
		name: "trigger behind a trigger",
		setup: triggered + `CREATE TABLE u_{w} (x int); CREATE TABLE t_{w} (x int);
			CREATE TRIGGER u AFTER INSERT ON u_{w} FOR EACH ROW EXECUTE FUNCTION tg_{w}();
			CREATE FUNCTION first_{w}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO u_{w} VALUES (1); RETURN NEW; END $$;
			CREATE TRIGGER t AFTER UPDATE ON t_{w} FOR EACH STATEMENT EXECUTE FUNCTION first_{w}()`,
		use: `UPDATE t_{w} SET x = 1`,
	},
	{
		name: "trigger at the commit",
		setup: triggered + `CREATE TABLE t_{w} (x int);
			CREATE CONSTRAINT TRIGGER t AFTER INSERT ON t_{w} DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION tg_{w}()`,
		use: `INSERT INTO t_{w} VALUES (1)`,
	},
	{
		name: "condition of a trigger",
		setup: `CREATE TABLE t_{w} (x int);
			CREATE FUNCTION nothing_{w}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NEW; END $$;
			CREATE TRIGGER t BEFORE INSERT ON t_{w} FOR EACH ROW WHEN ({e} IS NULL) EXECUTE FUNCTION nothing_{w}()`,
		use: `INSERT INTO t_{w} VALUES (1)`,
	},
	{
		name: "trigger of a view",
		setup: triggered + `CREATE VIEW v_{w} AS SELECT 1 AS x;
			CREATE TRIGGER t INSTEAD OF INSERT ON v_{w} FOR EACH ROW EXECUTE FUNCTION tg_{w}()`,
		use: `INSERT INTO v_{w} VALUES (1)`,
	},
	{
		name: "trigger behind a function",
		setup: triggered + `CREATE TABLE t_{w} (x int);
			CREATE TRIGGER t BEFORE INSERT ON t_{w} FOR EACH ROW EXECUTE FUNCTION tg_{w}();
			CREATE FUNCTION f_{w}() RETURNS void LANGUAGE sql AS $$ INSERT INTO t_{w} VALUES (1) $$`,
		use: `SELECT f_{w}()`,
	},
	{
		name: "rule",
		setup: `CREATE TABLE t_{w} (x int); CREATE TABLE u_{w} (v text);
			CREATE RULE r AS ON INSERT TO t_{w} DO ALSO INSERT INTO u_{w} SELECT {e}`,
		use: `INSERT INTO t_{w} VALUES (1)`,
	},
	{
		name: "policy",
		setup: `CREATE TABLE t_{w} (x int); INSERT INTO t_{w} VALUES (1);
			ALTER TABLE t_{w} ENABLE ROW LEVEL SECURITY; ALTER TABLE t_{w} FORCE ROW LEVEL SECURITY;
			CREATE POLICY p ON t_{w} USING ({e} IS NOT NULL)`,
		use: `SELECT x FROM t_{w}`,
	},
	{
		name: "foreign key that cascades",
		setup: triggered + `CREATE TABLE t_{w} (id int PRIMARY KEY);
			CREATE TABLE u_{w} (id int REFERENCES t_{w} ON UPDATE CASCADE);
			INSERT INTO t_{w} VALUES (1); INSERT INTO u_{w} VALUES (1);
			CREATE TRIGGER u AFTER UPDATE ON u_{w} FOR EACH ROW EXECUTE FUNCTION tg_{w}()`,
		use: `UPDATE t_{w} SET id = id + 1`,
	},
	{
		name:  "check",
		setup: `CREATE TABLE t_{w} (x int CHECK ({e} IS NOT NULL))`,
		use:   `INSERT INTO t_{w} VALUES (1)`,
	},
	{
		name:  "domain",
		setup: `CREATE DOMAIN d_{w} AS int CHECK ({e} IS NOT NULL)`,
		use:   `SELECT 1::d_{w}`,
	},
	{
		name:  "column of a domain",
		setup: `CREATE DOMAIN d_{w} AS int CHECK ({e} IS NOT NULL); CREATE TABLE t_{w} (x d_{w})`,
		use:   `INSERT INTO t_{w} VALUES (1)`,
	},
	{
		name: "operator",
		setup: `CREATE TYPE k_{w} AS ENUM ('x');
			CREATE FUNCTION o_{w}(k_{w}, int) RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN {e}; END $$;
			CREATE OPERATOR + (LEFTARG = k_{w}, RIGHTARG = int, FUNCTION = o_{w})`,
		use: `SELECT 'x'::k_{w} + 1`,
	},
	{
		name: "cast",
		setup: `CREATE TYPE k_{w} AS ENUM ('x');
			CREATE FUNCTION c_{w}(k_{w}) RETURNS int LANGUAGE plpgsql AS $$ BEGIN PERFORM {e}; RETURN 1; END $$;
			CREATE CAST (k_{w} AS int) WITH FUNCTION c_{w}(k_{w})`,
		use: `SELECT 'x'::k_{w}::int`,
	},
	{
		name: "cast by assignment",
		setup: `CREATE TYPE k_{w} AS ENUM ('x'); CREATE TABLE t_{w} (x int);
			CREATE FUNCTION c_{w}(k_{w}) RETURNS int LANGUAGE plpgsql AS $$ BEGIN PERFORM {e}; RETURN 1; END $$;
			CREATE CAST (k_{w} AS int) WITH FUNCTION c_{w}(k_{w}) AS ASSIGNMENT`,
		use: `INSERT INTO t_{w} SELECT 'x'::k_{w}`,
	},
	{
		name: "aggregate",
		setup: `CREATE FUNCTION s_{w}(text, int) RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN {e}; END $$;
			CREATE AGGREGATE agg_{w}(int) (SFUNC = s_{w}, STYPE = text)`,
		use: `SELECT agg_{w}(1)`,
	},
	{
		name:  "view",
		setup: `CREATE VIEW v_{w} AS SELECT {e} AS v`,
		use:   `SELECT v FROM v_{w}`,
	},
	{
		name:  "materialized view",
		setup: `CREATE MATERIALIZED VIEW v_{w} AS SELECT {e} AS v WITH NO DATA`,
		use:   `REFRESH MATERIALIZED VIEW v_{w}`,
	},
	{
		name:  "index expression",
		setup: immutable + `CREATE TABLE t_{w} (x int); CREATE INDEX ON t_{w} (g_{w}(x))`,
		use:   `INSERT INTO t_{w} VALUES (1)`,
	},
	{
		name: "key of a partition",
		setup: immutable + `CREATE TABLE t_{w} (x int) PARTITION BY HASH (g_{w}(x));
			CREATE TABLE u_{w} PARTITION OF t_{w} FOR VALUES WITH (MODULUS 1, REMAINDER 0)`,
		use: `INSERT INTO t_{w} VALUES (1)`,
	},
	{
		name: "trigger of a partition",
		setup: triggered + `CREATE TABLE t_{w} (x int) PARTITION BY LIST (x); CREATE TABLE u_{w} PARTITION OF t_{w} DEFAULT;
			CREATE TRIGGER u BEFORE INSERT ON u_{w} FOR EACH ROW EXECUTE FUNCTION tg_{w}()`,
		use: `INSERT INTO t_{w} VALUES (1)`,
	},
	{
		name:  "default of an argument",
		setup: `CREATE FUNCTION f_{w}(x text DEFAULT {e}) RETURNS text LANGUAGE sql AS $$ SELECT x $$`,
		use:   `SELECT f_{w}()`,
	},
	{
		name: "function behind a function",
		setup: `CREATE FUNCTION inner_{w}() RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN {e}; END $$;
			CREATE FUNCTION f_{w}() RETURNS text STABLE LANGUAGE sql AS $$ SELECT inner_{w}() $$`,
		use: `SELECT f_{w}()`,
	},
	{
		name: "dynamic text",
		setup: `CREATE FUNCTION f_{w}() RETURNS text LANGUAGE plpgsql AS $f$
			DECLARE r text; BEGIN EXECUTE 'SEL' || 'ECT ' || $$ {e} $$ INTO r; RETURN r; END $f$`,
		use: `SELECT f_{w}()`,
	},
	{
		name:  "procedure",
		setup: `CREATE PROCEDURE p_{w}() LANGUAGE plpgsql AS $$ BEGIN PERFORM {e}; END $$`,
		use:   `CALL p_{w}()`,
	},
	{name: "DO", use: `DO $$ BEGIN PERFORM {e}; END $$`},
	{
		name: "order of a type",
		setup: `CREATE TYPE k_{w} AS (x int);
			CREATE FUNCTION less_{w}(k_{w}, k_{w}) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RETURN $1.x < $2.x; END $$;
			CREATE FUNCTION cmp_{w}(k_{w}, k_{w}) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN PERFORM {e}; RETURN $1.x - $2.x; END $$;
			CREATE OPERATOR <<< (LEFTARG = k_{w}, RIGHTARG = k_{w}, FUNCTION = less_{w});
			CREATE OPERATOR CLASS k_{w} FOR TYPE k_{w} USING btree AS OPERATOR 1 <<<, FUNCTION 1 cmp_{w}(k_{w}, k_{w});
			CREATE TABLE t_{w} (k k_{w}); INSERT INTO t_{w} VALUES (ROW(2)), (ROW(1))`,
		use: `SELECT k FROM t_{w} ORDER BY k USING <<<`,
	},
}

// An effect is an expression of type text that changes or depends on the state of the session that runs it.
type effect struct {
	name   string
	setup  string // SQL that creates the objects; see row.fill for the placeholders
	expr   string
	before string // statement that each client runs first
	probe  string // query that shows the effect; if empty, only the result of place.use shows it
	shared bool   // both clients use the same objects
	pins   bool   // the effect pins the session (docs/pooling.md)
}

// wrapStatement returns SQL that creates a function around statement, so that it can be used as an
// expression.
func wrapStatement(statement string) string {
	return `CREATE FUNCTION fx_{w}() RETURNS text LANGUAGE plpgsql AS $$ BEGIN ` + statement + `; RETURN 'done'; END $$`
}

const seen = `CREATE TABLE IF NOT EXISTS seen (who text, v text);`

// lastSeen is a query for the value that the client's last statement stored in the table "seen".
const lastSeen = `SELECT v FROM seen WHERE who = '{w}' ORDER BY ctid DESC LIMIT 1`

var effects = []effect{
	{
		name:  "custom setting",
		expr:  `set_config('app.tenant', '{w} of {row}', false)`,
		probe: `SELECT coalesce(current_setting('app.tenant', true), '')`,
	},
	{
		name:  "custom setting of the transaction",
		expr:  `set_config('app.tenant', '{w} of {row}', true)`,
		probe: `SELECT coalesce(current_setting('app.tenant', true), '')`,
	},
	{
		name:  "built-in setting",
		setup: wrapStatement(`SET work_mem = '1{n}0kB'`), expr: `fx_{w}()`,
		probe: `SHOW work_mem`,
	},
	{
		name:  "setting that is reported",
		expr:  `set_config('TimeZone', 'Etc/GMT-{n}', false)`,
		probe: `SELECT '2020-01-01 00:00Z'::timestamptz`,
	},
	{
		name:  "role",
		setup: wrapStatement(`SET ROLE tenant_{w}`), expr: `fx_{w}()`,
		probe: `SELECT current_user, session_user`,
	},
	{
		name: "temporary table",
		setup: `CREATE TABLE IF NOT EXISTS scratch AS SELECT 'nobody' AS who;` +
			wrapStatement(`DROP TABLE IF EXISTS pg_temp.scratch; CREATE TEMP TABLE scratch AS SELECT '{w}' AS who`), expr: `fx_{w}()`,
		probe: `SELECT who FROM scratch`,
		pins:  true,
	},
	{
		name:  "advisory lock",
		setup: wrapStatement(`PERFORM pg_advisory_lock({id}, {n})`), expr: `fx_{w}()`,
		probe: `SELECT objid FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid() ORDER BY 1`,
		pins:  true,
	},
	{
		name:  "LISTEN",
		setup: wrapStatement(`LISTEN of_{w}`), expr: `fx_{w}()`,
		probe: `SELECT pg_listening_channels()`,
		pins:  true,
	},
	{
		name:  "currval of the place's number",
		setup: `CREATE SEQUENCE IF NOT EXISTS s`,
		expr:  `nextval('s')::text`,
		probe: `SELECT currval('s')`,
	},
	{
		name:  "lastval of the place's number",
		setup: `CREATE SEQUENCE IF NOT EXISTS s`,
		expr:  `nextval('s')::text`,
		probe: `SELECT lastval()`,
	},
	{
		name:   "currval in the place",
		before: `SELECT nextval('s')`,
		setup:  seen + `CREATE SEQUENCE IF NOT EXISTS s;` + wrapStatement(`INSERT INTO seen VALUES ('{w}', currval('s'))`), expr: `fx_{w}()`,
		probe: lastSeen,
	},
	{
		name:   "lastval in the place",
		before: `SELECT nextval('s')`,
		setup:  seen + `CREATE SEQUENCE IF NOT EXISTS s;` + wrapStatement(`INSERT INTO seen VALUES ('{w}', lastval())`), expr: `fx_{w}()`,
		probe: lastSeen,
	},
	{
		name:   "plan with a setting in it",
		before: `SET app.tenant = '{client} of {row}'`,
		setup: seen + `CREATE FUNCTION tenant() RETURNS text IMMUTABLE LANGUAGE sql AS $$ SELECT current_setting('app.tenant') $$;` +
			wrapStatement(`INSERT INTO seen SELECT split_part(tenant(), ' ', 1), tenant()`), expr: `fx_{w}()`,
		probe:  `SELECT who, v, count(*) FROM seen GROUP BY 1, 2 ORDER BY 1, 2`,
		shared: true,
	},
	{
		name:  "write",
		setup: seen + wrapStatement(`INSERT INTO seen VALUES ('{w}', 'x')`), expr: `fx_{w}()`,
		probe: `SELECT who, count(*) FROM seen GROUP BY 1 ORDER BY 1`,
	},
	{
		name:  "what only the primary knows",
		setup: `CREATE SEQUENCE IF NOT EXISTS s; SELECT nextval('s')`,
		expr:  `(pg_is_in_recovery()::text || pg_sequence_last_value('s'))`,
	},
}

// fill replaces the placeholders in text for this row and client. object names the client whose schema
// objects are used.
func (r *row) fill(text, client, object string) string {
	text = strings.ReplaceAll(text, "{e}", r.effect.expr)
	n := map[string]string{"a": "5", "b": "9"}[object]
	return strings.NewReplacer("{w}", object, "{client}", client, "{n}", n, "{row}", r.name(), "{id}", strconv.Itoa(r.id)).Replace(text)
}
