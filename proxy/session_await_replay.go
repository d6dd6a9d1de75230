package proxy

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/consistency"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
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

// sampleWait is the state of a session whose read waits for a standby to catch up.
type sampleWait struct {
	since   int64 // monotonic time at which the current read began to wait; 0 if none is waiting
	timeout time.Duration
	running bool // true while awaitSamples is running, which can be for several reads in a row

	// The remaining fields matter only if Env.ReadsAllWrites is true.
	mark      uint64        // Sampler.Mark when the read began to wait
	lateAfter time.Duration // waiting time after which the standby counts as late
	mayLeave  bool          // true if the read goes to the primary as soon as the standby is late
}

// noteRound shortens the wait to consistency.MaxReplayWait if the given round of sampling has provided the
// primary's WAL position for the current read.
func (w *sampleWait) noteRound(round uint64) {
	if w.since == 0 || round <= w.mark {
		return
	}
	w.lateAfter = min(w.lateAfter, time.Duration(monotonic.Now()-w.since)+consistency.MaxReplayWait)
	if w.mayLeave {
		w.timeout = w.lateAfter
	}
}

// left returns how much longer the current read may wait, or the whole timeout if none is waiting.
func (w *sampleWait) left() time.Duration {
	if w.since == 0 {
		return w.timeout
	}
	return w.timeout - time.Duration(monotonic.Now()-w.since)
}

// beginSampleWait starts the timeout of a read that waits for a sample, unless it has started already. s.mu
// must be held.
func (s *clientSession) beginSampleWait() {
	w := &s.mu.sampleWait
	if w.since == 0 {
		w.since, w.timeout = monotonic.Now(), maxSampleWait
		if s.mu.servers == ([core.Standby + 1]*attachedConn{}) && s.env.LongPoolWait("") {
			w.timeout = maxSampleWaitPoolBusy
		}
		w.mark, w.lateAfter = s.env.Mark(), maxSampleWait
		w.mayLeave = s.env.awaitedStandby != "" && w.timeout == maxSampleWait
	}
	s.limitQueuedWait()
	if !w.running && !s.over() {
		w.running = true
		ctx := s.context()
		s.spawn(func() { s.awaitSamples(ctx) })
	}
}

// endSampleWait records that the read has stopped waiting, and tells other sessions if the standby was late.
// s.mu must be held.
func (s *clientSession) endSampleWait() {
	w, standby := &s.mu.sampleWait, s.env.awaitedStandby
	if sv := s.mu.servers[core.Standby]; standby == "" && sv != nil {
		standby = sv.serverConn.Backend // the read is in a transaction there
	}
	if now := monotonic.Now(); standby != "" && s.env.ReadsAllWrites() && now-w.since >= int64(w.lateAfter) {
		s.cluster.LateStandbys.Add(standby, now)
	}
	w.since, s.env.awaitedStandby = 0, ""
	s.limitQueuedWait()
}

// awaitSamples runs while reads wait for a standby to catch up. It lets the session's state machine retry the
// read after each new sample of WAL positions. After the read's timeout it tells the state machine to stop
// waiting. If the read still cannot proceed, it is retried only once per timeout, because many sessions may
// be waiting at the same time.
func (s *clientSession) awaitSamples(ctx context.Context) {
	w, late := &s.mu.sampleWait, false
	timer := time.NewTimer(maxSampleWait)
	defer timer.Stop()
	for waiting := true; waiting; {
		changed := s.cluster.Sampler.Changed()
		s.mu.Lock()
		if samples := s.env.Samples(); samples != nil {
			w.noteRound(samples.Round)
		}
		if timer.Reset(w.left()); late {
			changed = nil
			timer.Reset(w.timeout)
		}
		// Record progress, so that resumeInput retries the waiting read.
		s.noteProgress()
		s.mu.Unlock()
		select {
		case <-changed:
		case <-timer.C:
		case <-ctx.Done():
		}
		s.update(func() {
			if late = w.left() <= 0 || ctx.Err() != nil; late {
				s.mu.core.StopWaiting()
			}
			waiting = s.mu.core.Requests().Sample && !s.over() && ctx.Err() == nil
			w.running = waiting
		})
	}
}
