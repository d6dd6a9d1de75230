package lb_test

import (
	"slices"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/lb"
)

// TestTables checks that a read shares a bucket with every write that can affect it, through views,
// functions, triggers, cascades and partitions, and with no other write.
func TestTables(t *testing.T) {
	catalog := catalogOf(t, `
CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE b (id int); CREATE TABLE z (id int);
CREATE VIEW va AS SELECT * FROM a; CREATE VIEW vva AS SELECT count(*) FROM va;
CREATE FUNCTION fa() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM a';
CREATE FUNCTION ga() RETURNS bigint STABLE LANGUAGE plpgsql AS 'DECLARE n bigint; BEGIN SELECT count(*) INTO n FROM a; RETURN n; END';
CREATE FUNCTION wa(n int) RETURNS void LANGUAGE sql AS 'INSERT INTO a VALUES (n)';
CREATE TABLE logged (id int);
CREATE FUNCTION logs() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO a VALUES (NEW.id); RETURN NEW; END';
CREATE TRIGGER l AFTER INSERT ON logged FOR EACH ROW EXECUTE FUNCTION logs();
CREATE TABLE child (id int REFERENCES a ON DELETE CASCADE);
CREATE TABLE set (id int); CREATE TABLE restricted (id int REFERENCES a);
CREATE TABLE part (id int) PARTITION BY LIST (id); CREATE TABLE part_1 PARTITION OF part FOR VALUES IN (1);
CREATE TABLE part_2 PARTITION OF part FOR VALUES IN (2);
CREATE FUNCTION dynamic(n text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('DELETE FROM %I', n); END $$;
CREATE FUNCTION revokes(n text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('REVOKE staff FROM %I', n); END $$;
CREATE FUNCTION runs(n text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE n; END $$;
CREATE MATERIALIZED VIEW ma AS SELECT * FROM a;
CREATE TYPE mood AS ENUM ('old'); CREATE TYPE pair AS (a int, b text); CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TYPE "Span" AS RANGE (subtype = int);
CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1';
CREATE FUNCTION plus(int, int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1';
CREATE OPERATOR +% (LEFTARG = int, RIGHTARG = int, FUNCTION = plus);
CREATE EXTENSION seg; UPDATE pg_extension SET extname = 'postgis' WHERE extname = 'seg';
CREATE TABLE spatial_ref_sys (srid int); CREATE FUNCTION st_transform(text, text) RETURNS boolean IMMUTABLE LANGUAGE internal AS 'texteq';
ALTER EXTENSION postgis ADD FUNCTION st_transform`)
	classify := classifier(t)
	// waits is the rule that callers apply. An unknown set may contain any table, and an unknown write may
	// change the schema.
	waits := func(read, write string) bool {
		r, w := classify(catalog, read).Reads, classify(catalog, write).Writes
		return !r.Known || !w.Known && (len(r.Buckets) > 0 || r.Schema) || slices.ContainsFunc(r.Buckets, func(m uint16) bool { return slices.Contains(w.Buckets, m) })
	}
	for _, read := range []string{
		"SELECT * FROM a", "SELECT * FROM va", "SELECT * FROM vva", "SELECT fa()", "SELECT ga()", "SELECT 1 FROM b, a", "TABLE a",
		"SELECT * FROM b JOIN a USING (id)", "WITH x AS (SELECT * FROM a) SELECT * FROM x", "SELECT (SELECT count(*) FROM public.a)",
		"COPY a TO STDOUT", "COPY (SELECT * FROM va) TO STDOUT",
	} {
		if !classify(catalog, read).Reads.Known {
			t.Errorf("%s: its tables are not known", read)
		}
		for _, write := range []string{
			"INSERT INTO a VALUES (1)", "UPDATE a SET id = 1", "UPDATE ONLY public.a SET id = 1", "DELETE FROM va", "TRUNCATE z, a", "SELECT wa(1)",
			"INSERT INTO logged VALUES (1)", "COPY a FROM STDIN", "WITH x AS (DELETE FROM a RETURNING 1) SELECT * FROM b",
			"MERGE INTO a USING b ON true WHEN MATCHED THEN DELETE", "SELECT dynamic('a')", "INSERT INTO unheard VALUES (1)", "SELECT 1; DELETE FROM a",
			"DO $$ BEGIN DELETE FROM a; END $$", "EXPLAIN ANALYZE DELETE FROM a", "COMMIT PREPARED 'x'",
		} {
			if !waits(read, write) {
				t.Errorf("%s does not wait for %s", read, write)
			}
		}
		for _, write := range []string{"INSERT INTO z VALUES (1)", "DELETE FROM z USING a", "INSERT INTO z SELECT * FROM a", "BEGIN", "SELECT fa()", "DELETE FROM child"} {
			if waits(read, write) {
				t.Errorf("%s waits for %s", read, write)
			}
		}
	}
	for _, pair := range [][2]string{
		{"SELECT * FROM child", "DELETE FROM a"},
		{"SELECT * FROM restricted", "TRUNCATE a CASCADE"},
		{"SELECT * FROM set", "UPDATE set SET id = 1"},
		{"SELECT * FROM part", "INSERT INTO part_1 VALUES (1)"},
		{"SELECT * FROM part_1", "INSERT INTO part VALUES (1)"},
		{"SELECT * FROM unheard", "INSERT INTO b VALUES (1)"},
		{"SELECT * FROM ma", "REFRESH MATERIALIZED VIEW ma"},
		{"SELECT * FROM a", "CREATE TABLE x (id int)"},
		{"SELECT st_transform('a', 'b')", "INSERT INTO spatial_ref_sys VALUES (1)"},
		{"SELECT to_regclass('x')", "CREATE TABLE x (id int)"},
		{"SELECT to_regclass('x')", "ALTER TABLE a RENAME TO x"},
		{"SELECT enum_range(NULL::mood)", "ALTER TYPE mood ADD VALUE 'new'"},
		{"SELECT one()", "CREATE OR REPLACE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 2'"},
		{"SELECT one()", "DROP FUNCTION one()"},
		{"SELECT current_schema", "CREATE SCHEMA x"},
		{"SELECT current_schema()", "CREATE SCHEMA x"},
		{"SELECT session_user", "ALTER ROLE a RENAME TO b"},
		{"SELECT 3 +% 4", "CREATE OR REPLACE FUNCTION plus(int, int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 2'"},
	} {
		if !waits(pair[0], pair[1]) {
			t.Errorf("%s does not wait for %s", pair[0], pair[1])
		}
	}
	for _, read := range []string{
		"SELECT 'new'::mood", "SELECT CAST('new' AS mood)", "SELECT mood 'new'", "SELECT public.mood 'new'", "SELECT 'new' :: public . \"mood\"", "VALUES ('new'::MOOD)",
		"SELECT $1::mood = ANY ($2)", "SELECT 'new' = ANY ('{new}'::mood[])", "SELECT CAST('{new}' AS mood ARRAY)", "SELECT '{new}'::_mood", "SELECT (NULL::mood) IS NULL",
		"SELECT 1::positive", "SELECT ROW(1, 'a')::pair", "SELECT ('(1,a)'::pair).b", "SELECT '[1,2]'::\"Span\"", "SELECT ROW(1)::a",
		"SELECT 'x'::regclass", "SELECT CAST('x' AS pg_catalog.regclass)", "SELECT regtype 'x'", "SELECT '{x}'::regclass[]",
		// A type that was just dropped or renamed may still exist on a standby.
		"SELECT 'new'::gone", "SELECT CAST('new' AS gone)", "SELECT gone 'new'", "SELECT public.gone 'new'", "SELECT '{new}'::gone[]", "SELECT '{new}'::_gone",
		"SELECT 1::double", "SELECT '1'::public.int4", "SELECT 3 %% 4", "SELECT 'a' COLLATE gone", "SELECT gone(1)", "SELECT ROW(1, 'a')::gone AS text",
	} {
		if !waits(read, "CREATE TYPE x AS ENUM ('old')") {
			t.Errorf("%s does not wait for a change of the schema", read)
		}
	}
	for _, read := range []string{
		"SELECT 1::int", "SELECT '1'::pg_catalog.int4", "SELECT 'a'::varchar(10)", "SELECT CAST('2020-01-01' AS timestamptz)", "SELECT date '2020-01-01'",
		"SELECT '1 day'::interval", "SELECT '{1}'::int[]", "SELECT '{1}'::_int4", "SELECT 1::double precision", "SELECT NULL::character varying(3)", "SELECT '{}'::jsonb AS data",
	} {
		if waits(read, "CREATE TYPE x AS ENUM ('old')") {
			t.Errorf("%s waits for a change of the schema", read)
		}
	}
	for _, pair := range [][2]string{
		{"SELECT * FROM part_2", "INSERT INTO part_1 VALUES (1)"},
		{"SELECT * FROM ma", "DELETE FROM a"},
		{"SELECT 1", "DELETE FROM a"},
		{"SELECT one()", "DELETE FROM a"},
		{"SELECT 1", "CREATE TABLE x (id int)"},
		{"SELECT 'a'::text AS c, $1::int", "CREATE TABLE x (id int)"},
		{"SELECT now()", "CREATE TABLE x (id int)"},
		{"SELECT * FROM restricted", "DELETE FROM a"},
		{"SELECT st_transform('a', 'b')", "DELETE FROM a"},
	} {
		if waits(pair[0], pair[1]) {
			t.Errorf("%s waits for %s", pair[0], pair[1])
		}
	}
	for write, shared := range map[string]bool{
		"GRANT staff TO bob": true, "REVOKE staff FROM bob": true, "CREATE ROLE x": true, "ALTER USER x SET work_mem = '1MB'": true,
		"ALTER GROUP staff DROP USER bob": true, "DROP OWNED BY bob": true, "ALTER DATABASE x SET TimeZone = 'UTC'": true,
		"CREATE DATABASE x": true, "DROP TABLESPACE x": true, "REVOKE CONNECT ON DATABASE x FROM bob": true, "SELECT 1; DROP ROLE x": true,
		"GRANT SET ON PARAMETER log_statement TO bob": true, "DO $$ BEGIN REVOKE staff FROM bob; END $$": true,
		// the function executes dynamic SQL, which is not known
		"SELECT revokes('bob')": true, "SELECT runs('DROP ROLE bob')": false,
		"GRANT SELECT ON a TO bob": false, "CREATE TABLE x (id int)": false, "ANALYZE": false, "SELECT dynamic('a')": false,
		"DO $$ BEGIN CREATE TABLE x (id int); END $$": false, "DELETE FROM a": false, "SELECT 1": false,
	} {
		if w := classify(catalog, write).Writes; w.Shared != shared || w.Shared && w.Known {
			t.Errorf("%s: %+v, want Shared %t", write, w, shared)
		}
	}
}

