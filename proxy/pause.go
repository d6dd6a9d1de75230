package proxy

// primaryPause is why nothing new begins on the primary.
type primaryPause struct {
	drain  uint64 // ID of the switchover; 0 none
	paused bool
}

// yield tells every session when nothing new is to begin on the primary, or it may
// again. before is what it returned last.
func (sh *sessions) announcePause(before primaryPause) primaryPause {
	state := sh.cluster.State()
	now := primaryPause{paused: state.Paused != nil}
	if o := drainingSwitchover(state); o != nil {
		now.drain = o.ID
	}
	if now == before {
		return before
	}
	sh.paused.Store(false)
	for _, s := range sh.all() {
		s.recheck()
	}
	if now.drain != 0 {
		sh.switchoverDrain.noteAllNotified(now.drain)
	}
	sh.paused.Store(now.paused)
	return now
}

// Paused tells whether the primary is paused here, so that no session begins anything on
// the primary, and in how many something still runs there.
func (s *Server) Paused() (paused bool, running int) {
	if !s.sessions.paused.Load() {
		return false, 0
	}
	for _, cs := range s.sessions.all() {
		cs.mu.Lock()
		if cs.onPrimary() {
			running++
		}
		cs.mu.Unlock()
	}
	return true, running
}
