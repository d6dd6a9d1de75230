package proxy

import (
	"slices"
	"sync"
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

// longSampleWait replaces maxSampleWait if the read would have to queue for a connection to the primary anyway, and the
// session holds no connection for which others could be waiting. It is also the limit for a read that must see all commits,
// because a primary that is slow to report its position would be as slow to run the read. Such a read leaves earlier if
// the delay is the standby's, unless a move could make its transaction fail.
const longSampleWait = time.Second

// sampleWait is the state of a session whose read waits for a standby to catch up.
type sampleWait struct {
	since   int64 // monotonic time at which the current read began to wait; 0 if none is waiting
	timeout time.Duration
	retryAt int64 // when the read is retried if it still waits after its timeout; 0 before that timeout
	listed  bool  // true while the session is among the sampleWaiters, which can be for several reads in a row
}

// followSampleWait begins, continues or ends the wait of a read for a sample, after a call into the core. s.mu must be held.
func (s *clientSession) followSampleWait(waits bool) {
	w, f := &s.mu.sampleWait, s.env.fresh
	if f != nil && f.requested.round != 0 {
		if waits {
			f.awaited = f.requested
		}
		f.requested = replayGoal{}
	}
	switch {
	case waits && w.since == 0:
		s.beginSampleWait()
	case !waits && w.since != 0:
		s.endSampleWait()
	case !waits:
		return
	}
	s.limitQueuedWait()
}

// beginSampleWait starts the timeout of a read that waits for a sample. s.mu must be held.
func (s *clientSession) beginSampleWait() {
	w, f := &s.mu.sampleWait, s.env.fresh
	w.since, w.timeout, w.retryAt = monotonic.Now(), maxSampleWait, 0
	poolBusy := s.mu.servers == ([core.Standby + 1]*attachedConn{}) && s.env.LongPoolWait("")
	fresh := f != nil && f.awaited.round != 0 && !f.primaryBehind
	if poolBusy || fresh || s.env.ReadsAllWrites() && s.mu.core.StaysOnStandby() {
		w.timeout = longSampleWait
	}
	if f != nil {
		f.lateAfter, f.mayLeave = 0, fresh && !poolBusy && !s.mu.core.StaysOnStandby()
	}
	if !w.listed {
		w.listed = true
		s.upstream.sampleWaiters.add(s)
	}
	s.examineSamples(w.since) // a sample may have arrived since the core looked
}

// endSampleWait records that the read has stopped waiting, and tells other sessions if the standby was late.
// s.mu must be held.
func (s *clientSession) endSampleWait() {
	w := &s.mu.sampleWait
	if f := s.env.fresh; f != nil && f.awaited.round != 0 {
		now := monotonic.Now()
		waited := time.Duration(now - w.since)
		if f.lateAfter != 0 && waited >= f.lateAfter && !s.env.Samples().HasCommits(f.awaited.standby, f.awaited.round) {
			s.cluster.LateStandbys.Add(f.awaited.standby, now)
		}
		f.series.Waited(now, waited)
		f.awaited = replayGoal{}
	}
	w.since = 0
}

// examineSamples makes the core retry the waiting read, unless the samples are known not to help it yet. s.mu must be held.
func (s *clientSession) examineSamples(now int64) {
	w, f, samples := &s.mu.sampleWait, s.env.fresh, s.env.Samples()
	if f == nil || f.awaited.round == 0 {
		s.noteProgress()
		return
	}
	switch {
	case f.lateAfter != 0:
	case samples != nil && samples.Round >= f.awaited.round: // from now on, only the standby delays the read
		s.cluster.Relief.Note(samples.Round, samples.Delay, f.batchTime)
		waited := time.Duration(now - w.since)
		if f.lateAfter = min(waited+consistency.ReplayWait(waited, f.batchTime), w.timeout); f.mayLeave {
			w.timeout = f.lateAfter
		}
	case f.mayLeave && (s.cluster.Sampler.Stalled() || !s.cluster.Availability().Leased()):
		w.timeout = 0
	}
	if samples.HasCommits(f.awaited.standby, f.awaited.round) {
		s.noteProgress()
	}
}

// attendSampleWait lets the waiting read continue if it can, and tells the core to stop waiting after the read's timeout.
// If the read still cannot proceed, it is retried only once per maxSampleWait, because many sessions may be waiting at the
// same time. It returns the monotonic time of the next timeout, or 0 if the session has left the sampleWaiters.
func (s *clientSession) attendSampleWait() (next int64) {
	s.locked(func() {
		w, now := &s.mu.sampleWait, monotonic.Now()
		if w.since == 0 || s.over() {
			w.listed = false
			return
		}
		if w.retryAt == 0 {
			s.examineSamples(now)
		}
		if next = max(w.since+int64(w.timeout), w.retryAt); next <= now {
			next = now + int64(maxSampleWait)
			w.retryAt = next
			s.mu.core.StopWaiting()
			s.noteProgress()
			s.flush()
		}
	})
	return next
}

// sampleWaiters holds the sessions whose reads wait for a sample. One goroutine attends to all of them, and runs only while
// there are any. The zero value is ready to use.
type sampleWaiters struct {
	mu struct {
		sync.Mutex
		added   []*clientSession // sessions that the goroutine has not seen yet
		running bool
	}
}

func (q *sampleWaiters) add(s *clientSession) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.mu.added = append(q.mu.added, s); !q.mu.running {
		q.mu.running = true
		go q.run(s.cluster.Sampler)
	}
}

// take appends the new sessions to waiting. If the result is empty, the goroutine must end.
func (q *sampleWaiters) take(waiting []*clientSession) []*clientSession {
	q.mu.Lock()
	defer q.mu.Unlock()
	waiting = append(waiting, q.mu.added...)
	clear(q.mu.added)
	q.mu.added, q.mu.running = q.mu.added[:0], len(waiting) > 0
	return waiting
}

// run attends to the waiting sessions after each sample, and at each timeout. No timeout is shorter than MinReplayWait, so
// sleeping for that long misses none of a session that is added meanwhile.
func (q *sampleWaiters) run(sampler Sampler) {
	timer := time.NewTimer(consistency.MinReplayWait)
	defer timer.Stop()
	var waiting []*clientSession
	for {
		changed := sampler.Changed()
		if waiting = q.take(waiting); len(waiting) == 0 {
			return
		}
		wakeAt := monotonic.Now() + int64(consistency.MinReplayWait)
		waiting = slices.DeleteFunc(waiting, func(s *clientSession) bool {
			next := s.attendSampleWait()
			if next != 0 {
				wakeAt = min(wakeAt, next)
			}
			return next == 0
		})
		timer.Reset(time.Duration(wakeAt - monotonic.Now()))
		select {
		case <-changed:
		case <-timer.C:
		}
	}
}
