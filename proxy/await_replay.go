package proxy

import (
	"context"
	"time"
)

// maxSampleWait is how long a read waits for a sample which shows that a standby has replayed what the
// session has seen or written. Then it goes to the primary. Where 64 sessions keep every core busy, 99 of
// 100 samples with their replay take less than 65 ms (measured on two cores).
const maxSampleWait = 100 * time.Millisecond

// maxCrowdWait replaces maxSampleWait if the read would have to wait for the primary, too, and the
// session holds nothing that others wait for.
const maxSampleWaitPoolBusy = time.Second

// awaitSamples has the core check each new sample until it stops waiting or bound is over. If it must
// wait on after that it checks once per bound, since many sessions may do the same.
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
		s.noteProgress() // goOn asks again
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
