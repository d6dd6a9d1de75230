package proxy

import (
	"sync"
	"sync/atomic"
)

// switchoverDrain tracks the sessions that still have work in progress on the primary while a switchover
// waits for them.
type switchoverDrain struct {
	done  atomic.Uint64 // ID of the last switchover that is completely drained
	nudge func()        // called when done changes

	mu struct {
		sync.Mutex
		id          uint64 // ID of the switchover that the other fields describe
		allNotified bool   // true after every session has been informed of the drain
		running     map[*clientSession]struct{}
	}
}

func newSwitchoverDrain(nudge func()) *switchoverDrain {
	d := &switchoverDrain{nudge: nudge}
	d.mu.running = make(map[*clientSession]struct{})
	return d
}

// note records whether session s has work in progress during the drain for switchover id. A session that has
// released its connections counts as finished, whatever its core reports. s.mu must be held.
func (d *switchoverDrain) note(id uint64, s *clientSession, running bool) {
	d.change(id, func() {
		if running && s.mu.stage < stageReleased {
			d.mu.running[s] = struct{}{}
		} else {
			delete(d.mu.running, s)
		}
	})
}

// noteAllNotified records that every existing session has been informed of the drain. Sessions that start
// later begin no work on the primary.
func (d *switchoverDrain) noteAllNotified(id uint64) {
	d.change(id, func() { d.mu.allNotified = true })
}

// sessionEnded removes a session that has ended from the current drain.
func (d *switchoverDrain) sessionEnded(s *clientSession) {
	d.mu.Lock()
	id := d.mu.id
	d.mu.Unlock()
	if id != 0 {
		d.change(id, func() { delete(d.mu.running, s) })
	}
}

// change applies f to the drain state of switchover id, and publishes the result if the drain is complete. It
// does nothing if a later switchover has started.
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
