package proxy

// primaryPause holds the primary's name, and the reasons why sessions must not start new work there.
type primaryPause struct {
	primary string
	drain   uint64 // ID of the switchover that is draining the primary; 0 if none
	paused  bool
}

// announcePause makes all sessions recheck the cluster state when a pause or a switchover drain starts or
// ends, and when the primary changes. before is the result of the previous call.
func (u *Upstream) announcePause(before primaryPause) primaryPause {
	state := u.cluster.State()
	now := primaryPause{primary: state.Primary, paused: state.Paused != nil}
	if o := drainingSwitchover(state); o != nil {
		now.drain = o.ID
	}
	if now == before {
		return before
	}
	u.paused.Store(false)
	for _, s := range u.all() {
		s.recheck()
	}
	if now.drain != 0 {
		u.switchoverDrain.noteAllNotified(now.drain)
	}
	u.paused.Store(now.paused)
	return now
}

// Paused reports whether all sessions of this member have stopped starting new work on the primary because of
// a pause. running is the number of sessions that still have work in progress there.
func (u *Upstream) Paused() (paused bool, running int) {
	if !u.paused.Load() {
		return false, 0
	}
	for _, cs := range u.all() {
		cs.mu.Lock()
		if cs.onPrimary() {
			running++
		}
		cs.mu.Unlock()
	}
	return true, running
}
