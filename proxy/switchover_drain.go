package proxy

import (
	"sync"
	"sync/atomic"
)

// switchoverDrain knows which sessions have something running on the primary of a switchover
// that waits for its end.
type switchoverDrain struct {
	done  atomic.Uint64 // ID of the last operation for which nothing runs any more
	nudge func()        // done has changed

	mu struct {
		sync.Mutex
		id          uint64 // of the operation that the rest is about
		allNotified bool   // every session has been told
		running     map[*clientSession]struct{}
	}
}

func newSwitchoverDrain(nudge func()) *switchoverDrain {
	d := &switchoverDrain{nudge: nudge}
	d.mu.running = make(map[*clientSession]struct{})
	return d
}

// note tells whether a session has something running, of those that have been told. The session's lock is held:
// one that has ended has nothing, whatever its core says.
func (d *switchoverDrain) note(id uint64, s *clientSession, running bool) {
	d.change(id, func() {
		if running && s.mu.stage < stageReleased {
			d.mu.running[s] = struct{}{}
		} else {
			delete(d.mu.running, s)
		}
	})
}

// noteAllTold tells that every session has been told. One that was not there yet begins
// nothing.
func (d *switchoverDrain) noteAllNotified(id uint64) {
	d.change(id, func() { d.mu.allNotified = true })
}

// sessionEnded tells that a session has ended.
func (d *switchoverDrain) sessionEnded(s *clientSession) {
	d.mu.Lock()
	id := d.mu.id
	d.mu.Unlock()
	if id != 0 {
		d.change(id, func() { delete(d.mu.running, s) })
	}
}

// change makes one change to what is known of an operation, unless a later one has
// begun.
func (d *switchoverDrain) change(id uint64, f func()) {
	d.mu.Lock()
	if id < d.mu.id {
		d.mu.Unlock()
		return
	}
	if id > d.mu.id {
		d.mu.id, d.mu.allNotified = id, false
		clear(d.mu.running)
	}
	f()
	ended := d.mu.allNotified && len(d.mu.running) == 0
	d.mu.Unlock()
	if ended && d.done.Swap(id) != id {
		d.nudge()
	}
}
