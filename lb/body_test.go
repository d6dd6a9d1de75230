package lb

import (
	"fmt"
	"strings"
	"testing"
)

// describeSessionFacts formats the session facts of a routine for comparison. It returns "?" if the routine
// leaves state that the server cannot be queried for.
func describeSessionFacts(f facts, settings []string) string {
	switch {
	case f&(factUnqueryable|factSurvivesReset) != 0:
		return "?"
	case f&factAsksAll != 0:
		return "all"
	case f&factAsks != 0:
		return strings.TrimSpace("asks " + strings.Join(sorted(settings), " "))
	}
	return ""
}

// TestBodies checks the session changes that are found in a routine's own source code.
func TestBodies(t *testing.T) {
	for _, c := range []struct{ body, want string }{
		{"SELECT 1", ""},
		{"", ""},
		{"BEGIN UPDATE t SET a = 1; UPDATE ONLY \"public\".t * AS x SET (a, b) = (1, 2); END", ""},
		{"BEGIN INSERT INTO t VALUES (1) ON CONFLICT (a) DO UPDATE SET a = 2; END", ""},
		{"MERGE INTO t USING u ON t.a = u.a WHEN MATCHED THEN UPDATE SET a = 1 WHEN NOT MATCHED THEN INSERT (a) VALUES (1)", ""},
		{"WITH x AS (UPDATE t SET a = 1 RETURNING *) SELECT * FROM x", ""},
		{"BEGIN FOR r IN SELECT * FROM t FOR UPDATE LOOP UPDATE t SET a = 1; END LOOP; END", ""},
		{"BEGIN FOR r IN SELECT * FROM t FOR UPDATE LOOP SET work_mem = '1MB'; END LOOP; END", "asks work_mem"},
		{"BEGIN FOR r IN SELECT * FROM t FOR NO KEY UPDATE LOOP SET work_mem = '1MB'; END LOOP; END", "asks work_mem"},
		{"BEGIN UPDATE t SET a = 1; SET work_mem = '1MB'; END", "asks work_mem"},
		{"BEGIN -- update t\n SET work_mem = '1MB'; END", "asks work_mem"},
		{"BEGIN /* update */ SET SESSION work_mem = '1MB'; END", "asks work_mem"},
		{"DECLARE update bool; BEGIN IF update THEN SET work_mem = '1MB'; END IF; END", "asks work_mem"},
		{"BEGIN IF a THEN NULL; ELSE SET ROLE x; END IF; END", "asks role"},
		{"<<l>> BEGIN <<m>> LOOP SET ROLE x; END LOOP; END", "asks role"},
		{"set search_path to x; select 1", "asks search_path"},
		{"BEGIN SET LOCAL work_mem = '1MB'; SET TRANSACTION READ ONLY; SET CONSTRAINTS ALL DEFERRED; END", ""},
		{"BEGIN SET LOCAL app.tenant = '1'; END", ""},
		{"BEGIN RAISE NOTICE 'SET work_mem, EXECUTE, LISTEN, LOAD'; END", ""},
		{"BEGIN x := $q$ EXECUTE 'SET' $q$; END", ""},
		{"BEGIN EXECUTE 'SET ROLE x'; END", "asks role"},
		{"BEGIN RETURN QUERY EXECUTE format('x'); END", ""},
		{"BEGIN RESET ALL; END", "?"},
		{"BEGIN LISTEN x; END", "asks"},
		{"UNLISTEN *", "asks"},
		{"DISCARD PLANS", "?"},
		{"PREPARE p AS SELECT 1", "?"},
		{"DEALLOCATE ALL", "?"},
		{"LOAD 'x'", "?"},
		{"SELECT t.load, load FROM t", ""},
		{"BEGIN CREATE TEMP TABLE x (a int); END", "asks"},
		{"CREATE LOCAL TEMPORARY TABLE x (a int)", "asks"},
		{"SELECT 1 INTO TEMP x", "asks"},
		{"DECLARE temp int := 1; BEGIN temp := temp + 1; RETURN temp; END", ""},
		{"INSERT INTO pg_temp.x VALUES (1)", "asks"},
		{"DECLARE c CURSOR WITH HOLD FOR SELECT 1", "asks"},
		{"BEGIN SELECT t.set, r.execute, n.reset INTO x FROM t; END", ""},
		{"ALTER TABLE t ALTER a SET DEFAULT 1; ALTER TABLE t SET (fillfactor = 10)", ""},
		{"ALTER TABLE t ADD FOREIGN KEY (a) REFERENCES u ON UPDATE SET NULL ON DELETE SET NULL", ""},
		{"DO $$ BEGIN END $$", ""},
		{"DO LANGUAGE plpgsql $$ BEGIN END $$", ""},
		{"BEGIN x := 'a\\'; SET ROLE y; --'; END", "?"},
		{"BEGIN x := 'unfinished", "?"},
		{"SELECT U&\"set_config\"('a', 'b', false)", "?"},
		{"CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql SET work_mem TO '1MB' BEGIN ATOMIC SELECT 1; END", ""},
		{"CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql SET work_mem TO '1MB' RETURN 1", ""},
		{"SELECT größe(1)", ""},

		{"SELECT set_config('app.a', 'b', false)", "asks app.a"},
		{"SELECT set_config('app.a', x, false), set_config('App.B'::text, 'y', y)", "asks app.a app.b"},
		{"SELECT set_config(x, 'b', true)", ""},
		{"SELECT set_config(x, 'b', false)", "?"},
		{"SELECT set_config('app.' || x, 'b', false)", "?"},
		{"SELECT set_config('seed', '0', false)", "?"},
		{"BEGIN SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY; END", "asks default_transaction_read_only"},
		{"BEGIN RESET app.x; END", "asks app.x"},

		{"BEGIN EXECUTE 'SELECT 1'; END", ""},
		{"BEGIN EXECUTE 'DELETE FROM t' USING a; END", ""},
		{"BEGIN EXECUTE format('SELECT count(*) FROM %I', x) INTO n; END", "all"},
		{"BEGIN EXECUTE format('INSERT INTO p_%s VALUES ($1.*)', x) USING NEW; END", "all"},
		{"BEGIN EXECUTE format('SET app.x = %L', x); END", "asks app.x"},
		{"BEGIN EXECUTE 'SET app.x = ' || quote_literal(x); END", "all"},
		{"BEGIN EXECUTE format('SET app.%I = 1', x); END", "?"},
		{"BEGIN EXECUTE 'SET app.' || x || ' = 1'; END", "?"},
		{"BEGIN EXECUTE 'SET LOCAL app.' || x || ' = 1'; END", "all"},
		{"BEGIN EXECUTE 'SELECT ' || n || '()'; END", "?"},
		{"BEGIN EXECUTE format('SELECT * FROM %I.%I(1)', s, n); END", "?"},
		{"BEGIN EXECUTE format('SELECT job_%s(1)', n); END", "?"},
		{"BEGIN EXECUTE format('INSERT INTO %I.%I (a, b) VALUES (1, 2)', s, n); END", "all"},
		{"BEGIN EXECUTE format('CREATE TABLE IF NOT EXISTS %I (a int REFERENCES %I (b))', n, m); END", "all"},
		{"BEGIN EXECUTE format('CREATE INDEX ON %I (a)', n); END", "all"},
		{"BEGIN EXECUTE format('WITH %I (a) AS (SELECT 1) SELECT 1', n); END", "all"},
		{"BEGIN EXECUTE x; END", "?"},
		{"BEGIN EXECUTE $1; END", "?"},
		{"BEGIN EXECUTE x || ' FROM t'; END", "?"},
		{"BEGIN EXECUTE quote(x); END", "?"},
		{"DECLARE q text := 'SELECT 1'; BEGIN EXECUTE q; END", ""},
		{"DECLARE q text; BEGIN q := 'SELECT 1'; q := q || ' FROM ' || x; EXECUTE q; END", "all"},
		{"DECLARE q varchar(10) DEFAULT 'SET ROLE x'; BEGIN EXECUTE (q); END", "asks role"},
		{"DECLARE q text; BEGIN SELECT a INTO q FROM t; EXECUTE q; END", "?"},
		{"DECLARE q text; BEGIN FOR q IN SELECT a FROM t LOOP EXECUTE q; END LOOP; END", "?"},
		{"DECLARE q text; BEGIN IF x THEN q = 'SELECT 1'; ELSE q = y; END IF; EXECUTE q; END", "?"},
		{"BEGIN EXECUTE 'DO $x$ BEGIN SET ROLE x; END $x$'; END", "asks role"},
		{"BEGIN EXECUTE 'SELECT set_config(''a.b'', ''x'', false)'; END", "asks a.b"},
		{"BEGIN EXECUTE 'PREPARE p AS SELECT 1'; END", "?"},
		{"BEGIN EXECUTE E'SET ROLE x'; END", "?"},
	} {
		if u := readBody(c.body, "plpgsql", newBudget(len(c.body))); describeSessionFacts(u.facts, u.settings) != c.want {
			t.Errorf("%s: %q, want %q", c.body, describeSessionFacts(u.facts, u.settings), c.want)
		}
	}
}

