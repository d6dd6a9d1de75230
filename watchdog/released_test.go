package watchdog

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// A release names the files in testdata that a released version has written. The tests replay its last member's log.
type release struct {
	dir     string
	members []string
	address string // format of a member's stored address, for its number
}

func forEachRelease(t *testing.T, test func(*testing.T, release)) {
	for _, r := range []release{
		{"level7", []string{"node1", "node2", "w"}, "192.168.100.20%d:9000"},
		{"level8", []string{"h1", "h2", "h3"}, "10.77.0.1%d:9000"},
		{"level9", []string{"h1", "h2", "w1"}, "10.77.0.1%d:9000"},
		{"level10", []string{"h1", "h2", "h3"}, "10.77.0.1%d:9000"},
		{"level11", []string{"h1", "h2", "h3"}, "10.77.0.1%d:9000"},
		{"level12", []string{"h1", "h2", "h3"}, "10.77.0.1%d:9000"},
	} {
		t.Run(r.dir, func(t *testing.T) { test(t, r) })
	}
}

// TestReleasedLogReplays checks that each entry of a released version's Raft log leads to the state that this version had.
// Otherwise old and new members would disagree during a rolling upgrade. See the README files in testdata.
func TestReleasedLogReplays(t *testing.T) { forEachRelease(t, testReleasedLogReplays) }

func testReleasedLogReplays(t *testing.T, r release) {
	commands, states := r.commands(t), r.states(t)
	if len(commands) != len(states) {
		t.Fatalf("%d commands and %d states", len(commands), len(states))
	}
	f := newTestFSM(t)
	for i, entry := range commands {
		f.Apply(entry)
		if got := encodeState(t, f.state()); !bytes.Equal(got, states[i]) {
			t.Fatalf("state after entry %d, %s:\n got %s\nwant %s", entry.Index, entry.Data, got, states[i])
		}
	}
}

// TestReleasedSnapshotsRestore checks that a member that starts from a released version's snapshot, taken
// after any entry, reaches the same states as that version.
func TestReleasedSnapshotsRestore(t *testing.T) { forEachRelease(t, testReleasedSnapshotsRestore) }

func testReleasedSnapshotsRestore(t *testing.T, r release) {
	commands, states := r.commands(t), r.states(t)
	last := states[len(states)-1]
	for i, snapshot := range states {
		f := newTestFSM(t)
		if err := f.Restore(io.NopCloser(bytes.NewReader(snapshot))); err != nil {
			t.Fatalf("snapshot after entry %d: %v", commands[i].Index, err)
		}
		for _, entry := range commands[i+1:] {
			f.Apply(entry)
		}
		if got := encodeState(t, f.state()); !bytes.Equal(got, last) {
			t.Fatalf("last state, from a snapshot after entry %d:\n got %s\nwant %s", commands[i].Index, got, last)
		}
	}
}

// TestReleasedStateIsRaised checks that raising the state to the newest format level, at the end of a rolling
// upgrade, keeps the problems, events and history.
func TestReleasedStateIsRaised(t *testing.T) { forEachRelease(t, testReleasedStateIsRaised) }

func testReleasedStateIsRaised(t *testing.T, r release) {
	states := r.states(t)
	before, err := cluster.DecodeState(states[len(states)-1])
	if err != nil {
		t.Fatal(err)
	}
	after, err := cluster.Apply(before, cluster.Command{Kind: cluster.KindFormat, Format: cluster.Format, At: time.Now()})
	if err != nil {
		t.Fatal(err)
	}
	after.Format, after.Epoch, after.Events = before.Format, before.Epoch, after.Events[:len(before.Events)]
	if got, want := encodeState(t, &after), encodeState(t, &before); !bytes.Equal(got, want) {
		t.Errorf("state without the new level and its event:\n got %s\nwant %s", got, want)
	}
}

// TestReleasedDataDirsOpen starts three members on the released version's files. Their leader only raises the level.
func TestReleasedDataDirsOpen(t *testing.T) { forEachRelease(t, testReleasedDataDirsOpen) }

func testReleasedDataDirsOpen(t *testing.T, r release) {
	states := r.states(t)
	stored, err := cluster.DecodeState(states[len(states)-1])
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		g := r.group(t)
		g.start()
		events := g.leader().State().Events
		raise := raiseToMinFormat()
		raise.At = events[len(events)-1].At
		raised, err := cluster.Apply(stored, raise)
		if err != nil {
			t.Fatal(err)
		}
		for name, m := range g.members {
			g.until(name+" has applied the log", func() bool {
				select {
				case <-m.Ready():
					return true
				default:
					return false
				}
			})
			raised.Marks = m.State().Marks // The new leader records its lease.
			if got, want := encodeState(t, m.State()), encodeState(t, &raised); !bytes.Equal(got, want) {
				t.Errorf("state of %s:\n got %s\nwant %s", name, got, want)
			}
		}
	})
}

// group returns the stopped members of the release, with their files.
func (r release) group(t *testing.T) *group {
	g := newGroup(t, r.members...)
	for i, name := range r.members {
		g.cfg.Members[i].Address = fmt.Sprintf(r.address, i+1)
		r.unpackRaftDB(t, name, g.members[name].dir)
	}
	return g
}

// newTestFSM returns a state machine with an empty state.
func newTestFSM(t *testing.T) *fsm {
	var state cluster.State
	return &fsm{
		publish: func(s cluster.State) { state = s },
		state:   func() *cluster.State { return &state },
		fail:    func(err error) { t.Error(err) },
	}
}

func encodeState(t *testing.T, s *cluster.State) []byte {
	t.Helper()
	data, err := cluster.EncodeState(*s)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// commands returns the entries of the stored log that hold a command.
func (r release) commands(t *testing.T) []*raft.Log {
	t.Helper()
	store, err := raftboltdb.NewBoltStore(r.unpackRaftDB(t, r.members[2], memoryDir(t)))
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	last, err := store.LastIndex()
	if err != nil {
		t.Fatal(err)
	}
	var commands []*raft.Log
	for index := uint64(1); index <= last; index++ {
		entry := new(raft.Log)
		if err := store.GetLog(index, entry); err != nil {
			t.Fatal(err)
		}
		if entry.Type == raft.LogCommand {
			commands = append(commands, entry)
		}
	}
	return commands
}

// states returns the encoded state after each command.
func (r release) states(t *testing.T) [][]byte {
	t.Helper()
	return bytes.Split(bytes.TrimSpace(r.read(t, "states.jsonl.gz")), []byte("\n"))
}

// unpackRaftDB writes the stored raft.db of a member into dir and returns its path.
func (r release) unpackRaftDB(t *testing.T, member, dir string) string {
	t.Helper()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "raft.db")
	if err := os.WriteFile(path, r.read(t, member+".raft.db.gz"), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// read returns the uncompressed contents of a file of the release.
func (r release) read(t *testing.T, name string) []byte {
	t.Helper()
	packed, err := os.ReadFile(filepath.Join("testdata", r.dir, name))
	if err != nil {
		t.Fatal(err)
	}
	unpacked, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		t.Fatal(err)
	}
	data, err := io.ReadAll(unpacked)
	if err != nil {
		t.Fatal(err)
	}
	return data
}
