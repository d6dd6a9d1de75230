package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// abandon makes h2 the primary with a failover.max_loss of half a second, while h1 runs on without its agent. The
// statements then run on h1, which is killed, and whose agent returns.
func abandon(t *testing.T, accepted bool, statements ...string) (*world, *host) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h1 := w.hosts["h1"]
	w.hosts["h2"].waitStreaming("h1")
	w.do(cluster.Command{Kind: cluster.KindMaxLoss, MaxLoss: 500 * time.Millisecond})
	w.exec("h1", "CREATE TABLE t AS SELECT 0 AS n")
	w.exec("h1", "CHECKPOINT")
	if err := w.cluster.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	h1.stop()
	if w.do(cluster.Command{Kind: cluster.KindSetStatus, Backend: "h1", Status: cluster.StatusDown}); accepted {
		w.do(cluster.Command{Kind: cluster.KindAcceptLoss, Backend: "h2"})
	}
	w.failover("h2")
	for _, sql := range statements {
		w.exec("h1", sql)
	}
	if err := h1.server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	h1.run()
	return w, h1
}

const (
	insertRow = "INSERT INTO t VALUES (1)"
	pastLimit = "SELECT pg_sleep(0.6)"
)

func TestLongSurplusIsKept(t *testing.T) {
	w, h1 := abandon(t, false, insertRow, pastLimit, insertRow)
	l := h1.wait("the commits are kept", func(l *cluster.Local) bool { return l.Keeps != "" && l.Task == "" })
	if !strings.Contains(l.Keeps, "failover.max_loss") || l.Marker || l.Expendable || !l.WasPrimary {
		t.Fatalf("the report is %+v, want an unchanged former primary and a text that names the key", l)
	}
	w.do(cluster.Command{Kind: cluster.KindMaxLoss, MaxLoss: time.Hour})
	h1.waitStreaming("h2")
}

func TestOtherSurplusIsRewound(t *testing.T) {
	for name, c := range map[string]struct {
		accepted   bool
		statements []string
	}{
		"accepted":   {true, []string{insertRow, pastLimit, insertRow}},
		"autovacuum": {false, []string{insertRow, pastLimit, "VACUUM ANALYZE"}},
	} {
		t.Run(name, func(t *testing.T) {
			w, h1 := abandon(t, c.accepted, c.statements...)
			h1.waitStreaming("h2")
			if got := w.value("h1", "SELECT count(*) FROM t"); got != "1" {
				t.Errorf("the rewound server has %s rows, want 1", got)
			}
		})
	}
}

// TestQuietWALIsReported stops a standby, and checks that the primary's agent vouches for the WAL after its position
// until an application commits.
func TestQuietWALIsReported(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	w.exec("h1", "CREATE TABLE t AS SELECT 0 AS n")
	w.exec("h1", "CHECKPOINT")
	if err := w.cluster.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	h1.waitTrue("SELECT restart_lsn >= (pg_control_checkpoint()).checkpoint_lsn FROM pg_replication_slots WHERE slot_name = 'pgproxy_h2'")
	h2.stop()
	h2.killServer(t)
	position := func() cluster.LSN {
		at, err := cluster.ParseLSN(w.value("h1", "SELECT pg_current_wal_insert_lsn()::text"))
		if err != nil {
			t.Fatal(err)
		}
		return at
	}
	w.exec("h1", "ANALYZE")
	analyzed := position()
	w.exec("h1", insertRow)
	inserted := position()
	recordCommits(w, inserted)
	await.Until(t, "the agent has read the WAL", func(context.Context) error {
		quiet := h1.agent.Local().Quiet
		if !slices.ContainsFunc(quiet, func(s cluster.Stretch) bool { return s.From < analyzed && analyzed <= s.To && s.To < inserted }) {
			return fmt.Errorf("the quiet WAL is %v, want it to end between %v and %v", quiet, analyzed, inserted)
		}
		return nil
	})
}

// recordCommits records that the WAL up to end may have commits that are a minute old.
func recordCommits(w *world, end cluster.LSN) {
	w.do(cluster.Command{Kind: cluster.KindMaxLoss, MaxLoss: time.Minute})
	commits := &cluster.Commits{Batches: []cluster.Batch{{End: end}}, Seen: time.Minute, Until: time.Minute}
	w.do(cluster.Command{Kind: cluster.KindMarks, Marks: &cluster.Marks{Commits: commits}})
}

// TestOpenTransactionIsSent checks that a standby gets the WAL up to the recorded position, although no client commits.
func TestOpenTransactionIsSent(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"autovacuum": "off"}})
	w.hosts["h2"].waitStreaming("h1")
	// The background writer's snapshots would flush the WAL too.
	writer, err := strconv.Atoi(w.value("h1", "SELECT pid::text FROM pg_stat_activity WHERE backend_type = 'background writer'"))
	if err = errors.Join(err, syscall.Kill(writer, syscall.SIGSTOP)); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = syscall.Kill(writer, syscall.SIGCONT) }()
	conn, err := w.cluster.Primary().Conn(t.Context(), "postgres", pgtest.Superuser)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	if _, err := conn.Exec(t.Context(), "BEGIN; SELECT pg_logical_emit_message(true, 'open', 'row')"); err != nil {
		t.Fatal(err)
	}
	inserted, err := cluster.ParseLSN(w.value("h1", "SELECT pg_current_wal_insert_lsn()::text"))
	if err != nil {
		t.Fatal(err)
	}
	recordCommits(w, inserted)
	w.hosts["h2"].waitTrue(fmt.Sprintf("SELECT pg_last_wal_receive_lsn() >= '%v'", inserted))
}
