package stream

import (
	"context"
	"log/slog"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestKeeper checks on real servers which connections are replaced. The tests of sites break a real link.
func TestKeeper(t *testing.T) {
	ctx, pg := t.Context(), pgtest.StartCluster(t, pgtest.Options{Standbys: 1})
	standby := pg.Standbys()[0]
	own, err := standby.Conn(ctx, "postgres", pgtest.Superuser)
	if err != nil {
		t.Fatal(err)
	}
	defer own.Close(ctx)
	state := &cluster.State{Primary: "h1", Tolerance: time.Hour, Backends: []cluster.Backend{{Name: "h1", Status: cluster.StatusUp, Role: cluster.RolePrimary}}}
	var seen cluster.Observation
	k := New(Deps{
		Conn: query.Session{PgConn: own.PgConn()}, DataDir: func() string { return standby.DataDir }, Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
		State: func() *cluster.State { return state }, IdleStandby: func() bool { return true },
		Observations: func() map[string]cluster.Observation { return map[string]cluster.Observation{"h1": seen} },
		ConnectTo: func(ctx context.Context, _ *cluster.Backend) (query.Session, error) {
			conn, err := pg.Primary().Conn(ctx, "postgres", pgtest.ReplUser)
			if err != nil {
				return query.Session{}, err
			}
			return query.Session{PgConn: conn.PgConn()}, nil
		},
	})
	sender := func() (pid string) {
		await.Until(t, "the standby streams", func(ctx context.Context) (err error) {
			pid, err = pg.Primary().QueryValue(ctx, "postgres", "SELECT pid::text FROM pg_stat_replication WHERE state = 'streaming' AND flush_lsn IS NOT NULL")
			return err
		})
		return pid
	}
	began, first := time.Now(), sender()
	responds := func(what string, started time.Time) {
		seen = cluster.Observation{Ready: true, PostmasterAt: started}
		if k.check(ctx); sender() != first {
			t.Fatalf("%s: the WAL sender is %s, want %s to stay", what, sender(), first)
		}
	}
	seen = cluster.Observation{At: began, FailingSince: began.Add(-2 * time.Hour)}
	k.check(ctx)
	responds("only the health checks have failed", began)
	k.broken = began.Add(-time.Hour)
	responds("the standby has reconnected by itself", began)
	k.broken = time.Now()
	responds("the primary has restarted", began.Add(time.Second))

	for name, end := range map[string]func(context.Context) error{
		"endSender": func(ctx context.Context) error { return k.endSender(ctx, state.UpPrimary()) }, "endReceiver": k.endReceiver,
	} {
		before := sender()
		k.broken = time.Now()
		await.Until(t, name+" succeeds", end)
		await.True(t, name+" has replaced the connection", func() bool { return sender() != before })
	}
}

// TestForgotten suspends the WAL sender after it has delivered one more message, as under a firewall that drops only
// the standby's acknowledgments.
func TestForgotten(t *testing.T) {
	ctx, pg := t.Context(), pgtest.StartCluster(t, pgtest.Options{Standbys: 1})
	own, err := pg.Standbys()[0].Conn(ctx, "postgres", pgtest.Superuser)
	if err != nil {
		t.Fatal(err)
	}
	defer own.Close(ctx)
	k := New(Deps{Conn: query.Session{PgConn: own.PgConn()}})
	var sender int
	deliver := func() {
		const commit = "SELECT pg_logical_emit_message(true, '', '')::text"
		written, err := pg.Primary().QueryValue(ctx, "postgres", commit)
		if err != nil {
			t.Fatal(err)
		}
		await.Until(t, "the standby has the commit", func(ctx context.Context) error {
			pid, err := pg.Primary().QueryValue(ctx, "postgres", "SELECT pid::text FROM pg_stat_replication WHERE flush_lsn > '"+written+"'")
			if err == nil {
				sender, err = strconv.Atoi(pid)
			}
			return err
		})
	}
	deliver()
	o := cluster.Observation{Reconnected: time.Now(), LSN: 1 << 60}
	const silence = 100 * time.Millisecond
	for range 2 {
		k.lacking = time.Now().Add(-time.Hour)
		if deliver(); k.forgotten(ctx, &o, time.Minute) {
			t.Fatal("a receiver that gets messages counts as forgotten, want it to stay")
		}
	}
	if err := syscall.Kill(sender, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = syscall.Kill(sender, syscall.SIGCONT) }() // a suspended process cannot have ended
	await.True(t, "the silent receiver counts as forgotten", func() bool { return k.forgotten(ctx, &o, silence) })
	if o.LSN = 1; k.forgotten(ctx, &o, 0) {
		t.Error("a receiver that lacks no WAL counts as forgotten, want it to stay")
	}
}
