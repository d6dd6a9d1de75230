package synchronous

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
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

func TestSendersAreUnknownAtFirst(t *testing.T) {
	k, l := New(Deps{Nudge: func() {}}), cluster.Local{Server: cluster.ServerPrimary}
	if k.Report(&l); !l.SendersUnknown {
		t.Error("before the first check, the report says that the WAL senders are known")
	}
	k.publish(syncReport{known: true})
	if k.Report(&l); l.SendersUnknown {
		t.Error("after a check, the report says that the WAL senders are unknown")
	}
}

func TestRecentWAL(t *testing.T) {
	var w replicationWatch
	start := time.Now()
	// The primary has flushed one byte for each millisecond.
	for _, c := range [][2]cluster.LSN{{1000, 1000}, {1250, 1000}, {1500, 1000}, {1750, 1500}, {9000, 9000}, {9250, 9000}} {
		if got := w.recentWAL(c[0], start.Add(time.Duration(c[0])*time.Millisecond)); got != c[1] {
			t.Errorf("recentWAL(%d) = %d, want %d", c[0], got, c[1])
		}
	}
}

// TestResetKeepsOperatorsValue hands the setting back while it has pgproxy's value, and while it has the operator's.
func TestResetKeepsOperatorsValue(t *testing.T) {
	primary, ctx := pgtest.StartCluster(t, pgtest.Options{}).Primary(), t.Context()
	server := local.New(local.Config{Connect: primary.DSN("postgres", pgtest.Superuser), Disconnected: func() {}}, slog.New(slog.DiscardHandler))
	server.Conn.Allow(ctx)
	t.Cleanup(server.Conn.Shutdown)
	state := new(cluster.State)
	k := New(Deps{
		Server: stateIn{server, t.TempDir()}, Conn: server.Conn, AutoConf: server.AutoConf, Log: slog.New(slog.DiscardHandler),
		State: func() *cluster.State { return state }, Confirm: func(context.Context, string) error { return nil },
	})
	conf, err := os.OpenFile(filepath.Join(primary.DataDir, "postgresql.conf"), os.O_WRONLY|os.O_APPEND, 0)
	if err == nil {
		_, err = conf.WriteString("\nsynchronous_standby_names = 'barman'\n")
		err = errors.Join(err, conf.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
	for value, want := range map[string]string{`ANY 1 ("h2")`: "", "mine": "mine"} {
		if err := errors.Join(k.SetNames(ctx, value), k.resetNames(ctx, plan.GuaranteeView{State: state, Own: true})); err != nil {
			t.Fatal(err)
		}
		if auto, beneath, err := k.readConfigured(ctx); auto != want || beneath != "barman" || err != nil || k.OwnsNames() {
			t.Errorf("after the reset of %s, the files have %q and %q (%v), and OwnsNames() = %t; want %q, barman and false", value, auto, beneath, err, k.OwnsNames(), want)
		}
	}
}

// stateIn is a server whose agent keeps its files in dir.
type stateIn struct {
	Server
	dir string
}

func (s stateIn) StateFile(name string) string { return filepath.Join(s.dir, name) }
