package synchronous

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestChangeIsReportedAfterAFailedLook checks that an outside change of synchronous_standby_names is reported
// even if the first attempt to undo it fails.
func TestChangeIsReportedAfterAFailedLook(t *testing.T) {
	k := New(Deps{Nudge: func() {}})
	k.publish(syncReport{changed: "mine", changedAt: time.Now()})
	k.publish(syncReport{})
	l := cluster.Local{Server: cluster.ServerPrimary}
	if k.Report(&l); len(l.Problems) != 1 || l.Problems[0].Detail != "'mine'" {
		t.Errorf("the report has %+v", l.Problems)
	}
}

// TestTestCommitDoesNotAwaitStandby checks that the test commit returns without a standby's confirmation.
// While it runs, the agent verifies no WAL sender, and an unverified sender can block a failover.
func TestTestCommitDoesNotAwaitStandby(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	server := local.New(local.Config{Connect: primary.DSN("postgres", pgtest.Superuser), Disconnected: func() {}}, slog.New(slog.DiscardHandler))
	server.Conn.Allow(ctx)
	t.Cleanup(server.Conn.Shutdown)
	if err := server.AutoConf.Apply(ctx, autoconf.Set("synchronous_standby_names", "unreachable")); err != nil {
		t.Fatal(err)
	}
	end, err := New(Deps{Server: server, Conn: server.Conn, Timeout: time.Minute}).writeTest(ctx)
	if err != nil || end == 0 || ctx.Err() != nil {
		t.Fatalf("writeTest() = %v, %v, and its context has the error %v; want a position before the context ends", end, err, ctx.Err())
	}
	await.True(t, "no commit waits for the standby", func() bool {
		row, err := query.Row(ctx, server.Conn, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
		return err == nil && row[0] == "0"
	})
}
