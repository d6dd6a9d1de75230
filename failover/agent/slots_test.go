package agent

import (
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestSlotThatIsThere checks that reserving an existing slot leaves no error in the server log, from
// PostgreSQL 15 on.
func TestSlotThatIsThere(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h2")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	if err := h2.agent.slots.reserve(t.Context(), w.log.State().Backend("h1")); err != nil {
		t.Fatal(err)
	}
	log, err := os.ReadFile(h1.server.LogFile)
	if err != nil {
		t.Fatal(err)
	}
	if errs := strings.Count(string(log), "ERROR:"); errs != 0 && binaries(t).Major >= 15 {
		t.Errorf("%d errors in its log:\n%s", errs, h1.logTail())
	}
}

// TestSlotsOfAServerThatWasDown checks that the time during which the server was down does not count as time
// in which its slots were unused.
func TestSlotsOfAServerThatWasDown(t *testing.T) {
	a := &Agent{deps: Deps{
		State:        func() *cluster.State { return &cluster.State{} },
		Observations: func() map[string]cluster.Observation { return nil },
	}}
	a.slots.a = a
	a.slots.trackUnused([]plan.Slot{{Name: "pgproxy_h2"}}, true)
	a.slots.unused["pgproxy_h2"] = slotUse{since: time.Now().Add(-time.Hour)}
	if _, err := a.housekeeping(t.Context(), inspection{Server: plan.Server{State: cluster.ServerStopped}}, time.Time{}, false); err != nil {
		t.Fatal(err)
	}
	again := []plan.Slot{{Name: "pgproxy_h2"}}
	if a.slots.trackUnused(again, true); again[0].Unused > time.Minute {
		t.Errorf("unused for %v, though the server has just come back", again[0].Unused)
	}
}

// TestSlotOfAServerThatReplays checks that a slot may exceed failover.slot_keep while its standby is
// starting. A large base backup replays for hours, and dropping the slot would force one rebuild after
// another.
func TestSlotOfAServerThatReplays(t *testing.T) {
	seen := cluster.Observation{Backend: "h2", Alive: true, Err: &pgconn.PgError{Code: pgerrcode.CannotConnectNow}}
	a := &Agent{deps: Deps{Observations: func() map[string]cluster.Observation { return map[string]cluster.Observation{"h2": seen} }}}
	a.slots.a = a
	a.slots.unused = map[string]slotUse{"pgproxy_h2": {since: time.Now().Add(-time.Hour)}}
	kept := func() bool {
		slots := []plan.Slot{{Name: "pgproxy_h2", RetainedBytes: 2000}}
		a.slots.trackUnused(slots, true)
		return len(plan.NextSlots(plan.SlotView{
			Backend: "h1", MaxRetained: 1000, Slots: slots,
			State: &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2", Status: cluster.StatusRecovering, Rebuild: true}}},
		})) == 0
	}
	if !kept() {
		t.Error("it replays its log, and what it needs next goes")
	}
	seen = cluster.Observation{Backend: "h2", Refused: true, Err: syscall.ECONNREFUSED}
	if !kept() {
		t.Error("it was not seen for a moment, and what it needs next goes")
	}
	use := a.slots.unused["pgproxy_h2"]
	use.starting = use.starting.Add(-startingGracePeriod)
	a.slots.unused["pgproxy_h2"] = use
	if kept() {
		t.Error("it ends again and again before it streams, and its slot fills the disk")
	}
	seen = cluster.Observation{Backend: "h2", Alive: true, Ready: true}
	if !kept() {
		t.Error("it has come to the end of its log, and what it needs next goes")
	}
	for replayed, want := range map[cluster.LSN]bool{100: false, 101: true} {
		a.slots.unused["pgproxy_h2"] = slotUse{since: time.Now().Add(-time.Hour), replayed: 100}
		seen.ReplayLSN, seen.LSN = replayed, 200
		if got := kept(); got != want {
			t.Errorf("replay of a backlog went from 100 to %d: the slot is kept: %t, want %t", replayed, got, want)
		}
	}
}

// TestSlotsWhileCopying checks that the slots of a running standby keep advancing during its rebuild.
// Otherwise they would retain all WAL on the disk that receives the base backup.
func TestSlotsWhileCopying(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h2 := w.hosts["h2"]
	h2.waitStreaming("h1")
	h2.waitLayoutSaved()
	h2.waitTrue("SELECT count(*) = 1 FROM pg_replication_slots")
	w.refuse.Store(true)
	w.do(cluster.Command{Kind: cluster.KindRecover, Backend: "h2"})
	h2.waitCopied()
	w.exec("h1", "SELECT pg_switch_wal(); CREATE TABLE t ()")
	w.exec("h1", "CHECKPOINT")
	if err := w.cluster.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.exec("h2", "CHECKPOINT")
	h2.waitTrue("SELECT restart_lsn = (SELECT redo_lsn FROM pg_control_checkpoint()) FROM pg_replication_slots")
}

