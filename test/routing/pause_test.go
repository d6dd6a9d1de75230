package routing

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestReadsDuringAPause checks that standbys serve a session's reads during pgproxy pause, even if the
// session has just read or written on the primary. The reads must include that data.
func TestReadsDuringAPause(t *testing.T) {
	f := newFixture(t, "CREATE TABLE item (v int); INSERT INTO item VALUES (0)")
	before := []struct{ name, sql, want string }{
		{"read in a transaction", "BEGIN; SELECT v FROM item; COMMIT", "0"},
		{"written", "UPDATE item SET v = 1", "1"},
	}
	for _, mode := range []string{"session", "transaction"} {
		t.Run(mode, func(t *testing.T) {
			p := f.start(t, proxytest.Options{Balance: "mode: statement", Operator: true, Sections: "pool: {mode: " + mode + "}\n"})
			f.awaitStandbys(t, p)
			operator, err := pcp.NewClient(pcp.Target{Socket: p.Socket})
			must(t, err)
			t.Cleanup(operator.Close)
			conn := connect(t, p)
			_, err = queryValue(t.Context(), conn, simple, "", "UPDATE item SET v = 0")
			must(t, err)
			for _, b := range before {
				_, err := queryValue(t.Context(), conn, simple, "", b.sql)
				must(t, err)
				_, err = operator.Pause(t.Context(), patience, 0, func([]pcp.Session) error { return nil })
				must(t, err)
				got, err := readWithin(t, conn)
				if err != nil || got != b.want {
					t.Errorf("a session that has %s reads %q, %v; want %s", b.name, got, err, b.want)
				}
				_, err = operator.Resume(t.Context())
				must(t, err)
			}
		})
	}
}

// readWithin reads the value in the table "item", with patience as the timeout.
func readWithin(t *testing.T, conn *pgconn.PgConn) (string, error) {
	ctx, stop := context.WithTimeout(t.Context(), patience)
	defer stop()
	return queryValue(ctx, conn, simple, "", "SELECT v FROM item")
}
