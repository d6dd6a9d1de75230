package transparency

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// pinFunction creates a function that changes a setting, which is not visible in the caller's query.
const pinFunction = `CREATE FUNCTION sets_work_mem() RETURNS text LANGUAGE plpgsql AS
$$ BEGIN RETURN set_config('work_mem', '777kB', false); END $$`

// large is an SQL comment that exceeds pgproxy's limit on the stored statements of a session.
var large = " /* " + strings.Repeat("x", 9<<20) + " */"

// pinCauses lists kinds of session state, most of which cannot move to another connection. probe is a query
// whose result shows whether a session has the state.
var pinCauses = []struct {
	name, user, begin, probe string
	prepare                  string // if set, it is prepared with Parse under the name "large" instead of running begin
	has                      string // result of probe in a session that has the state
	end                      string
	reason                   string // expected reason for pinning; empty if the state follows the session
}{
	{
		name: "temporary table", begin: "CREATE TEMP TABLE items AS SELECT 1 AS id",
		probe: "SELECT count(*) FROM items", has: "1", end: "DROP TABLE pg_temp.items", reason: "temporary table",
	},
	{
		name: "LISTEN in a function", begin: "DO $$ BEGIN LISTEN c; END $$",
		probe: "SELECT count(*) FROM pg_listening_channels()", has: "1", end: "UNLISTEN *", reason: "LISTEN",
	},
	{
		name: "session advisory lock", begin: "SELECT pg_advisory_lock(77)",
		probe: "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()", has: "1", end: "SELECT pg_advisory_unlock(77)", reason: "advisory lock",
	},
	{
		name: "WITH HOLD cursor", begin: "DECLARE h CURSOR WITH HOLD FOR SELECT 1",
		probe: "SELECT count(*) FROM pg_cursors WHERE name = 'h'", has: "1", end: "CLOSE h", reason: "WITH HOLD cursor",
	},
	{
		name: "DO", begin: "DO $$ BEGIN EXECUTE 'SET work_mem = 777'; END $$",
		probe: "SELECT current_setting('work_mem')", has: "777kB", end: "DISCARD ALL",
	},
	{
		name: "function with set_config", begin: "SELECT sets_work_mem()",
		probe: "SELECT current_setting('work_mem')", has: "777kB", end: "DISCARD ALL",
	},
	{
		name: "LOAD", user: pgtest.Superuser, begin: "LOAD 'auto_explain'",
		probe: "SELECT count(*) > 0 FROM pg_settings WHERE name LIKE 'auto_explain.%'", has: "true", end: "DISCARD ALL", reason: "unknown state",
	},
	{
		name: "setseed", begin: "SELECT setseed(0.5)", // PostgreSQL 13 and 14 give the second number.
		probe: "SELECT random() IN (0.9851677175347999, 0.2499104186659835)", has: "true", end: "DISCARD ALL", reason: "unknown state",
	},
	{
		name: "large PREPARE", begin: "PREPARE large AS SELECT 1" + large,
		probe: "SELECT count(*) FROM pg_prepared_statements WHERE name = 'large'", has: "1", end: "DISCARD ALL", reason: "unknown state",
	},
	{
		name: "large statement of the protocol", prepare: "SELECT 1" + large,
		probe: "SELECT count(*) FROM pg_prepared_statements WHERE name = 'large'", has: "1", end: "DEALLOCATE large", reason: "large statement",
	},
}

// testPinBreakage shows what a pool without pinning would do. On direct connections, it checks that each
// state is missing on another connection and remains on the original one.
func testPinBreakage(t *testing.T, address string) {
	for _, p := range pinCauses {
		t.Run(p.name, func(t *testing.T) {
			user := pinUser(p.user)
			pooled := connectTo(t, address, user)
			other := connectTo(t, address, user)
			makeState(t, pooled, p.begin, p.prepare)
			if got := queryValue(t, other, p.probe); got == p.has {
				t.Errorf("on another connection: %s, as on that with the state", got)
			}
			if got := queryValue(t, pooled, p.probe); got != p.has {
				t.Errorf("on the same connection: %s, want %s", got, p.has)
			}
		})
	}
}

