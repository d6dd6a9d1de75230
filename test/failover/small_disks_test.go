package failover

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

const (
	smallDisk  = 384 << 20
	walSegment = 16 << 20
)

// smallDisks returns the options of a cluster whose disks are much smaller than failover.slot_keep.
func smallDisks(synchronous string) rig.Options {
	return rig.Options{
		Disk: smallDisk, Sections: synchronousFailover(synchronous), Settings: map[string]string{"max_wal_size": "48MB", "min_wal_size": "32MB"},
	}
}

// TestAbsentStandbyFillsNoDisk loses the host of a standby, and writes more WAL than the other disks can hold.
func TestAbsentStandbyFillsNoDisk(tt *testing.T) {
	pgtest.Long(tt)
	tt.Parallel()
	t := startSlotsTest(tt, smallDisks("on"))
	w := t.startLedger()
	t.writeWithoutH3(func() { t.must(w.AwaitAcked(t.Context(), time.Now(), 15)) })
	t.bringBackH3()
	w.AwaitWrite(time.Now())
	w.Finish(0)
}

// TestProtectedSlotsOnSmallDisks loses a holder of logical slots in the same way. The slots must stay protected by the
// other standby.
func TestProtectedSlotsOnSmallDisks(tt *testing.T) {
	t := startProtectedTest(tt, smallDisks("on, logical_slots: all"))
	h1 := t.in.Host("h1")
	t.startConsumers()
	t.deliver(h1, "first", startTimeout)
	t.awaitReady(h1, "h2,h3")
	w := t.startLedger()
	t.writeWithoutH3(func() {
		// Without these records, the logical slots would release their own WAL only every 15 s.
		t.must(h1.Exec(t.Context(), "SELECT pg_log_standby_snapshot()"))
		t.must(w.AwaitAcked(t.Context(), time.Now(), 15))
	})
	t.awaitValue(h1, standbySlots, "pgproxy_h2")
	t.awaitReady(h1, "h2")
	t.bringBackH3()
	w.Finish(0)
	t.deliver(h1, "last", startTimeout)
	t.awaitReady(h1, "h2,h3")
}

// TestCopyOfUnreadSlotFillsNoDisk abandons a logical slot while the standby has less space than the primary.
func TestCopyOfUnreadSlotFillsNoDisk(tt *testing.T) {
	o := smallDisks("on")
	o.Servers, o.Witness = 2, true
	t := startProtectedTest(tt, o)
	h1, h2 := t.in.Host("h1"), t.in.Host("h2")
	t.awaitHealthy(h1)
	t.must(os.WriteFile(filepath.Join(h2.DataDir, "other-files"), make([]byte, 6*walSegment), 0o644))
	t.must(h1.Exec(t.Context(), "SELECT pg_create_logical_replication_slot('abandoned', 'test_decoding')"))
	t.awaitValue(h2, slotNames, "abandoned")
	for range 14 {
		t.must(h1.Exec(t.Context(), "SELECT pg_switch_wal(); CHECKPOINT"))
		position, err := h1.Query(t.Context(), "SELECT pg_current_wal_flush_lsn()::text")
		t.must(err)
		t.awaitValue(h2, "SELECT pg_last_wal_replay_lsn() >= '"+position+"'", "t")
		await.True(t.T, "h2 has room for three segments", func() bool { return t.freeSpace(h2) >= 3*walSegment })
	}
	if log, err := os.ReadFile(h2.ServerLog()); !strings.Contains(string(log), `invalidating obsolete replication slot "abandoned"`) {
		t.Fatalf("h2 has kept its copy (%v), want it invalidated", err)
	}
	t.awaitValue(h1, "SELECT wal_status <> 'lost' FROM pg_replication_slots WHERE slot_name = 'abandoned'", "t")
	t.must(h1.Exec(t.Context(), "SELECT pg_drop_replication_slot('abandoned')"))
	t.awaitValue(h2, "SHOW max_slot_wal_keep_size", "-1")
	t.awaitValue(h2, "SELECT status FROM pg_stat_wal_receiver", "streaming")
}

func (t *slotsTest) freeSpace(h *rig.Host) uint64 {
	var disk unix.Statfs_t
	t.must(unix.Statfs(h.DataDir, &disk))
	return disk.Bavail * uint64(disk.Bsize)
}

// writeWithoutH3 switches h3 off, so that none of its connections is closed, and writes as much WAL as a disk holds.
// It calls pace after each segment.
func (t *slotsTest) writeWithoutH3(pace func()) {
	t.Helper()
	h1, h2, h3 := t.in.Host("h1"), t.in.Host("h2"), t.in.Host("h3")
	t.awaitHealthy(h1)
	t.must(h3.SwitchOff())
	for segment := range smallDisk / walSegment {
		t.must(h1.Exec(t.Context(), "SELECT pg_switch_wal()"))
		pace()
		for _, h := range []*rig.Host{h1, h2} {
			if free := t.freeSpace(h); free < walSegment {
				t.Fatalf("%s has %d MB free after %d segments, want room for another one", h.Name, free>>20, segment+1)
			}
		}
	}
	t.awaitProblem(h2, "wal_given_up", h3)
	await.Until(t.T, "an event reports the loss", func(ctx context.Context) error {
		if out, err := h2.PCP(ctx, "events"); !strings.Contains(out, "gave up the WAL") {
			return errors.Join(errors.New(out), err)
		}
		return nil
	})
}

// bringBackH3 switches h3 on, and waits until it has been rebuilt and no problem remains.
func (t *slotsTest) bringBackH3() {
	t.Helper()
	h1, h3 := t.in.Host("h1"), t.in.Host("h3")
	t.must(h3.SwitchOn())
	t.awaitValue(h3, "SELECT status FROM pg_stat_wal_receiver", "streaming")
	t.awaitHealthy(h1)
	if _, err := os.Stat(filepath.Join(h3.DataDir, "backup_label.old")); err != nil {
		t.Errorf("h3 was not started from a base backup (%v), want a rebuild", err)
	}
}