// TestRoutinesThatCallOthers checks that a routine has the effects of the routines that it calls by name,
// unless the configuration overrides them.
func TestRoutinesThatCallOthers(t *testing.T) {
	c := catalogOfRows([]functionRow{
		{Name: "sets", Bodies: []string{"SELECT 1", "SET ROLE x"}},
		{Name: "foreign_f", Opaque: true},
		{Name: "a", Bodies: []string{"SELECT b()"}},
		{Name: "b", Bodies: []string{"SELECT c(1), a()"}},
		{Name: "c", Bodies: []string{"SELECT s.sets() FROM b"}},
		{Name: "attribute", Bodies: []string{"SELECT t.sets FROM t"}},
		{Name: "column_f", Bodies: []string{"SELECT sets FROM t"}},
		{Name: "locks", Bodies: []string{"SELECT pg_advisory_lock(1)"}},
		{Name: "locks_shortly", Bodies: []string{"SELECT pg_advisory_xact_lock(1)"}},
		{Name: "remote", Bodies: []string{"BEGIN PERFORM dblink_exec('x'); END"}},
		{Name: "dynamic", Bodies: []string{"SELECT query_to_xml('x', true, true, '')"}},
		{Name: "sequence", Bodies: []string{"INSERT INTO t VALUES (nextval('s'))"}},
		{Name: "calls_p", Bodies: []string{"BEGIN CALL s.p(1); END"}},
		{Name: "calls_nobody", Bodies: []string{"BEGIN CALL nobody_knows(); END"}},
		{Name: "calls_quiet", Bodies: []string{"BEGIN CALL quiet(); END"}},
		{Name: "p", Kind: routineProcedure, Bodies: []string{"BEGIN PERFORM foreign_f(); END"}},
		{Name: "quiet", Kind: routineProcedure, Bodies: []string{"BEGIN COMMIT; END"}},
		{Name: "quiet", Bodies: []string{"SELECT sets()"}},
		{Name: "itself", Bodies: []string{"SELECT itself()"}},
		{Name: "t", Kind: routineTrigger, Bodies: []string{"BEGIN PERFORM a(); END"}},
	}, nil).closure
	for _, want := range []struct {
		nodes          []int32
		told, vouching string
	}{
		{nodes: c.userFunctions["sets"], told: "asks role"},
		{nodes: c.userFunctions["foreign_f"], told: "?"},
		{nodes: c.userFunctions["a"], told: "asks role"},
		{nodes: c.userFunctions["b"], told: "asks role"},
		{nodes: c.userFunctions["c"], told: "asks role"},
		{nodes: c.userFunctions["a"], vouching: "sets"},
		{nodes: c.userFunctions["a"], vouching: "b"},
		{nodes: c.userFunctions["a"], vouching: "a"},
		{nodes: c.userFunctions["a"], vouching: "locks", told: "asks role"},
		{nodes: c.userFunctions["attribute"], told: "asks role"},
		{nodes: c.userFunctions["column_f"]},
		{nodes: c.userFunctions["locks"], told: "asks"},
		{nodes: c.userFunctions["locks_shortly"]},
		{nodes: c.userFunctions["remote"], told: "?"},
		{nodes: c.userFunctions["dynamic"], told: "?"},
		{nodes: c.userFunctions["sequence"]},
		{nodes: c.userFunctions["calls_p"], told: "?"},
		{nodes: c.userFunctions["calls_nobody"], told: "?"},
		{nodes: c.userFunctions["calls_quiet"]},
		{nodes: c.procs["p"], told: "?"},
		{nodes: c.procs["quiet"]},
		{nodes: c.userFunctions["quiet"], told: "asks role"},
		{nodes: c.userFunctions["itself"]},
		{nodes: c.triggers["t"], told: "asks role"},
		{nodes: c.userFunctions["t"]},
	} {
		out := c.follow(want.nodes, func(name string) override {
			if name == want.vouching {
				return overrideSession
			}
			return overrideNone
		})
		if got := describeSessionFacts(out.facts, out.settings); got != want.told {
			t.Errorf("%s without %q: %q, want %q", c.nodes[want.nodes[0]].about().name, want.vouching, got, want.told)
		}
	}
}

// TestManyRoutines checks that a very long chain of calls is followed to its end.
func TestManyRoutines(t *testing.T) {
	const n = 20000
	rows := []functionRow{{Name: "f0", Bodies: []string{"LISTEN x"}}}
	for i := 1; i < n; i++ {
		rows = append(rows, functionRow{Name: fmt.Sprintf("f%d", i), Bodies: []string{fmt.Sprintf("SELECT f%d()", i-1)}})
	}
	c := catalogOfRows(rows, nil).closure
	if out := c.follow(c.userFunctions[fmt.Sprintf("f%d", n-1)], noOverrides); out.facts&factAsks == 0 {
		t.Error("the end of the chain is not seen")
	}
}
