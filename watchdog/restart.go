package watchdog

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// restart asks Run to stop Raft, change data_dir and start Raft again.
type restart struct {
	change func(stopped *node) error
	done   chan error // receives the result of change; capacity 1
}

// restartRaft calls change while Raft is stopped and its files are closed, and returns the result.
func (w *Watchdog) restartRaft(ctx context.Context, change func(stopped *node) error) error {
	r := &restart{change, make(chan error, 1)}
	select {
	case w.restarts <- r:
		return <-r.done
	case <-ctx.Done():
		return ctx.Err()
	}
}

// requestRestart is like restartRaft, but does not wait for the result. It is for the goroutines that Run waits
// for before it makes the change.
func (w *Watchdog) requestRestart(ctx context.Context, change func(stopped *node) error) {
	select {
	case w.restarts <- &restart{change, make(chan error, 1)}:
	case <-ctx.Done():
	}
}

// openFiles reopens the files of a stopped node. The caller must close the store of the result.
func (w *Watchdog) openFiles(stopped *node) (*node, error) {
	store, err := raftboltdb.New(raftboltdb.Options{Path: filepath.Join(w.deps.DataDir, "raft.db"), BoltOptions: &bbolt.Options{Timeout: openTimeout}})
	if err != nil {
		return nil, fmt.Errorf("open data_dir: %w", err)
	}
	return &node{id: stopped.id, raft: stopped.raft, store: store, snapshots: stopped.snapshots}, nil
}

// finalState applies the whole Raft log to the latest snapshot, including entries that are not known to be
// committed. It also returns the index and the term of the last entry.
func (n *node) finalState() (state cluster.State, last raft.Log, err error) {
	var failed error
	f := &fsm{publish: func(s cluster.State) { state = s }, state: func() *cluster.State { return &state }, fail: func(err error) { failed = err }}
	snapshots, err := n.snapshots.List()
	if err != nil {
		return state, last, err
	}
	if len(snapshots) > 0 {
		meta, data, err := n.snapshots.Open(snapshots[0].ID)
		if err != nil {
			return state, last, err
		}
		if err := errors.Join(f.Restore(data), data.Close()); err != nil {
			return state, last, err
		}
		last.Index, last.Term = meta.Index, meta.Term
	}
	end, err := n.store.LastIndex()
	for err == nil && failed == nil && last.Index < end {
		var entry raft.Log
		if err = n.store.GetLog(last.Index+1, &entry); err == nil && entry.Type == raft.LogCommand {
			f.Apply(&entry)
		}
		last = entry
	}
	return state, last, errors.Join(err, failed)
}

// replaceLog replaces the Raft log by a snapshot of s in which this server is the only voter. The snapshot holds
// the state, the voters and the cluster ID, so a crash leaves either the old cluster or the new one.
// raft.RecoverCluster could not change all three at once.
func (n *node) replaceLog(s cluster.State) error {
	_, last, err := n.finalState()
	if err != nil {
		return err
	}
	var c raft.Configuration
	for _, server := range n.servers() {
		if server.Suffrage = raft.Nonvoter; string(server.ID) == n.id {
			server.Suffrage = raft.Voter
		}
		c.Servers = append(c.Servers, server)
	}
	_, encoder := raft.NewInmemTransport("")
	sink, err := n.snapshots.Create(raft.SnapshotVersionMax, last.Index+1, last.Term, c, last.Index+1, encoder)
	if err != nil {
		return err
	}
	if err := (snapshot{s}).Persist(sink); err != nil {
		return err
	}
	return n.store.DeleteRange(0, last.Index)
}

// These directories in data_dir receive the Raft files of a cluster that the member has left.
const (
	leavingDir = "former.new" // exists only while the files are being moved
	formerDir  = "former"
)

// setFilesAside moves the Raft files to formerDir, so that the member starts with an empty data_dir.
func setFilesAside(dataDir string) error {
	if err := os.Mkdir(filepath.Join(dataDir, leavingDir), 0o700); err != nil {
		return fmt.Errorf("write data_dir: %w", err)
	}
	return finishSettingAside(dataDir)
}

// finishSettingAside completes setFilesAside, also after a crash. It does nothing if no move has begun.
func finishSettingAside(dataDir string) error {
	leaving, former := filepath.Join(dataDir, leavingDir), filepath.Join(dataDir, formerDir)
	if _, err := os.Stat(leaving); err != nil {
		return nil
	}
	for _, name := range []string{"raft.db", "snapshots"} {
		if err := os.Rename(filepath.Join(dataDir, name), filepath.Join(leaving, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("write data_dir: %w", err)
		}
	}
	if err := errors.Join(os.RemoveAll(former), os.Rename(leaving, former)); err != nil {
		return fmt.Errorf("write data_dir: %w", err)
	}
	return nil
}

// stampedLog is a raft.LogStore that records when this member wrote each entry. Raft itself records the time
// on the leader's clock.
type stampedLog struct {
	raft.LogStore
	last atomic.Pointer[time.Time]
}

func newStampedLog(store raft.LogStore) *stampedLog {
	l := &stampedLog{LogStore: store}
	var entry raft.Log
	// An empty log leaves the zero time. NewRaft reports a log that cannot be read.
	if index, err := store.LastIndex(); err == nil && index > 0 {
		_ = store.GetLog(index, &entry)
	}
	l.last.Store(&entry.AppendedAt)
	return l
}

// StoreLog implements raft.LogStore.
func (l *stampedLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore.
func (l *stampedLog) StoreLogs(entries []*raft.Log) error {
	now := time.Now()
	stamped := make([]*raft.Log, len(entries))
	for i, entry := range entries {
		own := *entry
		own.AppendedAt, stamped[i] = now, &own
	}
	l.last.Store(&now)
	return l.LogStore.StoreLogs(stamped)
}
