package balancer

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// readSQL returns the counter, and whether a standby has answered. The hint makes pgproxy accept the function
// that reports the latter, and does not affect consistency.
const readSQL = "/* pgproxy: standby */ SELECT n, pg_is_in_recovery() FROM counter"

// A reader calls write, then runs readSQL and returns its row. It may begin its work before the write.
type reader struct {
	name string
	read func(t *testing.T, conn *pgconn.PgConn, write func()) [][]byte
}

// readers lists the ways in which a client can read.
var readers = []reader{
	{"simple query", func(t *testing.T, conn *pgconn.PgConn, write func()) [][]byte {
		write()
		return readRow(t, conn)
	}},
	{"prepared before the write", func(t *testing.T, conn *pgconn.PgConn, write func()) [][]byte {
		_, err := conn.Prepare(t.Context(), "", readSQL, nil)
		must(t, err)
		write()
		return onlyRow(t, conn.ExecPrepared(t.Context(), "", nil, nil, nil))
	}},
	{"later in a pipeline", func(t *testing.T, conn *pgconn.PgConn, write func()) [][]byte {
		p := conn.StartPipeline(t.Context())
		send := func() {
			p.SendQueryParams(readSQL, nil, nil, nil, nil)
			must(t, p.Sync())
		}
		send()
		write()
		send()
		send()
		var rows [][][]byte
		for range 6 { // a result and a ReadyForQuery for each query
			result, err := p.GetResults()
			must(t, err)
			if r, ok := result.(*pgconn.ResultReader); ok {
				rows = append(rows, onlyRow(t, r))
			}
		}
		must(t, p.Close())
		return rows[1]
	}},
	{"first in a read-only transaction", inTransaction("BEGIN READ ONLY")},
	{"later in a read-only transaction", inTransaction("BEGIN READ ONLY", readSQL)},
	{"first in a repeatable read", inTransaction("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")},
}

// inTransaction returns a function for a reader that runs the given statements before the write.
func inTransaction(before ...string) func(*testing.T, *pgconn.PgConn, func()) [][]byte {
	return func(t *testing.T, conn *pgconn.PgConn, write func()) [][]byte {
		for _, sql := range before {
			value(t, conn, sql)
		}
		write()
		defer value(t, conn, "COMMIT")
		return readRow(t, conn)
	}
}

func readRow(t *testing.T, conn *pgconn.PgConn) [][]byte {
	t.Helper()
	results, err := conn.Exec(t.Context(), readSQL).ReadAll()
	must(t, err)
	return results[0].Rows[0]
}

func onlyRow(t *testing.T, r *pgconn.ResultReader) [][]byte {
	t.Helper()
	result := r.Read()
	must(t, result.Err)
	return result.Rows[0]
}

// A farm is a number of independent pgproxies behind HAProxy, with one session on each of them.
type farm struct {
	sessions []*pgconn.PgConn
	direct   *pgconn.PgConn // session on the primary that does not pass through pgproxy
	turn     int
}

// startFarm starts n pgproxies with the given balance section. They alternate between the pool modes.
func startFarm(t *testing.T, c *pgtest.Cluster, n int, balance string) *farm {
	t.Helper()
	var ports []int
	for i := range n {
		ports = append(ports, proxytest.StartWith(t, binary, c, proxytest.Options{
			Balance: balance, Watched: true,
			Listen:   "proxy_protocol: [" + balancerAddress + "], drain: 1s",
			Sections: "pool: {mode: " + []string{"transaction", "session"}[i%2] + "}\n",
		}).Port)
	}
	front := startHAProxy(t, "send-proxy-v2", ports...)
	f := &farm{direct: connect(t, c.Primary().Port, "127.0.0.1", "")}
	for range n {
		f.sessions = append(f.sessions, connect(t, front, "127.0.0.1", ""))
	}
	return f
}

// writeAndRead increments the counter, directly or through one pgproxy, and reads it with r through another.
// It calls settle between the two.
func (f *farm) writeAndRead(t *testing.T, r reader, settle func()) (stale, onStandby bool) {
	t.Helper()
	f.turn++
	n := len(f.sessions)
	writer := f.direct
	if other := f.turn / n % n; other > 0 {
		writer = f.sessions[(f.turn+other)%n]
	}
	var written string
	row := r.read(t, f.sessions[f.turn%n], func() {
		written = value(t, writer, "UPDATE counter SET n = n + 1 RETURNING n")
		settle()
	})
	return string(row[0]) != written, string(row[1]) == "t"
}

// delayReplay makes the standbys replay each commit late.
func delayReplay(t *testing.T, c *pgtest.Cluster, delay time.Duration) {
	t.Helper()
	ms := strconv.FormatInt(delay.Milliseconds(), 10)
	for _, s := range c.Standbys() {
		must(t, s.Exec(t.Context(), "postgres", "ALTER SYSTEM SET recovery_min_apply_delay = "+ms))
		must(t, s.Exec(t.Context(), "postgres", "SELECT pg_reload_conf()"))
		must(t, s.AwaitTrue(t.Context(), "SELECT setting = '"+ms+"' FROM pg_settings WHERE name = 'recovery_min_apply_delay'"))
	}
}

