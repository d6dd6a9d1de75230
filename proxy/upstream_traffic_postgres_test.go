package proxy

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestWriteProbe runs the write probe against a real server. It must succeed under unusual settings, and fail
// if the server cannot write.
func TestWriteProbe(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	s := servePostgres(t, primary, nil)
	state, monitor := s.cluster.State(), s.cluster.Connector.MonitorUser()
	exec := func(statements ...string) {
		t.Helper()
		for _, sql := range statements {
			if err := primary.Exec(t.Context(), "postgres", sql); err != nil {
				t.Fatal(err)
			}
		}
	}
	await := func(query string) {
		t.Helper()
		if err := primary.AwaitTrue(t.Context(), query); err != nil {
			late.Fatal(t, err)
		}
	}
	probe := func(ctx context.Context) (code string, lsn cluster.LSN) {
		err := s.ProbeWrite(ctx, *state.Backend(state.Primary), func(_ cluster.WriteStep, at cluster.LSN) { lsn = at })
		if e, ok := errors.AsType[*pgconn.PgError](err); ok {
			return e.Code, lsn
		} else if err != nil {
			return err.Error(), lsn
		}
		return "", lsn
	}
	expect := func(when, want string) {
		t.Helper()
		if code, lsn := probe(t.Context()); code != want || want == "" && lsn == 0 {
			t.Errorf("%s: got %q and LSN %v, want %q", when, code, lsn, want)
		}
	}
	expect("on a healthy server", "")

	temporary := filepath.Join(primary.DataDir, "base", "pgsql_tmp") // created by the first probe
	if err := os.Chmod(temporary, 0o500); err != nil {
		t.Fatal(err)
	}
	expect("without a way to create files", "XX000")
	if err := os.Chmod(temporary, 0o700); err != nil {
		t.Fatal(err)
	}

	exec("ALTER ROLE "+monitor+" SET default_transaction_read_only = on", "ALTER ROLE "+monitor+" SET temp_file_limit = 0")
	expect("with a restricted monitor role", "")
	exec("ALTER ROLE "+monitor+" RESET ALL", "ALTER SYSTEM SET default_transaction_read_only = on", "SELECT pg_reload_conf()")
	await("SELECT current_setting('default_transaction_read_only')::boolean")
	expect("on a read-only server", "25006")
	exec("BEGIN READ WRITE; CREATE ROLE writer; ALTER ROLE writer SET default_transaction_read_only = FALSE; COMMIT")
	expect("on a read-only server with a role that may write", "")
	exec("BEGIN READ WRITE; ALTER ROLE ALL SET default_transaction_read_only = on; COMMIT")
	expect("with read-only roles and one that may write", "")
	exec("BEGIN READ WRITE; ALTER ROLE writer SET default_transaction_read_only = on; COMMIT")
	expect("with only read-only roles", "25006")
	exec("BEGIN READ WRITE; ALTER ROLE ALL RESET ALL; COMMIT")

	// Commits start to wait after the checkpointer has reloaded the setting. An abandoned probe must not
	// leave its server process behind.
	exec("ALTER SYSTEM RESET default_transaction_read_only", "ALTER SYSTEM SET synchronous_standby_names = 'absent'", "SELECT pg_reload_conf()")
	for abandoned := 0; abandoned < 3; {
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		if code, lsn := probe(ctx); code != "" && lsn != 0 {
			abandoned++
		}
		cancel()
	}
	await("SELECT count(*) <= 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
	exec("ALTER SYSTEM RESET synchronous_standby_names", "SELECT pg_reload_conf()")
}

// TestTrafficRaisesSuspicions checks which client errors and waits are reported as reasons for a write probe.
func TestTrafficRaisesSuspicions(t *testing.T) {
	s := servePostgres(t, pgtest.StartCluster(t, pgtest.Options{}).Primary(), nil)
	conn := connect(t, appDSN(s, ""))
	for code, want := range map[string]uint64{"23505": 0, "40001": 0, "53100": 1, "57014": 1, "58030": 1, "XX000": 1} {
		before := s.Traffic(time.Hour).Errors
		if _, err := conn.Exec(t.Context(), "DO $$BEGIN RAISE SQLSTATE '"+code+"'; END$$"); err == nil {
			t.Fatal("no error")
		}
		if got := s.Traffic(time.Hour).Errors - before; got != want {
			t.Errorf("%s raises %d suspicions", code, got)
		}
	}
}
