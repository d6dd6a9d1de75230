package watchdog

import (
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// TestLeaderWithFullDiskStandsBack checks that a member that cannot store the Raft log reports the problem,
// is not reelected, and resumes after the disk is repaired.
func TestLeaderWithFullDiskStandsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		disks := g.slowDisks()
		g.start()
		old := g.leader()
		old.propose(configure("a"))
		term, _, _ := old.Leading()
		disks[old.name].full.Store(true)
		<-time.After(writeInterval + 2*time.Second)

		next := g.leader()
		if now, _, _ := next.Leading(); next == old || now != term+1 {
			t.Fatalf("%s leads in term %d, after %s in term %d", next.name, now, old.name, term)
		}
		if fault := next.Reports()[old.name].Fault; !strings.Contains(fault, "no space left on device") {
			t.Errorf("the leader is told %q", fault)
		}
		disks[old.name].full.Store(false)
		<-time.After(15 * time.Second) // Raft's longest back-off
		if fault := old.DiskFault(); fault != "" || !old.LeaseEnd().After(time.Now()) {
			t.Errorf("after the repair: fault %q, lease until %v", fault, old.LeaseEnd())
		}
	})
}

// TestTermAfterShutdown checks that a heartbeat with a new term, which Raft still handles after raft.db has been
// closed, is neither acknowledged nor taken for a failure of the disk.
func TestTermAfterShutdown(t *testing.T) {
	dir := t.TempDir()
	store, err := raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db"))
	if err != nil {
		t.Fatal(err)
	}
	if err := store.Close(); err != nil {
		t.Fatal(err)
	}
	started, ended, failed := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	close(started)
	terms := termStore{StableStore: store, fail: func(err error) { failed <- err }, dir: dir, started: started}
	go func() {
		defer close(ended)
		err := terms.SetUint64([]byte("CurrentTerm"), 3)
		t.Errorf("SetUint64 returned %v, want it to end the goroutine", err)
	}()
	select {
	case <-ended:
	case err := <-failed:
		t.Errorf("the member stops with %q, want it to continue", err)
	}
}
