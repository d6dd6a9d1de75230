package differential

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// script returns a simple query for each statement.
func script(statements ...string) (steps []step) {
	for _, sql := range statements {
		steps = append(steps, step{sql: sql})
	}
	return steps
}

// route plays the steps, which must succeed. It returns their responses, and whether a standby has run the last one.
func (c *cast) route(t *testing.T, steps []step) (responses string, onStandby bool) {
	t.Helper()
	for _, s := range steps {
		r := c.run(t.Context(), s)
		if responses += r.text + "\n"; r.code != "" {
			t.Fatalf("%s: %s", s, r)
		}
	}
	return responses, strings.HasPrefix(c.play(t.Context(), step{sql: "SHOW pgproxy_route"}).text, "(standby")
}

// awaitStandby repeats the steps in one session until they end on a standby. It returns the session and the last responses.
func (s *tenantStage) awaitStandby(t *testing.T, steps []step) (c *cast, responses string) {
	t.Helper()
	c = s.session(t)
	return c, c.awaitStandby(t, steps)
}

func (c *cast) awaitStandby(t *testing.T, steps []step) (responses string) {
	t.Helper()
	await.Until(t, "the transaction ends on a standby", func(context.Context) error {
		var onStandby bool
		if responses, onStandby = c.route(t, steps); !onStandby {
			return fmt.Errorf("the primary ran %v", steps)
		}
		return nil
	})
	return responses
}

// postgREST returns the statements with which PostgREST serves a request for a role that has settings of its own. It
// prepares each statement, and sends the names of the role's settings as parameters.
func postgREST(mode, tenant, source string) []step {
	const setter = "select set_config('search_path', $1, true), set_config($2, $3, true), set_config('role', $4, true), " +
		"set_config('request.jwt.claims', $5, true), set_config('request.method', $6, true), set_config($7, $8, true)"
	return []step{
		{verb: executes, sql: "BEGIN ISOLATION LEVEL READ COMMITTED " + mode},
		{verb: executes, sql: setter, args: []string{`"west", "public"`, "statement_timeout", "8s", "clerk", `{"role":"clerk"}`, "GET", "app.tenant", tenant}},
		{verb: executes, sql: "WITH pgrst_source AS (" + source + ") SELECT null::bigint AS total_result_set, pg_catalog.count(_postgrest_t) AS page_total, " +
			"coalesce(json_agg(_postgrest_t), '[]') AS body, nullif(current_setting('response.headers', true), '') AS response_headers, " +
			"nullif(current_setting('response.status', true), '') AS response_status, ''::text AS response_inserted FROM (SELECT * FROM pgrst_source) _postgrest_t"},
		{verb: executes, sql: "COMMIT"},
	}
}

