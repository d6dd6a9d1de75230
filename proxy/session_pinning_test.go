package proxy

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestPinned checks that an operator can see why a session is pinned, and that the suggested statement unpins
// it.
func TestPinned(t *testing.T) {
	var loads sync.Mutex // held to delay the loading of the catalog
	l := newShared(t, func(cfg *Config, s *Server) {
		if cfg.Pool.Mode = pool.Transaction; s != nil {
			s.cluster.Catalogs.Load = func(ctx context.Context, database string) (*lb.Catalog, bool, error) {
				loads.Lock()
				defer loads.Unlock()
				return s.cluster.Connector.Catalog(ctx, database)
			}
		}
	})
	conn := l.client()
	seen := make(map[string]bool)
	awaitPins := func(want string) {
		t.Helper()
		await.Until(t, "the session has the expected pins", func(context.Context) error {
			var reasons []string
			for _, s := range l.Sessions() {
				for _, p := range s.Pinned {
					reasons = append(reasons, p.Reason)
					seen[p.Reason] = true
				}
			}
			return await.Equal(strings.Join(reasons, ", "), want)
		})
	}
	exec := func(sql string) {
		t.Helper()
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
	awaitPins("")
	for _, tt := range []struct{ begin, reason, end string }{
		{"CREATE TEMP TABLE x (n int)", "temporary table", "DROP TABLE x"},
		{"CREATE TEMP TABLE x (n int)", "temporary table", "DISCARD ALL"},
		{"CREATE TEMP TABLE x (n int)", "temporary table", "DISCARD TEMP"},
		{"DO $$ BEGIN LISTEN c; END $$", "LISTEN", "UNLISTEN *"}, // a LISTEN that is hidden in a DO block
		{"SELECT pg_advisory_lock(1)", "advisory lock", "SELECT pg_advisory_unlock_all()"},
		{"DECLARE c CURSOR WITH HOLD FOR SELECT 1", "WITH HOLD cursor", "CLOSE ALL"},
		// dynamic SQL, whose effect pgproxy cannot determine
		{"DO $$ DECLARE n text := 'work_mem'; BEGIN EXECUTE 'SET ' || n || ' = 100'; END $$", "unknown state", "DISCARD ALL"},
	} {
		exec(tt.begin)
		awaitPins(tt.reason)
		if i := slices.IndexFunc(core.AllPins, func(p core.Pin) bool { return p.Reason == tt.reason }); i < 0 ||
			!strings.Contains(core.AllPins[i].End, strings.Fields(strings.TrimPrefix(tt.end, "SELECT "))[0]) {
			t.Errorf("%s is not what is said to end: %s", tt.end, tt.reason)
		}
		exec(tt.end)
		awaitPins("")
	}
	for _, sql := range []string{"CREATE TEMP TABLE x (n int)", "BEGIN", "DISCARD TEMP", "ROLLBACK"} {
		exec(sql)
	}
	awaitPins("temporary table") // the temporary table exists again
	exec("SELECT n FROM x")
	exec("SET work_mem = 100; DISCARD TEMP")
	awaitPins("")
	exec("SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL")
	awaitPins("")
	if _, err := conn.Prepare(t.Context(), "large", "SELECT '"+strings.Repeat("x", 1<<20)+"'"); err != nil {
		t.Fatal(err)
	}
	awaitPins("large statement")
	if err := conn.Deallocate(t.Context(), "large"); err != nil {
		t.Fatal(err)
	}
	awaitPins("")
	loads.Lock()
	l.cluster.Database(pgtest.AppDatabase).Catalog.Invalidate(true)
	exec("DELETE FROM t")
	awaitPins("catalog load")
	loads.Unlock()
	awaitPins("")
	for _, p := range core.AllPins {
		if !seen[p.Reason] {
			t.Errorf("no statement here makes: %s", p.Reason)
		}
	}

	exec("DO $$ BEGIN LISTEN c; END $$")
	awaitPins("LISTEN")
	other := connect(t, appDSN(l.Server, ""))
	if _, err := other.Exec(t.Context(), "SELECT 1"); err != nil {
		t.Fatal(err)
	}
	awaitPins("LISTEN") // during a catalog reload, pgproxy queries the server for the session's state
	metrics := make(chan prometheus.Metric, 1000)
	connectionCollector{l.Upstream}.Collect(metrics)
	close(metrics)
	var pinned []string
	for m := range metrics {
		if m.Desc() == pinnedSessions {
			pinned = append(pinned, metricText(t, m))
		}
	}
	slices.Sort(pinned)
	if got, want := strings.Join(pinned, " "), "LISTEN=1 WITH HOLD cursor=0 advisory lock=0 catalog load=0 large statement=0 temporary table=0 unknown state=0"; got != want {
		t.Errorf("metric %s, want %s", got, want)
	}
}

func metricText(t *testing.T, m prometheus.Metric) string {
	t.Helper()
	var out dto.Metric
	if err := m.Write(&out); err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("%s=%g", out.GetLabel()[0].GetValue(), out.GetGauge().GetValue())
}

// TestPresumedPinEnds checks that an idle session loses a pin for which the server was not asked after the last statement.
func TestPresumedPinEnds(t *testing.T) {
	l := newShared(t, func(cfg *Config, _ *Server) { cfg.Pool.Mode = pool.Transaction })
	conn := l.client()
	exec(t, conn, "SELECT pg_advisory_lock(n) FROM generate_series(1, 1000) n")
	for n := range 20 {
		exec(t, conn, fmt.Sprintf("SELECT pg_advisory_unlock(n) FROM generate_series(%d, %[1]d) n", n+1))
	}
	exec(t, conn, "SELECT pg_advisory_unlock(n) FROM generate_series(21, 1000) n")
	await.True(t, "the session has no pin", func() bool {
		return !slices.ContainsFunc(l.Sessions(), func(s SessionInfo) bool { return len(s.Pinned) > 0 })
	})
}
