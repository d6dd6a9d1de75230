package watchdog

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/pgproxy/pgproxy/internal/testing/recorded"
)

// TestRecordedDataDirsReplay checks that the files of each release lead to exactly the state that this release computed
// from them. The member h1 replays its log from the first entry, and h2 from a snapshot that precedes the switchover.
func TestRecordedDataDirsReplay(t *testing.T) {
	recorded.ForEach(t, func(t *testing.T, c recorded.Cluster) {
		for name, wantSnapshot := range map[string]bool{"h1": false, "h2": true} {
			n := openRecorded(t, c.DataDir(name))
			first, err := n.store.FirstIndex()
			if err != nil {
				t.Fatal(err)
			}
			if needsSnapshot := first > 1; needsSnapshot != wantSnapshot {
				t.Errorf("the log of %s begins at entry %d, want a compacted log: %t", name, first, wantSnapshot)
			}
			state, _, err := n.finalState()
			if err != nil {
				t.Fatalf("replay the log of %s: %v", name, err)
			}
			if state.Primary != "h3" || state.Timeline != 2 {
				t.Errorf("%s has the primary %q on timeline %d, want h3 on timeline 2", name, state.Primary, state.Timeline)
			}
			if got := encodeState(t, &state); !reflect.DeepEqual(stateFields(t, got), stateFields(t, c.State)) {
				t.Errorf("state of %s:\n got %s\nwant %s", name, got, c.State)
			}
		}
	})
}

// TestRecordedDataDirsStart starts three members on the files of each release. It does not compare the level, the epoch
// and the events, which a new leader may change.
func TestRecordedDataDirsStart(t *testing.T) {
	recorded.ForEach(t, func(t *testing.T, c recorded.Cluster) {
		synctest.Test(t, func(t *testing.T) {
			names := []string{"h1", "h2", "h3"}
			g := newGroup(t, names...)
			for i, name := range names {
				g.cfg.Members[i].Address = fmt.Sprintf("10.77.0.1%d:9000", i+1)
				if err := os.CopyFS(g.members[name].dir, os.DirFS(c.DataDir(name))); err != nil {
					t.Fatal(err)
				}
			}
			// The member h3 outlived the others, so its log may end with uncommitted entries. It starts after the election.
			g.start("h1", "h2")
			g.leader()
			g.start("h3")
			want := stateFields(t, c.State)
			for name, m := range g.members {
				g.until(name+" has applied the log", func() bool {
					select {
					case <-m.Ready():
						return true
					default:
						return false
					}
				})
				got := stateFields(t, encodeState(t, m.State()))
				for _, key := range []string{"primary", "timeline", "system_id", "backends", "history", "reigns", "changes", "guarantee", "shared"} {
					if !reflect.DeepEqual(got[key], want[key]) {
						t.Errorf("%s in the state of %s:\n got %v\nwant %v", key, name, got[key], want[key])
					}
				}
			}
		})
	})
}

// openRecorded opens the Raft log and the snapshots in dir, without starting Raft.
func openRecorded(t *testing.T, dir string) *node {
	t.Helper()
	snapshots, err := raft.NewFileSnapshotStore(dir, 2, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	store, err := raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	return &node{store: store, snapshots: snapshots}
}

// stateFields parses an encoded state without package cluster, so that only the order of its keys is lost.
func stateFields(t *testing.T, state []byte) (fields map[string]any) {
	t.Helper()
	d := json.NewDecoder(bytes.NewReader(state))
	d.UseNumber()
	if err := d.Decode(&fields); err != nil {
		t.Fatal(err)
	}
	return fields
}
