package clusters

import (
	"context"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestReload adds, changes and removes a cluster with its own monitor password, while a client uses main.
func TestReload(t *testing.T) {
	t.Parallel()
	main, billing := startCluster(t, pgtest.Options{}), startCluster(t, pgtest.Options{})
	must(t, billing.Primary().Exec(t.Context(), "postgres", "ALTER ROLE "+pgtest.MonitorUser+" PASSWORD 'of billing'"))
	f := newLocalFront(t)
	f.write("billing.password", "of billing")
	alone := "health: {timeout: 20s, retries: 3}\n" + backends(main) + "\n"
	both := func(more string) string {
		return alone + "routes: [" + route("billing") + "]\n" +
			"clusters: [{name: billing, monitor: {password_file: billing.password}, " + backends(billing) + more + "}]\n"
	}
	expectOnlyMain := func() {
		t.Helper()
		f.await(0, `\Aprimary h1 since`, "status")
		f.expect(0, `\ANAME `, "nodes")
		f.get(http.StatusOK, `<section id="verdict"`, "/")
		f.get(http.StatusNotFound, "", "/readyz/billing")
		if strings.Contains(f.get(http.StatusOK, "^pgproxy_writes_available 1", "/metrics"), "cluster=") {
			t.Error("the metrics of a single cluster have the label cluster")
		}
	}
	f.start(exec.CommandContext, alone)
	b := startBystander(t, f.connector(pgtest.AppDatabase))
	expectOnlyMain()
	if strings.Contains(f.Log(), "cluster=") {
		t.Error("the log of a single cluster has the field cluster")
	}

	rounds := 2 // the second time, the cluster finds its old data directory
	if testing.Short() {
		rounds = 1
	}
	for range rounds {
		must(t, compare("reload", f.reload(both(""), 0), 0, 0, `clusters\[billing\] added`))
		conn, err := f.connect(t.Context(), "billing") // no retry: the cluster must work when the reload returns
		must(t, err)
		expectServer(t, conn, billing.Primary())
		f.await(0, `\Amain: +primary h1 .*\nbilling: primary h1 .*\n`, "status")
		f.get(http.StatusOK, `^pgproxy_writes_available{cluster="billing"} 1\npgproxy_writes_available{cluster="main"} 1`, "/metrics")
		f.expect(0, "", "resume", "--cluster", "main")
		await.Until(t, "the command is logged", func(context.Context) error { return compare("the log", f.Log(), 0, 0, `verb=resume .* cluster=main$`) })
		_, err = os.Stat(f.path("data/clusters/billing/raft.db"))
		must(t, err)

		f.reload(both(", pool: {size: -1}"), 1)
		must(t, compare("reload", f.reload(both(", max_clients: 1"), 0), 0, 0, `clusters\[billing\].max_clients 0 -> 1`))
		if _, err := f.connect(t.Context(), "billing"); err == nil || !strings.Contains(err.Error(), "53300") {
			t.Errorf("a client beyond max_clients got %v", err)
		}
		expectServer(t, conn, billing.Primary())

		must(t, compare("reload", f.reload(alone, 0), 0, 0, `clusters\[billing\] removed`))
		if err := conn.WaitForNotification(t.Context()); err == nil || !strings.Contains(err.Error(), "57P01") {
			t.Errorf("the client of the removed cluster got %v", err)
		}
		expectOnlyMain()
		must(t, billing.Primary().AwaitTrue(t.Context(), "SELECT count(*) = 0 FROM pg_stat_activity WHERE usename <> 'postgres'"))
	}
	b.survives(t, "during the reloads")
}
