package proxy

import "testing"

// TestDrainsOfAnEndedSession checks that a session that has ended does not block a switchover, even if a
// stale report of its activity arrives afterwards.
func TestDrainsOfAnEndedSession(t *testing.T) {
	d := newSwitchoverDrain(func() {})
	ended, running := &clientSession{}, &clientSession{}
	ended.mu.stage = stageReleased
	d.sessionEnded(ended)
	d.note(1, ended, true)
	d.note(1, running, true)
	d.noteAllNotified(1)
	if d.done.Load() != 0 {
		t.Error("done while a session has something running")
	}
	d.note(1, ended, true)
	d.sessionEnded(running)
	if d.done.Load() != 1 {
		t.Error("not done after the end of all sessions")
	}
}
