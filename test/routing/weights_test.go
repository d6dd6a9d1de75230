package routing

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"regexp"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

const sessions = 64

// allReads returns the total number of reads of all sessions.
func allReads() int {
	if testing.Short() {
		return 2_000
	}
	return 10_000
}

var weights = map[string]int{"h1": 0, "h2": 1, "h3": 3}

// A load is a workload for all sessions. Each session makes a fixed number of reads, because the counts in a
// timed run would depend on CPU scheduling rather than on the weights.
type load struct {
	name string
	// If writeEvery is positive, a session writes once every writeEvery reads, but never before its first
	// read.
	writeEvery int
}

var loads = []load{{name: "reads only"}, {name: "with writes", writeEvery: 20}}

// readsOf returns the number of reads that a session makes.
func readsOf(session int) int {
	if session < allReads()%sessions {
		return allReads()/sessions + 1
	}
	return allReads() / sessions
}

// writesBefore reports whether the session writes before the read with the given index.
func (l load) writesBefore(session, read int) bool {
	return l.writeEvery > 0 && read > 0 && (read+session)%l.writeEvery == 0
}

// unwritten returns the number of reads that a session makes before its first write. All of them must go to
// its standby.
func (l load) unwritten(session int) int {
	for read := range readsOf(session) {
		if l.writesBefore(session, read) {
			return read
		}
	}
	return readsOf(session)
}

// TestReadsAreSplitByWeight checks exact counts. With the default consistency, those would depend on the standbys' speed.
func TestReadsAreSplitByWeight(t *testing.T) {
	f := newFixture(t, `CREATE TABLE item (id int PRIMARY KEY, v text NOT NULL);
		INSERT INTO item SELECT g, 'item ' || g FROM generate_series(1, 1000) g;
		CREATE TABLE hit (session int, n int)`)
	for _, l := range loads {
		t.Run(l.name, func(t *testing.T) {
			p := f.start(t, proxytest.Options{Balance: "consistency: user", Weights: weights})
			// Loading the catalog after DDL may prune pages, which writes WAL that is flushed a moment later.
			// Wait until reads go to the standbys.
			first := connect(t, p)
			await.Until(t, "reads go to standbys", func(ctx context.Context) error {
				_, err := queryValue(ctx, first, simple, "", "SELECT v FROM item WHERE id = 1 /* first */")
				must(t, err)
				return await.Equal(f.count(t, "/* first */")[0]["h1"], 0)
			})
			before := selects(t, p)
			f.count(t)
			writes := l.run(t, p)
			got := f.split(t, l)
			delta := selects(t, p)
			delta["h1"]-- // A server answers the earlier SHOW as a SELECT, which is counted.
			for name, n := range before {
				delta[name] -= n
			}
			t.Logf("reads in the servers' logs %v, select_cnt %v, writes %v, sessions %v", got.reads, delta, got.writes, got.sessions)
			check(t, got)
			if !maps.Equal(delta, got.reads) {
				t.Errorf("select_cnt of SHOW pool_backend_stats rose by %v, the servers' logs have %v", delta, got.reads)
			}
			if want := map[string]int{"h1": writes, "h2": 0, "h3": 0}; !maps.Equal(got.writes, want) {
				t.Errorf("writes: got %v, want %v", got.writes, want)
			}
		})
	}
}

// split holds counts from the server logs, keyed by server name.
type split struct {
	reads, writes map[string]int
	sessions      map[string]int // number of sessions that read from each standby
	due, least    map[string]int // reads by each standby's sessions: in total, and before their first write
}

var readOf = regexp.MustCompile(`/\* read of (\d+) \*/`)

