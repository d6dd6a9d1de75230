package routing

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestMoves checks that work that starts on a standby and continues on the primary gives the same results as
// on the primary alone.
func TestMoves(t *testing.T) {
	f := newFixture(t, `CREATE TABLE item (v int); INSERT INTO item VALUES (0); CREATE SEQUENCE number; CREATE TYPE mood AS ENUM ('a'); CREATE TYPE gone AS ENUM ('a');
		CREATE FUNCTION one() RETURNS int STABLE LANGUAGE sql AS 'SELECT 1'`)
	options := proxytest.Options{Balance: "consistency: user, max_lag: 0s", Weights: map[string]int{"h1": 0, "h2": 1}}
	p := f.start(t, options)
	reader, writer := connect(t, p), connect(t, p)
	run := func(conn *pgconn.PgConn, sql string) string {
		t.Helper()
		got, err := queryValue(t.Context(), conn, simple, "", sql)
		must(t, err)
		return got
	}

	await.True(t, "a standby tells the time", func() bool {
		marked, tag := f.mark("SELECT now()")
		run(reader, marked)
		return f.role(t, tag) == "standby"
	})

	t.Run("now() does not change in a transaction", func(t *testing.T) {
		var before, v, after string
		await.Until(t, "a transaction ends without 40001", func(ctx context.Context) error { // Retry if the standby is too slow.
			run(reader, "BEGIN READ ONLY")
			defer run(reader, "COMMIT")
			before = run(reader, "SELECT now()")
			run(writer, "UPDATE item SET v = 1")
			v = run(reader, "SELECT v FROM item")
			var lost error
			after, lost = queryValue(ctx, reader, simple, "", "SELECT now()")
			if code(lost) == "40001" {
				return lost
			}
			return nil
		})
		if v != "1" || after != before {
			t.Errorf("v is %s, want 1; now() was %s and is %s", v, before, after)
		}
	})

	t.Run("PREPARE TRANSACTION", func(t *testing.T) {
		run(reader, "BEGIN READ ONLY")
		run(reader, "SELECT 1")
		run(reader, "PREPARE TRANSACTION 'x'")
		run(reader, "COMMIT PREPARED 'x'")
	})

	t.Run("a change of the schema is there for all", func(t *testing.T) {
		oid, err := strconv.ParseUint(run(writer, "SELECT 'mood'::regtype::oid"), 10, 32)
		must(t, err)
		answers := []struct{ sql, mood, want, on string }{
			{"SELECT to_regclass('job')", "", "job", "primary"},
			{"SELECT enum_range(NULL::mood)", "", "{a,b}", "primary"},
			{"SELECT one()", "", "2", "primary"},
			{"SELECT 'b'::mood", "", "b", "primary"},
			{"SELECT $1", "b", "b", "primary"},
			{"SELECT 'a'::gone", "", "42704", "primary"},
			{"SELECT 1", "", "1", "standby"},
			{"SELECT 'b'::varchar(3)", "", "b", "standby"},
		}
		clients := make([]*pgconn.PgConn, len(answers)+1) // These clients have only read from a standby.
		for i := range clients {
			await.True(t, "a standby answers a client", func() bool {
				clients[i] = connect(t, p)
				marked, tag := f.mark("SELECT 1")
				run(clients[i], marked)
				return f.role(t, tag) == "standby"
			})
		}
		f.pause(t, "h2")
		defer f.resume(t, "h2")
		run(writer, "DROP TYPE gone")
		run(writer, "CREATE TABLE job (id int)")
		run(writer, "ALTER TYPE mood ADD VALUE 'b'")
		run(writer, "CREATE OR REPLACE FUNCTION one() RETURNS int STABLE LANGUAGE sql AS 'SELECT 2'")
		await.Until(t, "the catalog was read again", func(ctx context.Context) error {
			run(writer, "SELECT 1")
			rows, err := writer.Exec(ctx, "SHOW pgproxy_route").ReadAll()
			must(t, err)
			if reason := string(rows[0].Rows[0][1]); strings.Contains(reason, "catalog") {
				return errors.New(reason)
			}
			return nil
		})
		for i, a := range answers {
			marked, tag := f.mark(a.sql)
			got := ""
			if a.mood != "" {
				result := clients[i].ExecParams(t.Context(), marked, [][]byte{[]byte(a.mood)}, []uint32{uint32(oid)}, nil, nil).Read()
				must(t, result.Err)
				got = string(result.Rows[0][0])
			} else if answer, err := queryValue(t.Context(), clients[i], simple, "", marked); err != nil {
				got = code(err)
			} else {
				got = answer
			}
			if on := f.role(t, tag); got != a.want || on != a.on {
				t.Errorf("%s: the %s answers %q, want the %s and %q", a.sql, on, got, a.on, a.want)
			}
		}
		if _, err := clients[len(answers)].Prepare(t.Context(), "", "SELECT 'a'::gone", nil); code(err) != "42704" {
			t.Errorf("preparing a cast to a type that is gone: %s, want 42704", code(err))
		}
	})

	t.Run("nobody has the number of another one behind a Flush", func(t *testing.T) {
		options.Sections = "pool: {mode: transaction, size: 1}\n"
		p := f.start(t, options)
		f.awaitStandbys(t, p)
		writer := connect(t, p)
		run(writer, "SELECT nextval('number')")
		run(writer, "SELECT 1")
		h, err := connect(t, p).Hijack()
		must(t, err)
		defer h.Conn.Close()
		const read = "SELECT v FROM item"
		h.Frontend.Send(&pgproto3.Parse{Query: read})
		h.Frontend.Send(&pgproto3.Describe{ObjectType: 'S'})
		h.Frontend.Send(&pgproto3.Flush{})
		must(t, h.Frontend.Flush())
		until(t, h.Frontend, func(m pgproto3.BackendMessage) bool { _, ok := m.(*pgproto3.RowDescription); return ok })
		h.Frontend.Send(&pgproto3.Parse{Query: "SELECT currval('number')"})
		h.Frontend.Send(&pgproto3.Bind{})
		h.Frontend.Send(&pgproto3.Execute{})
		h.Frontend.Send(&pgproto3.Sync{})
		must(t, h.Frontend.Flush())
		got := "no error"
		until(t, h.Frontend, func(m pgproto3.BackendMessage) bool {
			if e, ok := m.(*pgproto3.ErrorResponse); ok {
				got = e.Code
			}
			_, ok := m.(*pgproto3.ReadyForQuery)
			return ok
		})
		if got != "55000" {
			t.Errorf("currval of who has drawn none: got %s, want 55000", got)
		}
		h.Frontend.Send(&pgproto3.Query{String: "SHOW pgproxy_route"})
		must(t, h.Frontend.Flush())
		until(t, h.Frontend, func(m pgproto3.BackendMessage) bool {
			if row, ok := m.(*pgproto3.DataRow); ok && string(row.Values[0]) != "primary" {
				t.Errorf("pgproxy says that it ran on the %s", row.Values[0])
			}
			_, ok := m.(*pgproto3.ReadyForQuery)
			return ok
		})
	})
}

// until receives messages until last returns true.
func until(t *testing.T, f *pgproto3.Frontend, last func(pgproto3.BackendMessage) bool) {
	t.Helper()
	for {
		m, err := f.Receive()
		if err != nil {
			t.Fatal(errors.Join(errors.New("the connection has ended"), err))
		}
		if last(m) {
			return
		}
	}
}
