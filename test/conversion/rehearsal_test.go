package conversion

import (
	"os"
	"strings"
	"testing"
)

// agree checks that the rehearsal and pg_upgrade both accept the live server, or both fail with errors that have the parts.
func (h *host) agree(parts ...string) {
	h.t.Helper()
	_, rehearsed := h.rehearse()
	for what, err := range map[string]error{"the error of the rehearsal": rehearsed, "the error of pg_upgrade": h.linkAndUndo()} {
		if h.t.Logf("%s is %v", what, err); len(parts) == 0 && err != nil {
			h.t.Errorf("%s is %v, want none", what, err)
		}
		h.contains(what, err, parts...)
	}
}

// TestSettings compares the two on settings of databases and roles that are meant for applications.
func TestSettings(t *testing.T) {
	h := newHost(t, 18)
	h.sql("postgres", `CREATE ROLE app; CREATE TABLESPACE space LOCATION '`+h.root+`/space'; CREATE DATABASE shop TABLESPACE space; CREATE DATABASE "a=b 'c"`)
	h.sql("shop", `CREATE TABLE t (n int PRIMARY KEY) TABLESPACE pg_default; CREATE EXTENSION intagg;
		CREATE FUNCTION forbid() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no DDL'; END $$;
		CREATE EVENT TRIGGER forbid ON ddl_command_start EXECUTE FUNCTION forbid();
		UPDATE pg_extension SET extname = 'not_installed' WHERE extname = 'intagg';
		ALTER DATABASE shop SET default_transaction_read_only = on; ALTER DATABASE shop SET statement_timeout = 1; ALTER DATABASE shop SET role = app;
		ALTER DATABASE shop SET default_tablespace = space; ALTER DATABASE shop SET search_path = ''; ALTER DATABASE shop SET app.tenant = 1;
		ALTER DATABASE template1 SET default_transaction_read_only = on; ALTER DATABASE "a=b 'c" SET idle_session_timeout = 1;
		ALTER ROLE app SET temp_tablespaces = space; ALTER ROLE app IN DATABASE shop SET work_mem = '1GB';
		ALTER ROLE dbroot IN DATABASE "a=b 'c" SET role = app; ALTER ROLE dbroot SET default_transaction_isolation = serializable`)
	h.agree()

	h.sql("postgres", "ALTER ROLE app IN DATABASE shop SET force_parallel_mode = on") // PostgreSQL 16 has renamed it.
	h.agree("database shop", `ROLE "app"`, "force_parallel_mode")
	h.sql("postgres", "ALTER ROLE app IN DATABASE shop RESET ALL; ALTER ROLE app SET force_parallel_mode = on")
	h.agree(`ROLE "app"`, "force_parallel_mode")
}

// TestErrors checks that an error names the database and the object.
func TestErrors(t *testing.T) {
	h := newHost(t, 17)
	h.sql("postgres", "CREATE DATABASE shop")
	h.sql("shop", "CREATE VIEW checkpoints AS SELECT checkpoints_timed FROM pg_stat_bgwriter")
	h.agree("database shop", "VIEW checkpoints", "checkpoints_timed does not exist")
	h.sql("shop", "DROP VIEW checkpoints; CREATE TABLE hooks (f regproc)")
	h.agree("database: shop", "public.hooks.f", "reg* data types")
}

// TestRegressionDatabase compares the two on the database that PostgreSQL's regression suite leaves behind.
func TestRegressionDatabase(t *testing.T) {
	eachTarget(t, func(t *testing.T, to int) {
		h := newHost(t, to)
		suite := os.Getenv("PGPROXY_REGRESSION_SUITE")
		if suite == "" {
			t.Fatal("PGPROXY_REGRESSION_SUITE is not set: run make test-all PART=conversion")
		}
		h.run("cp", "-R", suite, "suite")
		suite = h.root + "/suite"
		// The suite may be from another minor release, so some of its results may differ.
		out, _ := h.try("", h.Old.Bin+"/../lib/pgxs/src/test/regress/pg_regress", "--bindir="+h.Old.Bin, "--inputdir="+suite, "--outputdir="+suite,
			"--dlpath="+suite, "--max-connections=2", "--schedule="+suite+"/parallel_schedule")
		if passed := strings.Count(out, "... ok"); passed < 190 {
			t.Fatalf("%d scripts have passed, want at least 190:\n%s", passed, out)
		}
		h.sql("regression", "ALTER TABLE tab_core_types DROP aclitem") // PostgreSQL 16 has changed the format.
		h.agree("regression", "/suite/")                               // The suite's libraries were built for the old version.
		h.sql("regression", `SELECT format('DROP FUNCTION IF EXISTS %s CASCADE', oid::regprocedure) FROM pg_proc WHERE probin LIKE '%/suite/%' \gexec`)
		h.agree("database regression", "gtest_normal_child") // PostgreSQL 16 forbids these generated columns.
		h.sql("regression", "DROP TABLE gtest_normal_child, gtest_normal_child2")
		h.agree()
	})
}

// TestWarning checks that the operator gets a warning of pg_upgrade, with the objects that it concerns.
func TestWarning(t *testing.T) {
	h := newHost(t, 18)
	// Only the builtin provider of PostgreSQL 17 is affected by the newer Unicode of 18.
	h.replaceOld(17, "17.10")
	h.sql("postgres", "CREATE TABLE t (s text COLLATE pg_c_utf8); CREATE INDEX lowered ON t (lower(s))")
	forecast, err := h.rehearse()
	must(t, err)
	h.contains("the remaining work", forecast.Remaining, "warning of pg_upgrade", "new version of Unicode", "database: postgres", "public.lowered")
}