// TestTenantRoutes checks which transactions of a tenant use a standby, and what happens if they cannot move.
func TestTenantRoutes(t *testing.T) {
	pgtest.Long(t)
	s := newTenantStage(t, 1, "mode: transaction, size: 2")
	onPrimary := func(sql string) { must(t, s.cluster.Primary().Exec(t.Context(), pgtest.AppDatabase, sql)) }
	const setTenant = "SELECT set_config('app.tenant', '7', true)"

	t.Run("PostgREST reads from a standby after a write", func(t *testing.T) {
		c := s.session(t)
		c.route(t, postgREST("READ WRITE", "7", "INSERT INTO notes (n) VALUES (1) RETURNING n"))
		got := c.awaitStandby(t, postgREST("READ ONLY", "7", `SELECT id, name FROM "public"."tasks", offices WHERE id < 100`))
		if want := `[{"id":7,"name":"west"}]`; !strings.Contains(got, want) {
			t.Errorf("the responses are %q, want %s among them", got, want)
		}
		if _, onStandby := c.route(t, postgREST("READ ONLY", "8", `SELECT id, name FROM "public"."tasks", offices WHERE id < 100`)); !onStandby {
			t.Error("the next request ran on the primary, want a standby")
		}
	})

	t.Run("only reads that ignore the tenant are prepared", func(t *testing.T) {
		for sql, want := range map[string]int{"SELECT id FROM tasks WHERE id < $1": 0, "SELECT id FROM tasks WHERE id < 100": 0, "SELECT $1::int": 1} {
			read := step{verb: once, sql: sql, args: []string{"100"}[:strings.Count(sql, "$")]}
			steps := []step{{sql: "BEGIN"}, {verb: once, sql: "SELECT set_config('app.tenant', $1, true)", args: []string{"7"}}, read, {sql: "COMMIT"}}
			c, _ := s.awaitStandby(t, steps)
			for tenant := range 10 {
				steps[1].args[0] = fmt.Sprint(tenant)
				if want > 0 {
					read.args[0] = fmt.Sprint(tenant)
				}
				before := s.proxy.PrepareReads(t, "prepared")
				got, onStandby := c.route(t, steps)
				if n := s.proxy.PrepareReads(t, "prepared") - before; n != want || !onStandby || !strings.Contains(got, fmt.Sprintf("\n(%d) SELECT 1 in UTC\nCOMMIT", tenant)) {
					t.Errorf("%s for tenant %d: %q, on a standby: %v, prepared: %d, want the tenant's row, true and %d", sql, tenant, got, onStandby, n, want)
				}
			}
			before := s.proxy.PrepareReads(t, "prepared")
			if c.route(t, []step{steps[0], steps[1], {sql: "SET LOCAL ROLE clerk"}, read, steps[3]}); s.proxy.PrepareReads(t, "prepared") != before {
				t.Errorf("%s was prepared under SET LOCAL ROLE", sql)
			}
		}
	})

	t.Run("a revoked role ends a moving transaction", func(t *testing.T) {
		for _, begin := range []string{"BEGIN", "BEGIN READ ONLY"} {
			c, _ := s.awaitStandby(t, script(begin, setTenant, "SET LOCAL ROLE clerk", "TABLE tasks", "COMMIT"))
			before := s.proxy.Metric(t, standbyReads)
			for _, next := range script(begin, setTenant, "SAVEPOINT a", "SELECT set_config('role', 'clerk', true)", "TABLE tasks") {
				c.play(t.Context(), next)
			}
			if s.proxy.Metric(t, standbyReads) == before {
				t.Fatal("the transaction has left the standby too early")
			}
			onPrimary("REVOKE clerk FROM app")
			for _, sql := range []string{"INSERT INTO notes (n) VALUES (-1)", "ROLLBACK TO a", "INSERT INTO notes (n) VALUES (-1)", "TABLE tasks"} {
				if got := c.play(t.Context(), step{sql: sql}); got.status != 'E' {
					t.Errorf("%s: %s, want an error in a failed transaction", sql, got)
				}
			}
			if got := c.play(t.Context(), step{sql: "COMMIT"}); got.text != "ROLLBACK" {
				t.Errorf("COMMIT: %s, want ROLLBACK", got)
			}
			onPrimary("GRANT clerk TO app")
			must(t, s.cluster.WaitForCatchup(t.Context()))
		}
		if n, err := s.cluster.Primary().QueryValue(t.Context(), pgtest.AppDatabase, "SELECT count(*) FROM notes WHERE n < 0"); n != "0" {
			t.Errorf("%s writes have committed (%v), want 0", n, err)
		}
	})

	t.Run("settings that depend on the server stay on the primary", func(t *testing.T) {
		// From here on the health checks know that app.other has no default.
		c, _ := s.awaitStandby(t, script("SELECT nullif(current_setting('app.other', true), '')"))
		check := func(statements ...string) {
			t.Helper()
			for range 20 {
				if got, onStandby := c.route(t, script(statements...)); onStandby {
					t.Fatalf("a standby has run %q: %q", statements, got)
				}
			}
		}
		check("SELECT current_setting('app.other', true)")
		c.route(t, script("TABLE regions"))
		c.awaitStandby(t, script("SELECT nullif(current_setting('app.later', true), '')")) // so app.region has been examined too
		check("TABLE regions")
		check("SELECT nullif(current_setting('work_mem', true), '')")
		check("BEGIN", "SELECT set_config('app.region', NULL, true)", "SELECT region()", "COMMIT")
		check("BEGIN", "SAVEPOINT a", "SET LOCAL app.region = 'x'", "ROLLBACK TO a", "SELECT region()", "COMMIT")
		check("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY", setTenant, "TABLE tasks", "COMMIT")
		check("BEGIN", "SELECT set_config('search_path', 'public, pg_temp', true)", "SELECT 1", "COMMIT")
		c = s.session(t)
		onPrimary("CREATE FUNCTION folded() RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT tenant()'")
		c.awaitStandby(t, script("BEGIN", setTenant, "SELECT tenant()", "COMMIT"))
		check("BEGIN", setTenant, "SELECT folded()", "COMMIT")
	})
}