// TestLostReceivers checks that a receiver is not reported as lost if it still streams from the old primary,
// which is now a standby.
func TestLostReceivers(t *testing.T) {
	old := cluster.Observation{Backend: "h1", At: time.Now(), KeepsLog: []cluster.Slot{{Name: "archive", Active: true}, {Name: "report"}}}
	a := &Agent{
		deps: Deps{Backend: "h2", Observations: func() map[string]cluster.Observation { return map[string]cluster.Observation{"h1": old} }},
	}
	a.slots = slotKeeper{
		a:             a,
		externalInUse: []string{"archive", "report"},
		unused:        map[string]slotUse{"archive": {since: time.Now().Add(-time.Hour)}, "report": {since: time.Now().Add(-time.Hour)}},
	}
	old.Unslotted, a.slots.slotlessReceivers = []string{"stayed"}, []string{"stayed", "gone", "h3 at 10.0.0.3", "h3_dbb85361 at 10.0.0.3"}
	a.deps.State = func() *cluster.State { return &cluster.State{Backends: []cluster.Backend{{Name: "h3"}}} }
	for promoted, want := range map[time.Duration][]string{time.Second: {"slot report"}, 2 * time.Minute: {"slot report", "gone"}, time.Hour: {"slot report"}} {
		a.slots.lastStandbyAt = time.Now().Add(-promoted)
		if lost := a.slots.lostReceivers(); !slices.Equal(lost, want) {
			t.Errorf("%v after the promotion %q are lost, want %q", promoted, lost, want)
		}
	}
}

// TestSlotsOfANewPrimary checks that an inspection from before a promotion does not make the server treat
// itself as its primary. That would overwrite the list of the previous primary's receivers.
func TestSlotsOfANewPrimary(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h1 := w.hosts["h1"]
	h1.waitTrue("SELECT count(*) = 2 FROM pg_replication_slots WHERE starts_with(slot_name, 'pgproxy_')")
	h1.stop()
	a := h1.agent
	a.server.Conn.Allow(t.Context())
	defer a.server.Conn.Shutdown()
	last := a.inspect(t.Context())
	last.State, a.slots.externalInUse = cluster.ServerStandby, []string{"archive"}
	a.deps.Observations = func() map[string]cluster.Observation {
		return map[string]cluster.Observation{"h1": {Backend: "h1", At: time.Now(), Ready: true, Role: cluster.RolePrimary, Timeline: w.log.State().Timeline}}
	}
	if err := a.slots.update(t.Context(), last); err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(a.slots.externalInUse, []string{"archive"}) {
		t.Errorf("of the last primary's receivers it knows %q", a.slots.externalInUse)
	}
}

// TestVacuumAfterSwitchover checks that the old primary's slots do not hold back vacuum on the new primary.
func TestVacuumAfterSwitchover(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"hot_standby_feedback": "on", "wal_receiver_status_interval": "1"}})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	h1.waitTrue("SELECT xmin IS NOT NULL FROM pg_replication_slots WHERE slot_name = 'pgproxy_h2'")
	old := w.stopFor("h2")
	h2.wait("all received", func(l *cluster.Local) bool { return l.Server == cluster.ServerStandby && l.End >= old.End })
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	w.adopt("h2")
	h1.waitStreaming("h2")
	w.exec("h2", "CREATE TABLE t ()")
	after := w.value("h2", "SELECT pg_snapshot_xmax(pg_current_snapshot())")
	h2.waitTrue("SELECT xmin::text::bigint >= " + after + " FROM pg_replication_slots WHERE slot_name = 'pgproxy_h1'")
}

// TestSlotOfACopy checks that an inactive slot counts as used while a rebuilding agent advances it.
func TestSlotOfACopy(t *testing.T) {
	a := &Agent{deps: Deps{Observations: func() map[string]cluster.Observation { return nil }}}
	a.slots.a = a
	for restart, want := range map[cluster.LSN]bool{100: true, 200: false} {
		a.slots.unused = map[string]slotUse{"pgproxy_h2": {since: time.Now().Add(-time.Hour), restart: 100}}
		slots := []plan.Slot{{Name: "pgproxy_h2", Restart: restart}}
		if a.slots.trackUnused(slots, true); slots[0].Unused >= plan.SlotGracePeriod != want {
			t.Errorf("after a move from 0/64 to %v, the slot is unused for %v, want beyond the grace period = %t", restart, slots[0].Unused, want)
		}
	}
}
