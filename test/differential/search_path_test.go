package differential

import (
	"context"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// prices creates functions with a variable whose type depends on search_path.
const prices = `
CREATE SCHEMA a; CREATE TABLE a.o (price int);
CREATE SCHEMA b; CREATE TABLE b.o (price numeric);
SET search_path = a; CREATE FUNCTION public.f() RETURNS text LANGUAGE plpgsql AS 'DECLARE p o.price%TYPE := 9.99; BEGIN RETURN p; END';
CREATE FUNCTION public.g() RETURNS text STABLE LANGUAGE plpgsql AS 'DECLARE p o.price%TYPE := 9.99; BEGIN RETURN p; END';
CREATE FUNCTION public.f_in_b() RETURNS text LANGUAGE plpgsql SET search_path = b, public AS 'BEGIN RETURN f(); END';
GRANT USAGE ON SCHEMA a, b TO app;
ALTER ROLE app SET search_path = a, public`

// TestTypesOfTransaction checks that a function resolves its types with the search_path of the current
// transaction, even if another client has called it on the same server connection before. At most one of a
// session's transactions may need a retry.
func TestTypesOfTransaction(t *testing.T) {
	cluster := pgtest.StartCluster(t, pgtest.Options{Standbys: 1})
	must(t, cluster.Primary().Exec(t.Context(), pgtest.AppDatabase, prices))
	p := proxytest.StartWith(t, program, cluster, proxytest.Options{
		Weights: map[string]int{"h1": 1, "h2": 1}, Balance: "mode: statement", Sections: "pool: {mode: transaction, size: 1}\n", Watched: true,
	})
	open := func() *pgconn.PgConn {
		conn, err := connect(t.Context(), p.DSN(pgtest.AppDatabase, pgtest.AppUser))
		must(t, err)
		t.Cleanup(func() { _ = conn.Close(context.WithoutCancel(t.Context())) })
		return conn
	}
	other := open()
	for name, texts := range map[string][]string{
		"SET LOCAL":              {"BEGIN", "SET LOCAL search_path = b, public", "SELECT f()", "COMMIT"},
		"set_config":             {"BEGIN", "SELECT set_config('search_path', 'b, public', true)", "SELECT f()", "COMMIT"},
		"SET":                    {"BEGIN", "SET search_path = b, public", "SELECT f()", "ROLLBACK"},
		"read only":              {"BEGIN READ ONLY", "SET LOCAL search_path = b, public", "SELECT g()", "COMMIT"},
		"one text":               {"BEGIN; SET LOCAL search_path = b, public; SELECT f(); COMMIT"},
		"a function's own":       {"SELECT f_in_b()"},
		"behind a session's own": {"SET search_path = b, public", "SELECT f()", "RESET search_path"},
	} {
		t.Run(name, func(t *testing.T) {
			client := open()
			repeated := 0
			for range 4 {
				for _, sql := range []string{"SELECT f()", "/* pgproxy: standby */ SELECT g()"} {
					if got := query(t.Context(), other, sql); got.text != "(10) SELECT 1" {
						t.Fatalf("the other client: %v", got)
					}
				}
				var all []string
				again := false
				for _, sql := range texts {
					got := query(t.Context(), client, sql)
					again = again || got.code == "40001"
					all = append(all, got.String())
				}
				if answers := strings.Join(all, "; "); again {
					repeated++
				} else if !strings.Contains(answers, "(9.99)") {
					t.Errorf("answers %s, want 9.99", answers)
				}
			}
			if repeated > 1 {
				t.Errorf("%d of 4 transactions had to be repeated", repeated)
			}
		})
	}
}
