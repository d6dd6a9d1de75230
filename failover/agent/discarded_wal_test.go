package agent

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

func TestParseLoss(t *testing.T) {
	const text = `WAL statistics between 0/1516730 and 0/15168D0:
Type                                           N      (%)          Record size      (%)             FPI size      (%)        Combined size      (%)
----                                           -      ---          -----------      ---             --------      ---        -------------      ---
Transaction/COMMIT                             2 ( 25.00)                   68 ( 18.28)                    0 (  0.00)                   68 ( 18.28)
Transaction/COMMIT_PREPARED                    1 ( 12.50)                   68 ( 18.28)                    0 (  0.00)                   68 ( 18.28)
Transaction/ABORT                              1 ( 12.50)                   34 ( 18.28)                    0 (  0.00)                   34 ( 18.28)
Heap/INSERT                                    4 ( 50.00)                  177 ( 47.58)                    0 (  0.00)                  177 ( 47.58)
                                        --------                      --------                      --------                      --------
Total                                          8                           372 [90.00%]                   10 [10.00%]                   382 [100%]
`
	if loss, ok := parseLoss(text); !ok || loss != (cluster.Loss{Transactions: 3, Bytes: 382}) {
		t.Errorf("%+v, %t", loss, ok)
	}
	if _, ok := parseLoss("pg_waldump: first record is after 0/1516730\n"); ok {
		t.Error("nothing is taken for statistics")
	}
}

// TestLossAfterFence checks the report of discarded WAL for an old primary that was fenced, and so ran as a
// standby without a source, when it was replaced.
func TestLossAfterFence(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	h2.stop()
	w.exec("h2", "ALTER SYSTEM SET primary_conninfo = ''")
	w.exec("h2", "SELECT pg_reload_conf()")
	h2.waitTrue("SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type = 'walreceiver'")
	w.exec("h1", "CREATE TABLE lost AS SELECT generate_series(1, 1000) AS n")
	w.alone.Store(true)
	h1.wait("fenced", func(l *cluster.Local) bool { return l.Server == cluster.ServerStandby && l.Task == "" })
	h1.stop()
	w.alone.Store(false)
	h2.run()
	w.failover("h2")
	h1.run()
	h1.waitStreaming("h2")
	if lost := h1.reportedLoss.Load(); lost == nil || lost.Transactions != 1 || lost.Bytes < 1000 {
		t.Errorf("%+v are said to be lost; it was a table with 1000 rows", lost)
	}
}
