package main

import (
	"strconv"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestTriggerIsRestored checks that the event trigger survives a dump and restore by a superuser, reports
// changes in the restored database, and can be dropped.
func TestTriggerIsRestored(t *testing.T) {
	ctx := t.Context()
	server := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	exec := func(database, sql string) {
		t.Helper()
		if err := server.Exec(ctx, database, sql); err != nil {
			t.Fatal(err)
		}
	}
	exec(pgtest.AppDatabase, triggerSQL(pgtest.MonitorUser))
	// Simulate the ownership after a restore by another user.
	exec(pgtest.AppDatabase, "ALTER FUNCTION pgproxy.notify_ddl() OWNER TO app")
	exec(pgtest.AppDatabase, triggerSQL(pgtest.MonitorUser))
	const owner = "SELECT proowner::regrole FROM pg_proc WHERE proname = 'notify_ddl'"
	if got, err := server.QueryValue(ctx, pgtest.AppDatabase, owner); err != nil || got != pgtest.Superuser {
		t.Errorf("the function belongs to %q, %v", got, err)
	}
	exec(pgtest.AppDatabase, "CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'")
	exec("postgres", "CREATE DATABASE copy")
	binaries, err := pgserver.FindBinaries()
	if err != nil {
		t.Fatal(err)
	}
	run := func(program, stdin string, args ...string) string {
		t.Helper()
		cmd := binaries.Command(ctx, program, append([]string{"-h", "127.0.0.1", "-p", strconv.Itoa(server.Port), "-U", pgtest.Superuser}, args...)...)
		cmd.Env = append(cmd.Environ(), "PGPASSWORD="+pgtest.Password(pgtest.Superuser))
		cmd.Stdin = strings.NewReader(stdin)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", program, err, out)
		}
		return string(out)
	}
	run("psql", run("pg_dump", "", pgtest.AppDatabase), "-X", "-q", "-v", "ON_ERROR_STOP=1", "--single-transaction", "-d", "copy")
	told := run("psql", "", "-X", "-q", "-d", "copy", "-c", "LISTEN pgproxy_ddl", "-c", "CREATE TABLE t (a int)")
	if !strings.Contains(told, `notification "pgproxy_ddl"`) {
		t.Errorf("CREATE TABLE in the copy: %q", told)
	}
	exec("copy", "DROP EVENT TRIGGER pgproxy_ddl, pgproxy_drop; DROP SCHEMA pgproxy CASCADE")
	if got := run("psql", "", "-XAt", "-d", "copy", "-c", "SELECT f()"); got != "1\n" {
		t.Errorf("a function in PL/pgSQL gives %q without the trigger", got)
	}
}
