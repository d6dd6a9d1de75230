package watchdog

import (
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// maxSnapshot is the maximum size of a snapshot, in bytes. A typical cluster state takes a few kilobytes.
const maxSnapshot = 16 << 20

// fsm implements raft.FSM for the cluster state. Raft calls it from a single goroutine.
type fsm struct {
	publish func(cluster.State)
	skips   func() // called before a snapshot is published; may be nil
	state   func() *cluster.State
	fail    func(error) // makes Run return the error
	// halted is set when a log entry or snapshot arrives that this version does not understand. No further
	// entries are applied after that.
	halted atomic.Bool
}

// applyResult is the result of applying one Raft log entry.
type applyResult struct {
	state cluster.State
	err   error
}

// Apply implements raft.FSM. If this version does not understand the entry, Apply stops the member and
// ignores all later entries, because skipping one would make the members' states diverge.
func (f *fsm) Apply(entry *raft.Log) any {
	if f.halted.Load() {
		return applyResult{err: errors.New("the Raft log has an earlier entry that this version of pgproxy does not understand")}
	}
	c, err := cluster.DecodeCommand(entry.Data)
	if err != nil {
		return f.halt(fmt.Errorf("apply Raft log entry %d: %w", entry.Index, err))
	}
	next, err := cluster.Apply(*f.state(), c)
	if errors.Is(err, cluster.ErrUnknown) {
		return f.halt(fmt.Errorf("apply Raft log entry %d: %w", entry.Index, err))
	}
	if was := f.state(); err == nil && (next.Epoch != was.Epoch || next.Outbox != was.Outbox || !next.Marks.Equal(was.Marks)) {
		f.publish(next)
	}
	return applyResult{state: next, err: err}
}

func (f *fsm) halt(err error) applyResult {
	f.halted.Store(true)
	f.fail(fmt.Errorf("the stored cluster state is damaged or was written by a newer version of pgproxy: %w", err))
	return applyResult{err: err}
}

// Snapshot implements raft.FSM.
func (f *fsm) Snapshot() (raft.FSMSnapshot, error) {
	if f.halted.Load() {
		return nil, errors.New("the Raft log has an entry that this version of pgproxy does not understand")
	}
	return snapshot{*f.state()}, nil
}

// Restore implements raft.FSM.
func (f *fsm) Restore(from io.ReadCloser) error {
	data, err := io.ReadAll(io.LimitReader(from, maxSnapshot+1))
	if err == nil && len(data) > maxSnapshot {
		err = fmt.Errorf("the Raft snapshot is longer than %d bytes", maxSnapshot)
	}
	if err != nil {
		return fmt.Errorf("read snapshot: %w", err)
	}
	s, err := cluster.DecodeState(data)
	if err != nil {
		return f.halt(fmt.Errorf("snapshot: %w", err)).err
	}
	if f.skips != nil {
		f.skips()
	}
	f.publish(s)
	return nil
}

// snapshot is an immutable cluster state that implements raft.FSMSnapshot.
type snapshot struct{ state cluster.State }

// Persist implements raft.FSMSnapshot.
func (s snapshot) Persist(sink raft.SnapshotSink) error {
	data, err := cluster.EncodeState(s.state)
	if err == nil {
		_, err = sink.Write(data)
	}
	if err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

// Release implements raft.FSMSnapshot.
func (snapshot) Release() {}