// TestPins checks that a session whose state cannot move stays pinned until that state ends. Other sessions
// must neither see the state nor wait for it to end.
func TestPins(t *testing.T) {
	binary := proxytest.Build(t)
	env := startCluster(t)
	if err := env.Exec(t.Context(), pinFunction); err != nil {
		t.Fatal(err)
	}
	t.Run("breakage", func(t *testing.T) { testPinBreakage(t, env.cluster.Primary().Address()) })
	for _, size := range []int{1, 2} {
		proxy := proxytest.StartWith(t, binary, env.cluster, proxytest.Options{
			Balance:  "mode: off",
			Sections: fmt.Sprintf("pool: {mode: transaction, size: %d}\n", size),
			Operator: true,
		})
		operator, err := pcp.NewClient(pcp.Target{Socket: proxy.Socket})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(operator.Close)
		for _, p := range pinCauses {
			t.Run(fmt.Sprintf("%s/%d", p.name, size), func(t *testing.T) {
				user := pinUser(p.user)
				pinned := connectTo(t, proxy.Address(), user)
				other := connectTo(t, proxy.Address(), user)
				makeState(t, pinned, p.begin, p.prepare)
				awaitPinned(t, operator, p.reason)
				var got string // This query must succeed even if the pool's only connection is pinned.
				if err := other.QueryRow(t.Context(), "SELECT ("+p.probe+")::text", pgx.QueryExecModeSimpleProtocol).Scan(&got); err != nil {
					got = err.Error()
				}
				if own := queryValue(t, pinned, p.probe); own != p.has {
					t.Errorf("the session with the state is told %s, want %s", own, p.has)
				}
				mustExec(t, pinned, p.end)
				if got == p.has || strings.Contains(got, "53300") {
					t.Errorf("another session is told %s, as the one with the state", got)
				}
				awaitPinned(t, operator, "")
			})
		}
	}
}

func pinUser(user string) string {
	if user == "" {
		return pgtest.AppUser
	}
	return user
}

func connectTo(t *testing.T, address, user string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), fmt.Sprintf("postgres://%s:%s@%s/%s?sslmode=disable", user, pgtest.Password(user), address, pgtest.AppDatabase))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

func mustExec(t *testing.T, c *pgx.Conn, sql string) {
	t.Helper()
	if err := c.PgConn().Exec(t.Context(), sql).Close(); err != nil {
		t.Fatalf("%.100s: %v", sql, err)
	}
}

func makeState(t *testing.T, c *pgx.Conn, begin, prepare string) {
	t.Helper()
	if prepare == "" {
		mustExec(t, c, begin)
		return
	}
	if _, err := c.PgConn().Prepare(t.Context(), "large", prepare, nil); err != nil {
		t.Fatal(err)
	}
}

// queryValue runs a query and returns its single value as text.
func queryValue(t *testing.T, c *pgx.Conn, sql string) string {
	t.Helper()
	var text string
	if err := c.QueryRow(t.Context(), "SELECT ("+sql+")::text", pgx.QueryExecModeSimpleProtocol).Scan(&text); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return text
}

// awaitPinned waits until the operator API reports exactly one pin, with the reason want. If want is empty, it
// waits until no session is pinned.
func awaitPinned(t *testing.T, operator *pcp.Client, want string) {
	t.Helper()
	await.Until(t, "the sessions have the expected pins", func(ctx context.Context) error {
		sessions, err := operator.Sessions(ctx)
		var reasons []string
		for _, s := range sessions {
			for _, p := range s.Pinned {
				reasons = append(reasons, p.Reason)
			}
		}
		return cmp.Or(err, await.Equal(strings.Join(reasons, ", "), want))
	})
}
