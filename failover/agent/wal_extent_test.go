package agent

import (
	"fmt"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestWALExtent compares the end of the WAL files with the positions that the servers report, for records of many
// sizes, after segment switches and in recycled segments.
func TestWALExtent(t *testing.T) {
	t.Parallel()
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1})
	conn, err := c.Primary().Conn(t.Context(), "postgres", "postgres")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	position := func(sql string) cluster.LSN {
		t.Helper()
		var text string
		if err := conn.QueryRow(t.Context(), "SELECT "+sql+"::text").Scan(&text); err != nil {
			t.Fatal(err)
		}
		lsn, _ := cluster.ParseLSN(text)
		return lsn
	}
	exact := 0
	const rounds = 300
	for i := range rounds {
		sql := fmt.Sprintf("SET synchronous_commit = on; SELECT pg_logical_emit_message(true, 'test', repeat('x', %d))", i*i%9001)
		switch i % 75 {
		case 10:
			sql = "SELECT pg_switch_wal()"
		case 20:
			sql = "CHECKPOINT"
		}
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
		flushed := position("pg_current_wal_flush_lsn()")
		standby, _ := readWALExtent(c.Servers[1].DataDir, 0)
		got, err := readWALExtent(c.Primary().DataDir, 0)
		if err != nil {
			t.Fatal(err)
		}
		if inserted := position("pg_current_wal_insert_lsn()"); got.High < flushed || got.Low > inserted {
			t.Fatalf("after %s: the extent is %+v, want one that overlaps %v to %v", sql, got, flushed, inserted)
		}
		if standby != nil && standby.Low > got.High {
			t.Fatalf("after %s: the standby has %+v, want no more than the primary's %+v", sql, standby, got)
		}
		if got.High == flushed && got.Low+pgwal.PageSize > flushed {
			exact++
		}
	}
	if exact < rounds*9/10 {
		t.Errorf("the extent ended at the flushed position in %d of %d rounds, want nearly all", exact, rounds)
	}
}

// TestWALLimitBeforeFailover checks that the inspection of a crashed primary has the end of its WAL while the cluster
// is still on its timeline. The agent acts on that inspection as soon as a standby has been promoted.
func TestWALLimitBeforeFailover(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h1 := w.hosts["h1"]
	h1.waitTrue("SELECT count(*) = 2 FROM pg_replication_slots WHERE starts_with(slot_name, 'pgproxy_')")
	h1.stop()
	h1.killServer(t)
	a := h1.agent
	a.server.Conn.Allow(t.Context())
	defer a.server.Conn.Shutdown()
	if got := a.inspect(t.Context()); got.State != cluster.ServerStopped || got.WALLimit <= got.End {
		t.Errorf("the server is %v with the WAL limit %v, want stopped with a limit beyond its checkpoint %v", got.State, got.WALLimit, got.End)
	}
}