// split counts the reads and writes that the servers have logged since the logs were last read. It fails the
// test if a session used two standbys.
func (f *fixture) split(t *testing.T, l load) split {
	t.Helper()
	got := split{make(map[string]int), make(map[string]int), make(map[string]int), make(map[string]int), make(map[string]int)}
	home := make(map[int]string) // standby of each session
	for _, s := range f.Servers {
		log := f.log(t, s)
		got.writes[s.Name] = bytes.Count(log, []byte("INSERT INTO hit VALUES"))
		got.reads[s.Name] = 0
		for _, m := range readOf.FindAllSubmatch(log, -1) {
			session, err := strconv.Atoi(string(m[1]))
			must(t, err)
			got.reads[s.Name]++
			if s == f.Primary() {
				continue
			}
			if was := home[session]; was != "" && was != s.Name {
				t.Fatalf("session %d has read from %s and %s", session, was, s.Name)
			}
			home[session] = s.Name
		}
	}
	for session, standby := range home {
		got.sessions[standby]++
		got.due[standby] += readsOf(session)
		got.least[standby] += l.unwritten(session)
	}
	return got
}

// run runs the load through p and returns the number of writes.
func (l load) run(t *testing.T, p *proxytest.Proxy) int {
	t.Helper()
	var writes atomic.Int64
	g, ctx := errgroup.WithContext(t.Context())
	for i := range sessions {
		g.Go(func() error {
			conn, err := connectPgx(ctx, p)
			if err != nil {
				return err
			}
			defer conn.Close(context.WithoutCancel(ctx))
			for done := range readsOf(i) {
				if l.writesBefore(i, done) {
					if _, err := conn.Exec(ctx, "INSERT INTO hit VALUES ($1, $2)", i, done); err != nil {
						return fmt.Errorf("write of session %d: %w", i, err)
					}
					writes.Add(1)
				}
				if err := readItem(ctx, conn, i, done); err != nil {
					return err
				}
			}
			return nil
		})
	}
	must(t, g.Wait())
	return int(writes.Load())
}

// readItem reads one row and checks it. Even-numbered sessions use simple queries, and the others use
// prepared statements.
func readItem(ctx context.Context, conn *pgx.Conn, session, done int) error {
	mode := pgx.QueryExecModeCacheStatement
	if session%2 == 0 {
		mode = pgx.QueryExecModeSimpleProtocol
	}
	id := 1 + (session*31+done)%1000
	var v string
	if err := conn.QueryRow(ctx, fmt.Sprintf("SELECT v FROM item WHERE id = $1 /* read of %d */", session), mode, id).Scan(&v); err != nil {
		return fmt.Errorf("read of session %d: %w", session, err)
	}
	if want := "item " + strconv.Itoa(id); v != want {
		return fmt.Errorf("read of session %d: got %q, want %q", session, v, want)
	}
	return nil
}

// check verifies that sessions were distributed according to the weights. The primary has weight 0, so it may
// only get reads that follow a session's own write before the standby has replayed it.
func check(t *testing.T, got split) {
	t.Helper()
	if total := got.reads["h1"] + got.reads["h2"] + got.reads["h3"]; total != allReads() {
		t.Errorf("%d reads were made, want %d: each on one server", total, allReads())
	}
	all := weights["h2"] + weights["h3"]
	// late counts the sessions that wrote early and never read from a standby, because it always lagged.
	late := 0
	if got.writes["h1"] > 0 {
		late = sessions - got.sessions["h2"] - got.sessions["h3"]
	}
	for _, name := range []string{"h2", "h3"} {
		if n, want := got.sessions[name], sessions*weights[name]/all; n > want || n < want-late {
			t.Errorf("%s is the standby of %d sessions, want %d", name, n, want)
		}
		if n := got.reads[name]; n > got.due[name] || n < got.least[name] {
			t.Errorf("%s was given %d reads, its sessions made %d, %d before they wrote", name, n, got.due[name], got.least[name])
		}
	}
}

// selects returns select_cnt of SHOW pool_backend_stats by server.
func selects(t *testing.T, p *proxytest.Proxy) map[string]int {
	t.Helper()
	conn := connect(t, p)
	results, err := conn.Exec(t.Context(), "SHOW pool_backend_stats").ReadAll()
	must(t, err)
	must(t, conn.Close(t.Context()))
	counts := make(map[string]int)
	for i, row := range results[0].Rows {
		for j, field := range results[0].FieldDescriptions {
			if field.Name == "select_cnt" {
				n, err := strconv.Atoi(string(row[j]))
				must(t, err)
				counts[fmt.Sprintf("h%d", i+1)] = n
			}
		}
	}
	return counts
}
