package failover

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// TestSessionsOfDeadHost checks that all of a member's sessions leave the primary and the standby within a minute of its
// host's death, and that a direct client on that host stays.
func TestSessionsOfDeadHost(t *testing.T) {
	pgtest.Long(t)
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	in := startWithTimers(ctx, t, rig.Options{InitRules: true}) // the default rules reject roles with REPLICATION
	primary, dead, standby := in.Host("h1"), in.Host("h2"), in.Host("h3")
	must(primary.Exec(ctx, "ALTER ROLE app REPLICATION"))
	answers := func(ctx context.Context, h *rig.Host, sql, want string) error {
		got, err := h.Query(ctx, sql)
		return errors.Join(err, await.Equal(got, want))
	}
	start := func(config *pgx.ConnConfig, name, sql, state string) *pgx.Conn {
		t.Helper()
		config.RuntimeParams["application_name"] = name
		conn, err := pgx.ConnectConfig(ctx, config)
		must(err)
		t.Cleanup(func() { conn.PgConn().Conn().Close() })
		_, err = conn.PgConn().Conn().Write(pgwire.AppendQuery(nil, sql))
		must(err)
		await.Until(t, name+" has "+state, func(ctx context.Context) error {
			return answers(ctx, primary, fmt.Sprintf("SELECT count(*) FROM pg_stat_activity WHERE application_name = '%s' AND %s", name, state), "1")
		})
		return conn
	}
	through := func(h *rig.Host) *pgx.ConnConfig { return in.ClientConfig(h.IP, rig.ProxyPort, time.Minute) }
	replication, direct := through(dead), in.ClientConfig(primary.IP, rig.ServerPort, time.Minute)
	replication.RuntimeParams["replication"], direct.DialFunc = "database", dead.Net.DialContext

	const idle, sleeping = "state = 'idle in transaction'", "wait_event = 'PgSleep'"
	start(through(standby), "alive", "SELECT pg_advisory_lock(1), pg_sleep(3600)", sleeping)
	gate := start(through(primary), "gate", "BEGIN; SELECT pg_advisory_lock(2)", idle)
	start(through(dead), "unacknowledged", "SELECT pg_advisory_lock(2)", "wait_event = 'advisory'")
	start(through(dead), "running", "SELECT pg_advisory_lock(3), pg_sleep(3600)", sleeping)
	start(through(dead), "unread", "SELECT pg_advisory_lock(4); SELECT repeat('x', 10000), generate_series(1, 1000000)", "wait_event = 'ClientWrite'")
	start(through(dead), "idle", "BEGIN; RESET ALL; SELECT pg_advisory_lock(5)", idle)
	start(replication, "slot", "CREATE_REPLICATION_SLOT orphan TEMPORARY PHYSICAL", "pid IN (SELECT active_pid FROM pg_replication_slots)")
	start(direct, "direct", "SELECT pg_advisory_lock(6)", "pid IN (SELECT pid FROM pg_locks WHERE objid = 6)")
	// The WAL sender of the dead host's own standby is left to wal_sender_timeout.
	left := "SELECT coalesce(string_agg(application_name, ', '), '') FROM pg_stat_activity WHERE datname IS NOT NULL AND client_addr = '" + dead.IP + "'"
	await.True(t, "the standby has a session of the member", func() bool {
		names, _ := standby.Query(ctx, left)
		return names != ""
	})

	// The promise leaves out a session that the member has not yet announced to the agents, which takes up to 50 ms.
	await.Until(t, "the member's sessions are a second old", func(ctx context.Context) error {
		return answers(ctx, primary, "SELECT now() - backend_start > '1s' FROM pg_stat_activity WHERE application_name = 'slot'", "t")
	})

	must(powerOff(dead))
	died := time.Now()
	must(gate.PgConn().Conn().Close())
	await.Until(t, "the dead member's sessions have ended", func(ctx context.Context) error {
		return errors.Join(answers(ctx, primary, left, "direct"), answers(ctx, standby, left, ""),
			answers(ctx, primary, "SELECT array_agg(objid ORDER BY objid) FROM pg_locks WHERE locktype = 'advisory'", "{1,6}"),
			answers(ctx, primary, "SELECT count(*) FROM pg_replication_slots WHERE temporary", "0"))
	}, await.Limit(time.Minute), await.Every(time.Second))
	t.Logf("the sessions ended after %v", time.Since(died).Round(time.Second))
}
