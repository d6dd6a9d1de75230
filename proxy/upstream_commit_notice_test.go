package proxy

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestClientLearnsWhyItsCommitWaits checks that a client gets a notice when its commit waits for a lost
// standby. With failover.synchronous set to strict, that wait can last hours.
func TestClientLearnsWhyItsCommitWaits(t *testing.T) {
	l := newWaiting(t, true, func(_ *Config, s *Server) {
		if s != nil {
			s.cluster.Observations = func() map[string]cluster.Observation {
				return map[string]cluster.Observation{"h1": {Backend: "h1", Ready: true, Role: cluster.RolePrimary}}
			}
		}
	})
	l.change(func(s *cluster.State) {
		s.Guarantee = &cluster.Guarantee{
			Rule: cluster.SyncRule{Strict: true, Method: cluster.SyncFirst, Standbys: 1}, Num: 1, Standbys: []cluster.GuaranteedBy{{Backend: "h7"}},
		}
	})
	cfg, err := pgx.ParseConfig(appDSN(l.Server, ""))
	if err != nil {
		t.Fatal(err)
	}
	notices := make(chan string, 10)
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { notices <- n.Message }
	conn, err := pgx.ConnectConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	done := l.run(conn, "INSERT INTO t VALUES (1)")
	select {
	case text := <-notices:
		if !strings.Contains(text, "synchronous standby") || !strings.Contains(text, "h7") {
			t.Errorf("the client is told %q", text)
		}
	case err := <-done:
		t.Fatalf("it did not wait: %v", err)
	case <-time.After(testPatience):
		t.Fatal("the client is told nothing")
	}
	l.synchronous("")
	if err := l.end(done); err != nil {
		t.Errorf("the commit ended with %v", err)
	}
	if len(notices) > 0 {
		t.Errorf("and %q", <-notices)
	}
}

// TestWaitExplainedToEnded checks that a session that has ended is not kept in memory while other commits
// still wait.
func TestWaitExplainedToEnded(t *testing.T) {
	u := &Upstream{}
	if told := u.notifyCommitWait("because", map[*clientSession]int64{{}: 1}); len(told) > 0 {
		t.Errorf("%d sessions are remembered", len(told))
	}
}
