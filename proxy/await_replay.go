package proxy

import (
	"context"
	"time"
)

// maxSampleWait is how long a read waits for a sample of WAL positions to show that a standby has replayed
// everything the session has seen or written. After that the read goes to the primary. With 64 sessions
// saturating two cores, sampling and replay take less than 65 ms in 99 of 100 cases.
const maxSampleWait = 100 * time.Millisecond

// maxSampleWaitPoolBusy replaces maxSampleWait if the read would also have to queue for a connection to the
// primary, and the session holds no server connection that other sessions could be waiting for.
const maxSampleWaitPoolBusy = time.Second

// awaitSamples makes the session core check each new sample of WAL positions until it stops waiting or the
// timeout expires. If the core still has to wait after that, it checks only once per timeout, because many
// sessions may be waiting at the same time.
func (s *clientSession) awaitSamples(ctx context.Context, timeout time.Duration) {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	late := false
	for waiting := true; waiting; {
		changed := s.shared.sampler.Changed()
		if late {
			changed = nil
			timer.Reset(timeout)
		}
		s.mu.Lock()
		s.noteProgress() // resumeInput passes the waiting read to the session core again
		s.mu.Unlock()
		select {
		case <-changed:
		case <-timer.C:
			late = true
		case <-ctx.Done():
			late = true
		}
		s.update(func() {
			if late {
				s.mu.core.StopWaiting()
			}
			waiting = s.mu.core.Requests().Sample && !s.over() && ctx.Err() == nil
			s.mu.sampling = waiting
		})
	}
}
