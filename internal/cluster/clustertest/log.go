// Package clustertest provides an in-memory replacement for the Raft log, for use in tests.
package clustertest

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/notify"
)

// Log holds a cluster state and applies commands to it one at a time.
type Log struct {
	state atomic.Pointer[cluster.State]

	mu      sync.Mutex // serializes calls of Propose
	changed notify.Notifier
}

// NewLog returns a Log with the initial state s.
func NewLog(s cluster.State) *Log {
	l := &Log{}
	l.state.Store(&s)
	return l
}

// Propose applies c after all previously proposed commands and returns the resulting state. If ctx is done or
// Apply fails, it returns that error and the state is unchanged.
func (l *Log) Propose(ctx context.Context, c cluster.Command) (cluster.State, error) {
	if err := ctx.Err(); err != nil {
		return cluster.State{}, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	old := l.state.Load()
	next, err := cluster.Apply(*old, c)
	if err != nil || next.Epoch == old.Epoch && c.Kind != cluster.KindMarks {
		return next, err
	}
	if l.state.Store(&next); next.Epoch != old.Epoch {
		l.changed.Notify()
	}
	return next, nil
}

// State returns the current state. The caller must not modify it.
func (l *Log) State() *cluster.State { return l.state.Load() }

// Changed returns a channel that is closed at the next change of the state. A caller that calls Changed
// before State misses no change.
func (l *Log) Changed() <-chan struct{} { return l.changed.Next() }
