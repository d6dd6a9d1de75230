package differential

import (
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestUnfixedColumns checks that a prepared FETCH or EXECUTE runs on another connection than the one that has prepared it.
func TestUnfixedColumns(t *testing.T) {
	s := newStage(t, "mode: transaction", plainStage)
	prepare := func(sql string) batch {
		return batch{&pgproto3.Parse{Name: "s", Query: sql}, &pgproto3.Describe{ObjectType: 'S', Name: "s"}, &pgproto3.Sync{}}
	}
	run := batch{&pgproto3.Bind{PreparedStatement: "s"}, &pgproto3.Describe{ObjectType: 'P'}, &pgproto3.Execute{}, &pgproto3.Sync{}}
	cursor, statement := queries("BEGIN", "DECLARE c CURSOR FOR SELECT 1 AS a"), queries("PREPARE p AS SELECT 1 AS a")
	for _, c := range []struct{ first, then batch }{
		{prepare("FETCH ALL IN c"), cursor},
		{slices.Concat(cursor, prepare("FETCH c"), queries("COMMIT")), queries("BEGIN", "DECLARE c CURSOR FOR SELECT 'x' AS b, 2 AS c")},
		{prepare("FETCH ALL IN c"), nil},
		{prepare("EXECUTE p"), statement},
		{slices.Concat(statement, prepare("EXECUTE p")), nil},
		{slices.Concat(statement, prepare("EXECUTE p")), queries("DEALLOCATE p", "PREPARE p AS SELECT 'x' AS b, 2 AS c")},
		{slices.Concat(statement, prepare("EXECUTE p")), queries("DEALLOCATE p")},
	} {
		var responses [2][]string
		for i, dsn := range []string{s.cluster.Primary().DSN(pgtest.AppDatabase, pgtest.AppUser), s.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser)} {
			conn := dial(t, dsn)
			roundTrip(t, conn, c.first)
			other := s.occupy(t, dsn)
			responses[i] = roundTrip(t, conn, slices.Concat(c.then, run, run))
			conn.Close(t.Context())
			other.Close(t.Context())
		}
		if want, got := responses[0], responses[1]; !slices.Equal(got, want) {
			t.Errorf("%s and then %s:\ngot  %q\nwant %q", printed(c.first), printed(c.then), got, want)
		}
	}
}
