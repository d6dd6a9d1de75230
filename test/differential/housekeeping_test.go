package differential

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

const asyncpgReset = "SELECT pg_advisory_unlock_all();\nCLOSE ALL;\nUNLISTEN *;\nRESET ALL;"

// sessionState returns what a reset or a SET can change.
var sessionState = queries(`SELECT current_user, current_setting('search_path'), current_setting('work_mem'), current_setting('TimeZone'),
	current_setting('application_name'), nullif(current_setting('app.tenant', true), ''), current_setting('transaction_isolation'), 'a\b', chr(233)`,
	"SELECT lastval()", "EXECUTE p")

// overloadCase is a session that sends some batches before pgproxy's pool becomes full, and others while it is.
type overloadCase struct{ before, during batch }

func asBatch(statements ...string) batch { return append(unnamed(statements...), &pgproto3.Sync{}) }

// run returns the responses to c.during and to the batches that follow it, on a direct connection and through pgproxy.
func (c overloadCase) run(t *testing.T, s *stage, after batch) (want, got [2][]string) {
	t.Helper()
	for _, side := range []struct {
		dsn       string
		responses *[2][]string
	}{{s.cluster.Primary().DSN(pgtest.AppDatabase, pgtest.AppUser), &want}, {s.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser), &got}} {
		conn := dial(t, side.dsn+" application_name=one")
		roundTrip(t, conn, c.before)
		other := s.occupy(t, side.dsn)
		side.responses[0] = roundTrip(t, conn, c.during)
		roundTrip(t, other, queries("ROLLBACK"))
		if !strings.HasPrefix(side.responses[0][len(side.responses[0])-1], "FATAL") {
			side.responses[1] = roundTrip(t, conn, after)
		}
		conn.Close(t.Context())
		other.Close(t.Context())
	}
	return want, got
}

// occupy returns a session that holds a connection to the primary.
func (s *stage) occupy(t *testing.T, dsn string) *pgconn.PgConn {
	t.Helper()
	conn := dial(t, dsn)
	for range 50 { // The pool's short wait can end before its connection is ready.
		if query(t.Context(), conn, "ROLLBACK; BEGIN; SELECT txid_current()").code == "" {
			return conn
		}
	}
	t.Fatal("no session gets the pool's connection")
	return nil
}

func newOverloadStage(t *testing.T, wait string) *stage {
	s := newStage(t, "mode: transaction, size: 1, wait: "+wait, plainStage)
	must(t, s.changeSchema(t.Context(), `SET ROLE app; CREATE SEQUENCE numbers; CREATE TABLE written (n int); GRANT ALL ON written TO PUBLIC;
		CREATE FUNCTION take_lock() RETURNS void LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_lock(7); END';
		CREATE FUNCTION scratch() RETURNS void LANGUAGE plpgsql AS 'BEGIN CREATE TEMP TABLE scratch (); END'`))
	must(t, s.awaitSchema(t.Context()))
	return s
}

// TestHousekeeping checks that a pool's housekeeping does not wait, and has PostgreSQL's responses and effects.
func TestHousekeeping(t *testing.T) {
	s := newOverloadStage(t, "1h")
	used := queries("SET search_path = world, public", "SET app.tenant = 'a'", "PREPARE p AS SELECT 1", "SELECT setval('numbers', 1), nextval('numbers')")
	cases := []batch{
		queries(asyncpgReset), queries("ROLLBACK;\n" + asyncpgReset), queries("-- ping", ";"), asBatch("CLOSE ALL", "UNLISTEN *", "RESET ALL"),
		queries("SET SESSION AUTHORIZATION DEFAULT;RESET ALL;CLOSE ALL;UNLISTEN *;SELECT pg_advisory_unlock_all();DISCARD SEQUENCES;DISCARD TEMP"),
		{&pgproto3.Close{ObjectType: 'S', Name: "p"}, &pgproto3.Sync{}},
	}
	for _, sql := range []string{"", "DISCARD ALL", "DISCARD PLANS", "DEALLOCATE ALL", "RESET ROLE", "ROLLBACK"} {
		cases = append(cases, queries(sql), asBatch(sql))
	}
	check := func(c overloadCase) {
		if want, got := c.run(t, s, sessionState); !slices.Equal(got[0], want[0]) || !slices.Equal(got[1], want[1]) {
			t.Fatalf("%s after %s:\ngot  %q\nwant %q", printed(c.during), printed(c.before), got, want)
		}
	}
	for _, during := range cases {
		check(overloadCase{nil, during})
		check(overloadCase{used, during})
	}
	check(overloadCase{used, queries("DEALLOCATE p")})
	for _, before := range []string{"SET TIME ZONE 'Asia/Tokyo'", "SET application_name = two", "SET DateStyle = German"} {
		check(overloadCase{queries(before), queries(asyncpgReset)})
		check(overloadCase{queries(before), asBatch("DISCARD ALL")})
	}
}

