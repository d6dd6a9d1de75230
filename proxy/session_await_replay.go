package proxy

import (
	"context"
	"time"
)

// maxSampleWait is how long a read waits for evidence that a standby has replayed everything the session has
// seen or written. The evidence is a sample of the servers' WAL positions. After this time the read goes to
// the primary. With 64 sessions saturating two cores, sampling and replay take less than 65 ms in 99 of 100
// cases.
const maxSampleWait = 100 * time.Millisecond

// maxSampleWaitPoolBusy is a longer limit on how long a read waits for a standby to catch up. It applies if
// the read would have to queue for a connection to the primary anyway. The session must hold no server
// connection, because other sessions could be waiting for it.
const maxSampleWaitPoolBusy = time.Second

// awaitSamples runs while a read waits for a standby to catch up. It lets the session's state machine retry
// the read after each new sample of WAL positions. After the timeout it tells the state machine to stop
// waiting. If the read still cannot proceed, it is retried only once per timeout, because many sessions may
// be waiting at the same time.
func (s *clientSession) awaitSamples(ctx context.Context, timeout time.Duration) {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	late := false
	for waiting := true; waiting; {
		changed := s.cluster.Sampler.Changed()
		if late {
			changed = nil
			timer.Reset(timeout)
		}
		s.mu.Lock()
		// Record progress, so that resumeInput retries the waiting read.
		s.noteProgress()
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
