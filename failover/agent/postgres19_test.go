package agent

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestConflictSlotAfterSwitchover checks that the slot for retain_dead_tuples exists only on the current primary.
func TestConflictSlotAfterSwitchover(t *testing.T) {
	pgtest.Since(t, 19)
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"max_logical_replication_workers": "1"}})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	w.exec("h1", "CREATE SUBSCRIPTION s CONNECTION '' PUBLICATION p WITH (connect = false, retain_dead_tuples)")
	const hasSlot = "SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = 'pg_conflict_detection')"
	h1.waitTrue(hasSlot)
	old := w.stopFor("h2")
	h2.wait("all received", func(l *cluster.Local) bool { return l.End >= old.End })
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	w.adopt("h2")
	h1.waitStreaming("h2")
	h2.waitTrue(hasSlot)
	if got := w.value("h1", "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'pg_conflict_detection'"); got != "0" {
		t.Errorf("the former primary has %s slots for conflict detection, want 0", got)
	}
}

// TestRepackSlotIsNotCounted checks that the slot of REPACK, which has a limit of its own, causes no warning about
// max_replication_slots.
func TestRepackSlotIsNotCounted(t *testing.T) {
	pgtest.Since(t, 19)
	w := newWorld(t, pgtest.Options{Settings: map[string]string{"max_replication_slots": "1", "max_prepared_transactions": "1"}})
	h1 := w.hosts["h1"]
	w.exec("h1", "SELECT pg_create_physical_replication_slot('the_only_one')")
	w.exec("h1", "CREATE TABLE packed (n int PRIMARY KEY)")
	w.exec("h1", "BEGIN; INSERT INTO packed VALUES (1); PREPARE TRANSACTION 'awaited by REPACK'")
	conn, err := h1.agent.server.Connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	repack := conn.Exec(t.Context(), "REPACK (CONCURRENTLY) public.packed")
	h1.waitTrue("SELECT EXISTS (SELECT FROM pg_replication_slots WHERE temporary)")
	if lacks := h1.agent.Lacks(t.Context()); len(lacks) != 0 {
		t.Errorf("got the warnings %q, want none", lacks)
	}
	w.exec("h1", "COMMIT PREPARED 'awaited by REPACK'")
	if err := repack.Close(); err != nil {
		t.Fatal(err)
	}
}
