package proxy

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// noticeClient is a client that records the notices it receives.
type noticeClient struct {
	*pgx.Conn
	t       *testing.T
	notices []string
}

func (l *leased) noticing(t *testing.T, params map[string]string) *noticeClient {
	t.Helper()
	cfg, err := pgx.ParseConfig(appDSN(l.Server, ""))
	if err != nil {
		t.Fatal(err)
	}
	c := &noticeClient{t: t}
	cfg.RuntimeParams = params
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { c.notices = append(c.notices, n.Message) }
	if c.Conn, err = pgx.ConnectConfig(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *noticeClient) do(texts ...string) {
	c.t.Helper()
	for _, sql := range texts {
		if _, err := c.Exec(c.t.Context(), sql); err != nil {
			c.t.Fatalf("%s: %v", sql, err)
		}
	}
}

// wantNotices raises an INFO, a NOTICE and a WARNING, and checks which of them the client receives.
func (c *noticeClient) wantNotices(want ...string) {
	c.t.Helper()
	c.notices = nil
	c.do("DO $$BEGIN RAISE INFO 'info'; RAISE NOTICE 'notice'; RAISE WARNING 'warning'; END$$")
	if !slices.Equal(c.notices, want) {
		c.t.Errorf("the client has got %q, want %q", c.notices, want)
	}
}

// TestCancelledWaitOfAQuietClient checks that a client that suppresses warnings still learns that its commit
// was not confirmed, wherever its client_min_messages was set. It must not see the suppressed warning, and
// the next client on the connection must get all messages.
func TestCancelledWaitOfAQuietClient(t *testing.T) {
	const (
		quiet  = "SET client_min_messages = error"
		insert = "INSERT INTO t SELECT coalesce(max(n), 0) + 1 FROM t"
		local  = "SET synchronous_commit = local; "
	)
	login := map[string]string{"client_min_messages": "error"}
	for _, mode := range []pool.Mode{pool.Session, pool.Transaction} {
		l := newWaiting(t, true, func(cfg *Config, _ *Server) { cfg.Pool.Mode, cfg.Pool.Size = mode, 1 })
		l.change(func(s *cluster.State) { s.Guarantee = &cluster.Guarantee{} })
		for _, c := range []struct {
			name   string
			params map[string]string
			before []string
			commit string
			hears  []string
		}{
			{"login", login, nil, insert, []string{"info"}},
			{"reset to the login's", login, []string{"SET client_min_messages = notice", "RESET ALL"}, insert, []string{"info"}},
			{"set", nil, []string{"SELECT 1", quiet}, insert, []string{"info"}},
			{"set_config", nil, []string{"SELECT set_config('client_min_messages', 'error', false)"}, insert, []string{"info"}},
			{"set in the transaction", nil, []string{"BEGIN", quiet, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", insert}, "COMMIT", []string{"info"}},
			{"set local", nil, []string{"BEGIN", "SET LOCAL client_min_messages = error", insert}, "COMMIT", []string{"info", "notice", "warning"}},
			{"set and reset", nil, []string{quiet, "SELECT 1", "RESET client_min_messages"}, insert, []string{"info", "notice", "warning"}},
			{"set and set again", nil, []string{quiet, "SET client_min_messages = notice"}, insert, []string{"info", "notice", "warning"}},
			{"set among other statements", nil, []string{"SELECT 1", "BEGIN; " + quiet + "; COMMIT"}, insert, []string{"info"}},
			{"set before a snapshot", nil, []string{"BEGIN", quiet}, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; " + insert + "; COMMIT", []string{"info"}},
			{"role", nil, nil, insert, []string{"info"}},
		} {
			t.Run(fmt.Sprint(mode, "/", c.name), func(t *testing.T) {
				if c.name == "role" {
					l.exec("h1", "postgres", local+"ALTER ROLE "+pgtest.AppUser+" "+quiet)
					c.params = map[string]string{"work_mem": "5MB"} // forces a separate server connection
				}
				client := l.noticing(t, c.params)
				client.do(c.before...)
				for range 2 { // the second time, the connection has been reset
					done := l.run(client.Conn, c.commit)
					l.await("h1", ofClients(waitsForStandby), "1")
					l.exec("h1", "postgres", "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE "+waitsForStandby)
					wantCode(t, l.end(done), "08007")
					client.wantNotices(c.hears...)
					client.wantNotices(c.hears...)
					c.commit = insert
				}
				if err := client.Close(t.Context()); err != nil || c.name == "role" {
					return
				}
				next := l.noticing(t, nil)
				defer next.Close(t.Context())
				next.wantNotices("info", "notice", "warning")
			})
		}
	}
}

// TestCancelledWaitAfterAReload checks an open session after the server's own client_min_messages has become error.
func TestCancelledWaitAfterAReload(t *testing.T) {
	var quiet atomic.Bool
	l := newWaiting(t, true, func(_ *Config, s *Server) {
		if s != nil {
			s.cluster.Observations = func() map[string]cluster.Observation {
				return map[string]cluster.Observation{"h1": {Alive: true, Ready: true, Role: cluster.RolePrimary, HidesWarnings: quiet.Load()}}
			}
		}
	})
	l.change(func(s *cluster.State) { s.Guarantee = &cluster.Guarantee{} })
	client := l.noticing(t, nil)
	client.wantNotices("info", "notice", "warning")
	l.exec("h1", "postgres", "ALTER SYSTEM SET client_min_messages = error")
	l.exec("h1", "postgres", "SELECT pg_reload_conf()")
	l.await("h1", "SELECT current_setting('client_min_messages')", "error")
	quiet.Store(true)
	l.cluster.UpdateRouting()
	done := l.run(client.Conn, "INSERT INTO t VALUES (1)")
	l.await("h1", ofClients(waitsForStandby), "1")
	l.exec("h1", "postgres", "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE "+waitsForStandby)
	wantCode(t, l.end(done), "08007")
	client.wantNotices("info")
}

// TestCancelledWaitInTheExtendedProtocol checks a canceled wait for a standby with warnings suppressed, in
// the extended protocol. The COMMIT either follows a write in the same batch, or is the unnamed statement,
// which pgproxy's own query to lower client_min_messages drops.
func TestCancelledWaitInTheExtendedProtocol(t *testing.T) {
	l := newWaiting(t, true, nil)
	l.change(func(s *cluster.State) { s.Guarantee = &cluster.Guarantee{} })
	const quiet = "SET LOCAL client_min_messages TO 'ERROR'"
	conn, ctx := l.client().PgConn(), t.Context()
	for name, commit := range map[string]func() error{
		"behind a write": func() error {
			var b pgconn.Batch
			b.ExecParams("INSERT INTO t VALUES (1)", nil, nil, nil, nil)
			b.ExecParams("COMMIT", nil, nil, nil, nil)
			return errors.Join(conn.Exec(ctx, "BEGIN; "+quiet).Close(), conn.ExecBatch(ctx, &b).Close())
		},
		"unnamed": func() error {
			err := errors.Join(conn.Exec(ctx, "BEGIN; INSERT INTO t VALUES (2)").Close(), conn.Exec(ctx, quiet).Close())
			if _, prepared := conn.Prepare(ctx, "", "COMMIT", nil); err != nil || prepared != nil {
				return errors.Join(err, prepared)
			}
			return conn.ExecPrepared(ctx, "", nil, nil, nil).Read().Err
		},
	} {
		t.Log(name)
		done := make(chan error, 1)
		go func() { done <- commit() }()
		l.await("h1", ofClients(waitsForStandby), "1")
		l.exec("h1", "postgres", "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE "+waitsForStandby)
		wantCode(t, l.end(done), "08007")
	}
}