// countStale makes the given number of reads, each immediately after a write, and returns the number of stale
// ones by reader.
func (f *farm) countStale(t *testing.T, reads int) map[string]int {
	t.Helper()
	stale, onStandbys := make(map[string]int), make(map[string]int)
	for i := range reads {
		// Change the reader after each round of the sessions, so that every pgproxy sees every reader.
		r := readers[i/len(f.sessions)%len(readers)]
		isStale, onStandby := f.writeAndRead(t, r, func() {})
		if isStale {
			stale[r.name]++
		}
		if onStandby {
			onStandbys[r.name]++
		}
	}
	t.Logf("%d reads; stale: %v; answered by standbys: %v", reads, stale, onStandbys)
	return stale
}

// TestReadYourWritesAcrossProxies checks that with the defaults, no read misses a write that
// was made through another pgproxy or directly, although the standbys are 50 ms behind. With balance.consistency:
// user, each kind of read must miss one. Without -short, it makes 10,000 reads through 20 pgproxies.
func TestReadYourWritesAcrossProxies(t *testing.T) {
	t.Parallel()
	proxies, reads := farmProxies, farmReads
	if testing.Short() {
		proxies, reads = 3, 90
	}
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 2, Settings: map[string]string{"max_connections": "200"}})
	value(t, connect(t, c.Primary().Port, "127.0.0.1", ""), "CREATE TABLE counter AS SELECT 0 AS n")

	t.Run("default", func(t *testing.T) {
		f := startFarm(t, c, proxies, "")
		for _, r := range readers {
			await.True(t, "a current standby answers a read "+r.name, func() bool {
				stale, onStandby := f.writeAndRead(t, r, func() { must(t, c.WaitForCatchup(t.Context())) })
				if stale {
					t.Errorf("%s: the read is stale", r.name)
				}
				return onStandby
			})
		}
		for _, delay := range []time.Duration{0, 50 * time.Millisecond} {
			delayReplay(t, c, delay)
			if stale := f.countStale(t, reads); len(stale) > 0 {
				t.Errorf("with standbys %v behind, reads are stale: %v", delay, stale)
			}
		}
	})
	t.Run("user", func(t *testing.T) {
		f := startFarm(t, c, proxies, "consistency: user")
		delayReplay(t, c, 50*time.Millisecond)
		stale := f.countStale(t, reads)
		// On a busy machine, 50 ms can pass between a write and its read. Paused standbys settle the remaining cases.
		for _, r := range readers {
			await.True(t, "the value user misses a write in a read "+r.name, func() bool {
				return stale[r.name] > 0 || f.staleWhilePaused(t, c, r)
			})
		}
	})
}

// staleWhilePaused reports whether r misses a write that the standbys do not replay. They have all earlier ones.
func (f *farm) staleWhilePaused(t *testing.T, c *pgtest.Cluster, r reader) bool {
	t.Helper()
	must(t, c.WaitForCatchup(t.Context()))
	for _, s := range c.Standbys() {
		must(t, c.PauseReplay(t.Context(), s.Name))
	}
	stale, _ := f.writeAndRead(t, r, func() {})
	for _, s := range c.Standbys() {
		must(t, c.ResumeReplay(t.Context(), s.Name))
	}
	return stale
}

// TestNoStaleReadWithoutPrimary checks that with the defaults, reads wait for a primary.
// pgproxy cannot know without one whether a standby has all commits.
func TestNoStaleReadWithoutPrimary(t *testing.T) {
	t.Parallel()
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1})
	direct := connect(t, c.Primary().Port, "127.0.0.1", "")
	value(t, direct, "CREATE TABLE counter AS SELECT 0 AS n")
	p := proxytest.StartWith(t, binary, c, proxytest.Options{
		Watched: true, Health: "interval: 100ms, timeout: 20s",
		Sections: "hold: {timeout: 200ms}\n",
	})
	conn := connect(t, p.Port, "127.0.0.1", "")
	await.True(t, "a standby answers", func() bool { return string(readRow(t, conn)[1]) == "t" })
	must(t, c.PauseReplay(t.Context(), c.Standbys()[0].Name))
	value(t, direct, "UPDATE counter SET n = 1")
	must(t, c.Primary().Kill(t.Context()))
	await.True(t, "the primary is down", func() bool {
		nodes, err := p.Nodes(t.Context())
		return err == nil && nodes[0]["status"] == "down"
	})
	if results, err := connect(t, p.Port, "127.0.0.1", "").Exec(t.Context(), readSQL).ReadAll(); !strings.Contains(fmt.Sprint(err), "57P03") {
		t.Errorf("the read returned %v, %v; want 57P03", results, err)
	}
}
