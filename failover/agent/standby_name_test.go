package agent

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

func TestStandbyName(t *testing.T) {
	for _, c := range []struct{ own, kept, list, want string }{
		{"node2", "", "", "h2"},
		{"node2", "", "*", "h2"},
		{"node2", "", "FIRST 1 (h1, H2)", "h2"},
		{"node2", "", "ANY 1 (node2, h2)", "h2"},
		{"node2", "", "ANY 1 (node1, node2)", "node2"},
		{"15/main", "", `"15/main"`, "15/main"},
		{"node2", "", "node1", "h2"},             // the standby is asynchronous
		{"", "", "node2", "h2"},                  // the original name is unknown
		{"node2", "node2", "", "node2"},          // synchronous replication is temporarily off
		{"node2", "node2", "node1", "node2"},     // the standby is asynchronous
		{"node2", "node2", "h2, node2", "node2"}, // keeping the name avoids a reconnect
		{"node2", "node2", "h1, h2", "h2"},
	} {
		a := idleAgent(t)
		if err := a.files.prepare("repl", ""); err != nil {
			t.Fatal(err)
		}
		a.recordOriginalName("", "", c.own)
		a.syncListName.Store(&c.kept)
		if err := a.matchSyncList(c.list); err != nil {
			t.Fatal(err)
		}
		if got := a.standbyName(); got != c.want {
			t.Errorf("own name %q, kept %q, synchronous %q: got %q, want %q", c.own, c.kept, c.list, got, c.want)
		}
	}
}

// TestSynchronousByAnotherName checks that commits do not block if synchronous_standby_names uses other names
// than the backend names. It covers the adoption of the cluster, a failover, and a change of the list to the
// backend names.
func TestSynchronousByAnotherName(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "none")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	set := func(name, setting, value string) {
		w.exec(name, "ALTER SYSTEM SET "+setting+" = '"+value+"'")
		w.exec(name, "SELECT pg_reload_conf()")
	}
	// awaitCommit waits until the standby is synchronous under the given name and streams through its slot.
	awaitCommit := func(primary *host, standby, name string) {
		t.Helper()
		primary.waitTrue(fmt.Sprintf(`SELECT count(*) = 1 FROM pg_stat_replication r JOIN pg_replication_slots s ON s.active_pid = r.pid
			WHERE r.state = 'streaming' AND r.sync_state = 'sync' AND r.application_name = '%s' AND s.slot_name = '%s'`, name, plan.SlotName(standby)))
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if err := primary.server.Exec(ctx, "postgres", "CREATE TABLE by_"+name+" ()"); err != nil {
			t.Fatalf("commit that waits for %s: %v", name, err)
		}
	}
	set("h1", "primary_conninfo", "application_name=node1") // left from the time before h1 became the primary
	set("h2", "primary_conninfo", strings.Replace(w.value("h2", "SHOW primary_conninfo"), "application_name=h2", "application_name=node2", 1))
	h1.waitTrue("SELECT count(*) = 1 FROM pg_stat_replication WHERE application_name = 'node2' AND state = 'streaming'")
	for _, name := range []string{"h1", "h2"} {
		set(name, "synchronous_standby_names", "FIRST 1 (node1, node2)")
	}
	h1.run()
	h2.run()
	awaitCommit(h1, "h2", "node2")

	h1.waitLayoutSaved()
	if err := h1.server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.failover("h2")
	awaitCommit(h2, "h1", "node1")

	const list = "FIRST 1 (h1, h2)"
	set("h2", "synchronous_standby_names", list)
	w.syncNames.Store(new(list))
	awaitCommit(h2, "h1", "h1")
}
