package failover

import (
	"context"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// TestExcludedStandbyHasMostWAL lets only the standby with failover_priority 0 receive the last commits of an
// asynchronous primary. The other standby must be promoted, with those commits.
func TestExcludedStandbyHasMostWAL(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*startTimeout)
	defer cancel()
	in := start(ctx, t, rig.Options{Sections: synchronousFailover("off")})
	h1, h2, h3 := in.Host("h1"), in.Host("h2"), in.Host("h3")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	answers := func(h *rig.Host, sql, want string) func() bool {
		return func() bool {
			got, _ := h.Query(ctx, sql)
			return got == want
		}
	}
	for _, h := range in.Hosts {
		text, err := os.ReadFile(h.Config)
		must(err)
		must(os.WriteFile(h.Config, []byte(strings.Replace(string(text), "agent: h3}", "agent: h3, failover_priority: 0}", 1)), 0o644))
		must(h.ReloadMember())
	}
	await.True(t, "the priority is in effect", func() bool {
		nodes, _ := h1.PCP(ctx, "nodes", "-o", "json")
		return strings.Contains(nodes, "failover_priority")
	})

	// The agent reconnects h2 once, to use the slot. That would replace the stopped WAL sender.
	await.True(t, "h2 streams through its slot", answers(h1, "SELECT active::text FROM pg_replication_slots WHERE slot_name = 'pgproxy_h2'", "true"))
	must(h1.StopProcesses(ctx, regexp.MustCompile(`walsender .*`+regexp.QuoteMeta(h2.IP)+`\(`)))
	must(h1.Exec(ctx, "CREATE TABLE last_commits AS SELECT generate_series(1, 10000)"))
	const count = "SELECT count(*)::text FROM last_commits"
	await.True(t, "h3 has the commits", answers(h3, count, "10000"))
	if answers(h2, count, "10000")() {
		t.Fatal("h2 has received the commits")
	}
	must(h1.KillServer())

	await.True(t, "h2 is the primary", answers(h2, "SELECT pg_is_in_recovery()::text", "false"))
	if !answers(h2, count, "10000")() {
		t.Error("h2 was promoted without the commits")
	}
	must(h2.Exec(ctx, "INSERT INTO last_commits VALUES (0)"))
	await.True(t, "h3 follows h2", answers(h3, count, "10001"))
}