// TestTraits checks the Traits that are derived from a catalog.
func TestTraits(t *testing.T) {
	server := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	r := newReader(t, server)
	for _, step := range []struct {
		sql  string
		want lb.Traits
	}{
		{"SELECT 1", lb.Traits{}},
		{"CREATE FUNCTION total() RETURNS text STABLE LANGUAGE sql AS $$ SELECT current_setting('app.tenant') $$", lb.Traits{}},
		{"CREATE FUNCTION tenant() RETURNS text IMMUTABLE LANGUAGE sql AS $$ SELECT total() $$", lb.Traits{FoldsSettings: true}},
		{"DROP FUNCTION tenant()", lb.Traits{}},
		{"CREATE TABLE o (price int); CREATE FUNCTION store() RETURNS void LANGUAGE plpgsql AS 'DECLARE p o.price%TYPE; BEGIN END'", lb.Traits{}},
		{"CREATE SCHEMA b; CREATE TABLE b.other (price int)", lb.Traits{}},
		{"CREATE TABLE b.o (price numeric)", lb.Traits{TypesByPath: true}},
		{"CREATE OR REPLACE FUNCTION store() RETURNS void LANGUAGE plpgsql AS 'DECLARE p public.o.price%TYPE; BEGIN END'", lb.Traits{}},
		{"CREATE OR REPLACE FUNCTION store() RETURNS void LANGUAGE plpgsql AS 'DECLARE p o; BEGIN END'", lb.Traits{TypesByPath: true}},
		{"ALTER FUNCTION store() SET search_path = public", lb.Traits{}},
		{"CREATE OR REPLACE FUNCTION store() RETURNS void LANGUAGE plpgsql AS 'BEGIN UPDATE o SET price = 1; END'", lb.Traits{}},
		{"CREATE TYPE mood AS ENUM ('a'); CREATE TYPE b.mood AS ENUM ('b')", lb.Traits{}},
		{"CREATE OR REPLACE FUNCTION store() RETURNS void LANGUAGE plpgsql AS 'DECLARE a int; m mood := 1; BEGIN END'", lb.Traits{TypesByPath: true}},
	} {
		if err := server.Exec(t.Context(), "postgres", step.sql); err != nil {
			t.Fatal(err)
		}
		if got := r.catalog(t).Traits(); got != step.want {
			t.Errorf("after %s: %+v, want %+v", step.sql, got, step.want)
		}
	}
	var none *lb.Catalog
	if got := none.Traits(); !got.FoldsSettings || !got.TypesByPath {
		t.Errorf("without a catalog: %+v", got)
	}
}