// TestRefusedBatches checks what follows a batch that has waited in vain.
func TestRefusedBatches(t *testing.T) {
	s := newOverloadStage(t, "150ms")
	t.Run("a SET takes effect", func(t *testing.T) {
		cases := []overloadCase{
			{queries("SET ROLE tenant_a"), queries("RESET ROLE")},
			{nil, queries("SET work_mem = '5MB'; SET ROLE tenant_a; RESET ROLE", "SET app.tenant = ';'")},
		}
		for _, sql := range []string{
			"SET search_path = world", "SET ROLE tenant_a", "SET app.tenant = 'a'", "SET TIME ZONE 'Asia/Tokyo'", "RESET work_mem", "SET application_name = two",
			"SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE", "SET client_encoding TO 'latin1'", "SET client_encoding = 'UTF8'",
		} {
			cases = append(cases, overloadCase{nil, queries(sql)}, overloadCase{queries("SET work_mem = '7MB'"), asBatch(sql)})
		}
		for _, c := range cases {
			want, got := c.run(t, s, sessionState)
			// The reports of parameters may come later, but still precede the next statement's result.
			wantReports, wantRest := splitReports(slices.Concat(want[:]...))
			gotReports, gotRest := splitReports(slices.Concat(got[:]...))
			warned := slices.Contains(gotRest, "WARNING 53300")
			gotRest = slices.DeleteFunc(gotRest, func(r string) bool { return r == "WARNING 53300" })
			if !warned || !slices.Equal(gotRest, wantRest) || !slices.Equal(gotReports, wantReports) {
				t.Errorf("%s:\ngot  %q\nwant %q, and a warning", printed(c.during), got, want)
			}
		}
	})
	write := "INSERT INTO written VALUES (1)"
	for name, c := range map[string]struct {
		during, after batch
		want          string // the end of the responses
	}{
		"an invalid value":     {queries("SET work_mem = 'much'"), queries(write), "FATAL 22023"},
		"a syntax error":       {queries("SET work_mem = = 1"), queries(write), "FATAL 42601"},
		"a forbidden role":     {asBatch("SET ROLE postgres"), asBatch(write), "FATAL 42501"},
		"an unknown encoding":  {queries("SET client_encoding = 'mskanji'"), queries(write), "FATAL 53300"},
		"a lock in a function": {queries("BEGIN", "SELECT take_lock()", "ROLLBACK"), queries(write), "FATAL 53300"},
		"a lock in DO":         {queries("BEGIN", "DO 'BEGIN PERFORM take_lock(); END'", "ROLLBACK"), queries(write), "FATAL 53300"},
		"a lock in EXECUTE":    {queries("BEGIN", "EXECUTE locks", "ROLLBACK"), queries(write), "FATAL 53300"},
		"a FunctionCall":       {batch{&pgproto3.FunctionCall{Function: 2880, Arguments: [][]byte{[]byte("8")}}}, queries(write), "FATAL 53300"},
		"no lock":              {queries("BEGIN", "SELECT scratch()", "ROLLBACK"), queries(";"), "ready I"},
		"COMMIT and more":      {queries("BEGIN", write), queries("COMMIT; BEGIN"), "ROLLBACK, BEGIN, ready T"},
		"END and more":         {queries("BEGIN; " + write), queries("/* ; */ ;END; DEALLOCATE locks"), "ROLLBACK, DEALLOCATE, ready I"},
		"COMMIT and a typo":    {queries("BEGIN", write), queries("COMMIT; BEGNI", write), "ERROR 42601, ready E, ERROR 25P02, ready E"},
		"ROLLBACK and more":    {queries("BEGIN"), queries("ROLLBACK; BEGIN"), "ROLLBACK, BEGIN, ready T"},
	} {
		t.Run(name, func(t *testing.T) {
			_, got := overloadCase{queries("PREPARE locks AS SELECT take_lock()"), c.during}.run(t, s, c.after)
			if all := strings.Join(slices.Concat(got[:]...), ", "); !strings.HasSuffix(all, c.want) {
				t.Errorf("the responses are %s, want %s at their end", all, c.want)
			}
		})
	}
}

// TestPreparedLock checks that a session keeps the lock of a function that it has called through EXECUTE. No other code in
// the database may leave state.
func TestPreparedLock(t *testing.T) {
	s := newStage(t, "mode: transaction", plainStage)
	must(t, s.changeSchema(t.Context(), "CREATE FUNCTION take_lock() RETURNS void LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_lock(7); END'"))
	must(t, s.awaitSchema(t.Context()))
	conn := dial(t, s.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser))
	defer conn.Close(t.Context())
	must(t, conn.Exec(t.Context(), "PREPARE locks AS SELECT take_lock()").Close())
	must(t, conn.Exec(t.Context(), "EXECUTE locks").Close())
	await.Until(t, "the lock pins the session", func(ctx context.Context) error {
		all, err := s.operator.Sessions(ctx)
		return errors.Join(err, await.Equal(strings.Contains(fmt.Sprint(all), "advisory lock"), true))
	})
}

// splitReports separates the ParameterStatus messages, in sorted order, from the other responses.
func splitReports(responses []string) (reports, rest []string) {
	for _, r := range responses {
		if strings.HasPrefix(r, "ParameterStatus") {
			reports = append(reports, r)
		} else {
			rest = append(rest, r)
		}
	}
	slices.Sort(reports)
	return reports, rest
}
