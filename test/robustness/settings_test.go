package robustness

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestSettingsOfFunctions checks that a session keeps working in transaction mode after a function has
// changed a setting that only a superuser may set.
func TestSettingsOfFunctions(t *testing.T) {
	r := startRig(t, 0, proxytest.Options{Balance: "mode: off", Sections: "pool: {mode: transaction, size: 2}\n", Watched: true})
	must(t, r.cluster.Primary().Exec(t.Context(), pgtest.AppDatabase, `
		CREATE TABLE public.items (n int); GRANT SELECT ON public.items TO app;
		CREATE FUNCTION public.loads() RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS
			$$ BEGIN SET session_replication_role = replica; SET session_replication_role = origin; END $$;
		CREATE FUNCTION public.logs() RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS
			$$ BEGIN SET log_min_duration_statement = 12345; END $$`))
	for _, c := range []struct{ name, run, probe, want string }{
		// This case gives pgproxy time to load the catalog.
		{"none", "SELECT count(*) FROM items", "SHOW session_replication_role", "origin"},
		{"one that sets it back", "SELECT loads()", "SHOW session_replication_role", "origin"},
		{"a text that is too long to be looked at", "SELECT length('" + strings.Repeat("x", 1<<20) + "')", "SHOW log_file_mode", "0600"},
		{"one that leaves it", "SELECT logs()", "SHOW log_min_duration_statement", "12345ms"},
	} {
		t.Run(c.name, func(t *testing.T) {
			session, other := r.connect(t, pgtest.AppUser), r.connect(t, pgtest.AppUser)
			mustExec(t, session, c.run)
			// Occupy the session's last connection, unless it is pinned.
			mustExec(t, other, "BEGIN; SELECT count(*) FROM items")
			if got := valueOf(t, session, c.probe); got != c.want {
				t.Errorf("%s: %s, want %s", c.probe, got, c.want)
			}
			must(t, session.Close(t.Context()))
			must(t, other.Close(t.Context()))
			// Close the pooled connections, so that the next subtest also starts with a new one.
			must(t, r.cluster.Primary().Exec(t.Context(), pgtest.AppDatabase, "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE usename = 'app'"))
		})
	}
}

// TestTempBuffers checks that a client's temp_buffers setting survives while other clients use temporary
// tables.
func TestTempBuffers(t *testing.T) {
	cluster := startCluster(t, 0)
	for _, mode := range []string{"session", "transaction"} {
		t.Run(mode, func(t *testing.T) {
			r := &rig{cluster, startProxy(t, cluster, proxytest.Options{Balance: "mode: off", Sections: "pool: {mode: " + mode + ", size: 2}\n", Watched: true})}
			session, other := r.connect(t, pgtest.AppUser), r.connect(t, pgtest.AppUser)
			mustExec(t, session, "SET temp_buffers = '16MB'")
			mustExec(t, other, "CREATE TEMP TABLE buffered AS SELECT 1 AS n")
			mustExec(t, other, "DROP TABLE buffered")
			mustExec(t, session, "CREATE TEMP TABLE own AS SELECT 1 AS n")
			if got := valueOf(t, session, "SHOW temp_buffers"); got != "16MB" {
				t.Errorf("temp_buffers is %s", got)
			}
		})
	}
}

// TestTransactionModes checks that SET TRANSACTION takes effect before an EXECUTE whose statement pgproxy
// must first prepare on the connection. If both are in one query string inside a transaction block, pgproxy
// cannot prepare the statement in between, and EXECUTE fails with SQLSTATE 26000.
func TestTransactionModes(t *testing.T) {
	r := startRig(t, 0, proxytest.Options{Balance: "mode: off", Sections: "pool: {mode: transaction, size: 2}\n", Watched: true})
	observer, session := r.connect(t, pgtest.AppUser), r.connect(t, pgtest.AppUser)
	mustExec(t, session, "PREPARE by_sql AS SELECT 1")
	_, err := session.PgConn().Prepare(t.Context(), "by_protocol", "SELECT 1", nil)
	must(t, err)
	// The pooled connection no longer has the statements.
	r.pooled(t, observer, valueOf(t, session, "SELECT pg_backend_pid()::text"))
	for _, name := range []string{"by_sql", "by_protocol"} {
		for _, c := range []struct{ before, text, want string }{
			{"BEGIN", "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; EXECUTE ", "26000"},
			{"BEGIN; SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", "EXECUTE ", "repeatable read"},
			{"SELECT 1", "BEGIN; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; EXECUTE ", "serializable"},
			{"BEGIN; SELECT 1", "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; EXECUTE ", "25001"},
		} {
			mustExec(t, session, c.before)
			_, err := session.PgConn().Exec(t.Context(), c.text+name).ReadAll()
			got := ""
			if refused, ok := errors.AsType[*pgconn.PgError](err); ok {
				got = refused.Code
			} else {
				must(t, err)
				got = valueOf(t, session, "SHOW transaction_isolation")
			}
			if got != c.want {
				t.Errorf("%s, then %s%s: %s, want %s", c.before, c.text, name, got, c.want)
			}
			mustExec(t, session, "ROLLBACK")
		}
	}
}

func valueOf(t *testing.T, c *pgx.Conn, sql string) (value string) {
	t.Helper()
	ctx, done := context.WithTimeout(t.Context(), hangTimeout)
	defer done()
	must(t, c.QueryRow(ctx, sql, pgx.QueryExecModeSimpleProtocol).Scan(&value))
	return value
}
