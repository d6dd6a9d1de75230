package lb_test

import (
	"testing"
)

// TestPaths checks that a verdict reports types that depend on search_path, and changes of search_path, in
// all functions that the statement calls directly or indirectly.
func TestPaths(t *testing.T) {
	catalog := catalogOf(t, `
CREATE SCHEMA a; CREATE SCHEMA b; CREATE TABLE a.o (price int); CREATE TABLE b.o (price numeric); CREATE TABLE c (n int);
SET search_path = a, public;
CREATE FUNCTION public.put() RETURNS int LANGUAGE plpgsql AS 'DECLARE p o.price%TYPE; BEGIN RETURN 1; END';
CREATE FUNCTION public.fixed() RETURNS int LANGUAGE plpgsql SET search_path = a AS 'DECLARE p o.price%TYPE; BEGIN RETURN 1; END';
CREATE FUNCTION public.other() RETURNS int LANGUAGE plpgsql SET search_path = a, public AS 'BEGIN RETURN put(); END';
CREATE FUNCTION public.plain() RETURNS int LANGUAGE plpgsql AS 'DECLARE n int; x c%ROWTYPE; BEGIN RETURN 1; END';
CREATE FUNCTION public.go(p text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('search_path', p, true); END $$;
CREATE FUNCTION public.go_on(p text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('search_path', p, false); END $$;
CREATE FUNCTION public.set_there() RETURNS void LANGUAGE plpgsql AS $$ BEGIN SET LOCAL search_path = a; END $$;
CREATE FUNCTION public.wait() RETURNS void LANGUAGE plpgsql AS $$ BEGIN SET LOCAL lock_timeout = 1; PERFORM set_config('app.path', 'a', true); END $$`)
	classify := classifier(t)
	type paths struct{ untyped, other, moves bool }
	for sql, want := range map[string]paths{
		"SELECT 1":                       {untyped: true},
		"SELECT put()":                   {},
		"SELECT plain()":                 {untyped: true},
		"SELECT fixed()":                 {untyped: true, other: true},
		"SELECT other()":                 {other: true},
		"SELECT go('a')":                 {untyped: true, moves: true},
		"SELECT go_on('a')":              {untyped: true, moves: true},
		"SELECT set_there()":             {untyped: true, moves: true},
		"SELECT wait()":                  {untyped: true},
		"INSERT INTO c SELECT unheard()": {},
	} {
		v := classify(catalog, sql)
		if got := (paths{v.Untyped, v.OtherPath, v.MovesPath}); got != want {
			t.Errorf("%s: %+v, want %+v", sql, got, want)
		}
	}
}

// TestMovesMeaning checks that MovesMeaning is set if any code that a statement calls changes a setting that
// affects parsing.
func TestMovesMeaning(t *testing.T) {
	catalog := catalogOf(t, `
CREATE TABLE plain (n int); CREATE TABLE zoned (n int);
CREATE FUNCTION zone(z text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('TimeZone', z, true); END $$;
CREATE FUNCTION zone_on(z text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('TimeZone', z, false); END $$;
CREATE FUNCTION style() RETURNS void LANGUAGE plpgsql AS $$ BEGIN SET LOCAL datestyle = 'German'; END $$;
CREATE FUNCTION stored() RETURNS text LANGUAGE sql BEGIN ATOMIC SELECT set_config('datestyle', 'German', true); END;
CREATE FUNCTION tenant_stored() RETURNS text LANGUAGE sql BEGIN ATOMIC SELECT set_config('app.tenant', '1', true); END;
CREATE FUNCTION any_of(s text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config(s, '1', true); END $$;
CREATE FUNCTION tenant(i text) RETURNS void LANGUAGE plpgsql AS $$
	BEGIN SET LOCAL lock_timeout = 1; PERFORM set_config('app.tenant', i, true); PERFORM set_config('role', i, true); END $$;
CREATE FUNCTION empty(p text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('TRUNCATE %I', p); END $$;
CREATE FUNCTION at_insert() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM zone('UTC'); RETURN new; END $$;
CREATE TRIGGER t BEFORE INSERT ON zoned FOR EACH ROW EXECUTE FUNCTION at_insert()`)
	classify := classifier(t)
	for sql, want := range map[string]bool{
		"SELECT 1":                     false,
		"SELECT zone('UTC')":           true,
		"SELECT zone_on('UTC')":        true,
		"SELECT style()":               true,
		"SELECT stored()":              true,
		"SELECT tenant_stored()":       false,
		"SELECT any_of('a')":           true,
		"SELECT tenant('a')":           false,
		"SELECT empty('a')":            true, // any trigger may run
		"INSERT INTO plain VALUES (1)": false,
		"INSERT INTO zoned VALUES (1)": true,
	} {
		if v := classify(catalog, sql); v.MovesMeaning != want {
			t.Errorf("%s: %t, want %t", sql, v.MovesMeaning, want)
		}
	}
}

// TestNoPlans checks that NoPlans is false if a statement directly or indirectly calls a function that caches
// plans.
func TestNoPlans(t *testing.T) {
	catalog := catalogOf(t, `
CREATE TABLE plain (n int); CREATE TABLE stamped (n int);
CREATE FUNCTION newer() RETURNS int LANGUAGE plpgsql AS $$ BEGIN RETURN 1; END $$;
CREATE VIEW seen AS SELECT newer();
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN new; END $$;
CREATE TRIGGER t BEFORE INSERT ON stamped FOR EACH ROW EXECUTE FUNCTION stamp()`)
	classify := classifier(t)
	for sql, want := range map[string]bool{
		"SELECT lower('a'), now()":       true,
		"SELECT newer()":                 false,
		"SELECT * FROM seen":             false,
		"SELECT * FROM stamped":          true,
		"INSERT INTO plain VALUES (1)":   true,
		"INSERT INTO stamped VALUES (1)": false,
		"SELECT unheard()":               false,
	} {
		if v := classify(catalog, sql); v.NoPlans != want {
			t.Errorf("%s: %t, want %t", sql, v.NoPlans, want)
		}
	}
}
