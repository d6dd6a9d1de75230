package routing

import (
	"context"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

const writesTable = `CREATE TABLE own (n int PRIMARY KEY)`

// TestOwnWrites checks that a session sees each of its writes in its next read. It makes 10,000 writes, or
// 1,000 with -short.
func TestOwnWrites(t *testing.T) {
	f := newFixture(t, writesTable)
	p := f.start(t, proxytest.Options{Balance: "consistency: user"})
	f.awaitStandbys(t, p)
	w := newWriter(t, p)
	for _, phase := range []struct {
		name       string
		writes     int
		begin, end func()
	}{
		{"all replay", 4000, nil, nil},
		{
			"synchronous_commit is off", 3000,
			func() { w.exec(t, "SET synchronous_commit = off") },
			func() { w.exec(t, "SET synchronous_commit = on") },
		},
		{
			"no standby replays", 3000,
			func() { f.pause(t, "h2", "h3") },
			func() { f.resume(t, "h2", "h3") },
		},
	} {
		t.Run(phase.name, func(t *testing.T) {
			if phase.begin != nil {
				phase.begin()
			}
			if testing.Short() {
				phase.writes /= 10
			}
			f.count(t)
			if unseen := w.writeAndRead(t, phase.writes); unseen != 0 {
				t.Errorf("%d writes of %d were not seen", unseen, phase.writes)
			}
			got := f.count(t, "/* own */")[0]
			t.Logf("reads: %v", got)
			if phase.begin == nil && got["h2"]+got["h3"] == 0 { // The standbys lagged at every read so far.
				await.True(t, "a standby serves a read", func() bool {
					if w.writeAndRead(t, 1) != 0 {
						t.Error("a write was not seen")
					}
					return f.count(t, "/* own */")[0]["h1"] == 0
				})
			}
			if phase.end != nil {
				phase.end()
			}
		})
	}
}

// TestOwnWritesOfTheLastSession checks that a user's new session sees the writes of that user's previous
// session.
func TestOwnWritesOfTheLastSession(t *testing.T) {
	f := newFixture(t, writesTable)
	p := f.start(t, proxytest.Options{Balance: "consistency: user"})
	f.awaitStandbys(t, p)
	for _, phase := range []struct {
		name   string
		paused []string
	}{
		{"all replay", nil},
		{"one standby replays", []string{"h2"}},
		{"no standby replays", []string{"h2", "h3"}},
	} {
		t.Run(phase.name, func(t *testing.T) {
			f.pause(t, phase.paused...)
			f.count(t)
			n := 0
			visit := func() {
				t.Helper()
				n++
				conn := connect(t, p)
				_, err := queryValue(t.Context(), conn, simple, "", fmt.Sprintf("INSERT INTO own VALUES (%d)", n))
				must(t, err)
				must(t, conn.Close(t.Context()))
				conn = connect(t, p)
				got, err := queryValue(t.Context(), conn, protocol(n%int(protocols)), "s", fmt.Sprintf("SELECT count(*) FROM own WHERE n = %d /* own */", n))
				must(t, err)
				if got != "1" {
					t.Errorf("the next session does not see the write %d", n)
				}
				must(t, conn.Close(t.Context()))
			}
			for range 50 {
				visit()
			}
			got := f.count(t, "/* own */")[0]
			t.Logf("reads: %v", got)
			if len(phase.paused) == 0 && got["h2"]+got["h3"] == 0 { // The standbys lagged at every read so far.
				await.True(t, "a standby serves a read", func() bool {
					visit()
					return f.count(t, "/* own */")[0]["h1"] == 0
				})
			}
			must(t, f.Primary().Exec(t.Context(), "app", "TRUNCATE own"))
			f.resume(t, phase.paused...)
			must(t, f.WaitForCatchup(t.Context()))
		})
	}
}

// TestOwnWritesCanBeMissed verifies the check itself: with eventual consistency and paused standbys, a
// session must miss its own writes.
func TestOwnWritesCanBeMissed(t *testing.T) {
	f := newFixture(t, writesTable)
	p := f.start(t, proxytest.Options{Balance: "mode: statement, consistency: eventual"})
	f.awaitStandbys(t, p)
	f.pause(t, "h2", "h3")
	if unseen := newWriter(t, p).writeAndRead(t, 100); unseen != 100 {
		t.Errorf("%d writes of 100 were not seen, want all: no standby replays, and every read goes to one", unseen)
	}
	f.resume(t, "h2", "h3")
}

// pause pauses WAL replay on the named standbys.
func (f *fixture) pause(t *testing.T, names ...string) {
	t.Helper()
	for _, name := range names {
		must(t, f.PauseReplay(t.Context(), name))
	}
}

// resume resumes WAL replay on the named standbys.
func (f *fixture) resume(t *testing.T, names ...string) {
	t.Helper()
	for _, name := range names {
		must(t, f.ResumeReplay(t.Context(), name))
	}
}

// A writer is a session that reads back each of its writes.
type writer struct {
	conn *pgx.Conn
	n    int // the last number written
}

func newWriter(t *testing.T, p *proxytest.Proxy) *writer {
	t.Helper()
	conn, err := connectPgx(t.Context(), p)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return &writer{conn: conn}
}

func (w *writer) exec(t *testing.T, sql string, args ...any) {
	t.Helper()
	_, err := w.conn.Exec(t.Context(), sql, args...)
	must(t, err)
}

// writeAndRead inserts numbers, reads each back immediately, and returns how many were not visible. It
// alternates between protocols, and between autocommit and explicit transactions.
func (w *writer) writeAndRead(t *testing.T, writes int) (unseen int) {
	t.Helper()
	modes := []pgx.QueryExecMode{
		pgx.QueryExecModeSimpleProtocol, pgx.QueryExecModeExec, pgx.QueryExecModeCacheStatement,
	}
	for range writes {
		w.n++
		mode := modes[w.n%len(modes)]
		if w.n%5 == 0 {
			w.exec(t, "BEGIN", mode)
			w.exec(t, "INSERT INTO own VALUES ($1)", mode, w.n)
			w.exec(t, "COMMIT", mode)
		} else {
			w.exec(t, "INSERT INTO own VALUES ($1)", mode, w.n)
		}
		var seen int
		row := w.conn.QueryRow(t.Context(), "SELECT count(*) FROM own WHERE n = $1 /* own */", mode, w.n)
		must(t, row.Scan(&seen))
		if seen != 1 {
			unseen++
		}
	}
	return unseen
}
