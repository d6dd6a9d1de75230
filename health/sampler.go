package health

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/notify"
)

const (
	minSampleGap     = 10 * time.Millisecond  // time between the starts of two samples of a backend, without Hurry
	samplePollWindow = 2 * time.Second        // how long a lagging standby is polled after the last Request
	reconnectDelay   = 500 * time.Millisecond // wait after a failed attempt to connect

	// For hurryWindow after a call of Hurry, a standby that lacks commits is polled once per hurriedSampleGap.
	hurriedSampleGap = time.Millisecond
	hurryWindow      = 250 * time.Millisecond

	// sampleTimeouts is the time limit for a sample and its login, in units of health.timeout. If a busy primary made
	// them fail, it would get all the reads, and stay busy.
	sampleTimeouts = 10

	stalledAfter = time.Second // see Stalled
)

// Sampler reads WAL positions on demand. All sessions share it. Each sample of the primary is a numbered
// round. Probes of the primary take numbers from the same sequence (vitals.go).
//
// After a session has received the response to a write, it calls Mark and then Request. A sample whose Round
// is greater than the mark was taken after that response, so its LSN covers the write. The write is visible
// on any standby that has replayed that LSN on the same timeline.
//
// A standby's position is discarded when a closed connection or a probe shows that the standby may have
// restarted, or that the address leads to another server.
type Sampler struct {
	connector    connector
	timeout      atomic.Int64 // time.Duration that limits one sample
	conn         ConnConfig
	primary      PrimaryFunc
	requestProbe func(backend string)
	readers      atomic.Pointer[[]*positionReader] // one for each backend; the slice is immutable

	begin     time.Time
	requested atomic.Int64  // time of the last Request, in nanoseconds since begin
	round     atomic.Uint64 // number of the last round; incremented before its query is sent
	stallsAt  atomic.Int64  // time from which Stalled is true, in nanoseconds since begin; 0 after a successful round
	samples   atomic.Pointer[cluster.Samples]

	mu struct {
		sync.Mutex // serializes writes to samples and positionReader.generation
		history    sampleHistory
	}
	changed  notify.Notifier // notified when samples is replaced
	replaced notify.Notifier // notified when readers is replaced
}

func newSampler(timeout time.Duration, backends []Target, conn ConnConfig, primary PrimaryFunc, requestProbe func(string)) *Sampler {
	s := &Sampler{conn: conn, primary: primary, requestProbe: requestProbe, begin: time.Now()}
	s.samples.Store(&cluster.Samples{})
	s.requested.Store(int64(-samplePollWindow)) // start without a recent request
	s.readers.Store(new([]*positionReader))
	s.configure(timeout, backends)
	return s
}

// configure replaces the timeout and the set of sampled backends.
func (s *Sampler) configure(timeout time.Duration, backends []Target) {
	s.timeout.Store(int64(sampleTimeouts * timeout))
	old, next := *s.readers.Load(), []*positionReader(nil)
	for _, t := range backends {
		i := slices.IndexFunc(old, func(a *positionReader) bool { return a.target == t })
		if i >= 0 {
			next = append(next, old[i])
		} else {
			next = append(next, &positionReader{s: s, target: t, name: t.Name, wake: make(chan struct{}, 1), hasten: notify.NewSignal()})
		}
	}
	s.readers.Store(&next)
	for _, a := range old {
		if !slices.Contains(next, a) {
			s.drop(a)
		}
	}
	s.replaced.Notify()
}

// Mark returns the number of sampling rounds started so far. Any round with a higher number queries the
// primary after this call.
func (s *Sampler) Mark() uint64 { return s.round.Load() }

// Samples returns the latest WAL positions. The caller must compare the Timeline fields, because a standby
// may be on another timeline than the primary. The value is shared and must not be modified.
func (s *Sampler) Samples() *cluster.Samples { return s.samples.Load() }

// Changed returns a channel that is closed when the result of Samples next changes.
func (s *Sampler) Changed() <-chan struct{} { return s.changed.Next() }

// Request starts a new sampling round in the background, with a number higher than any earlier result of
// Mark. It never blocks. Requests that arrive before the round starts share it.
func (s *Sampler) Request() {
	s.requested.Store(int64(time.Since(s.begin)))
	for _, a := range *s.readers.Load() {
		a.notify()
	}
}

// Hurry is Request for a read that waits until the named standby has the commits of a round. That round starts at once,
// unless it has started already or must follow the one in progress. It never blocks.
func (s *Sampler) Hurry(standby string, round uint64) {
	now := time.Since(s.begin)
	s.requested.Store(int64(now))
	primary, _ := s.primary()
	for _, a := range *s.readers.Load() {
		switch {
		case a.name == primary && a.sent.Load() < round:
			a.hasten.Set()
		case a.name == standby:
			if a.hurriedUntil.Store(int64(now + hurryWindow)); behind(s.Samples(), standby) {
				a.notify()
			}
		}
	}
}

// Stalled reports whether waiting for a round is probably in vain, because the last one has failed, or the current one has
// lasted for stalledAfter. It then also requests a round, whose success ends that state.
func (s *Sampler) Stalled() bool {
	at := s.stallsAt.Load()
	if at == 0 || time.Since(s.begin) < time.Duration(at) {
		return false
	}
	s.Request()
	return true
}

// CloseIdle closes the sampler's connections if no sample has been requested for the given time. The next
// Request opens new ones. The standbys' positions are discarded, because only an open connection shows that a
// standby has not restarted. CloseIdle does not block.
func (s *Sampler) CloseIdle(unused time.Duration) {
	if time.Since(s.begin)-time.Duration(s.requested.Load()) < max(unused, samplePollWindow) {
		return
	}
	for _, a := range *s.readers.Load() {
		if a.connected.Load() {
			s.invalidate(a.name)
		}
	}
}

// run runs one positionReader for each backend until ctx ends.
func (s *Sampler) run(ctx context.Context) {
	runEach(ctx, (*positionReader).run, &s.replaced, func() []*positionReader { return *s.readers.Load() })
}

// recentlyRequested reports whether Request was called within the last samplePollWindow.
func (s *Sampler) recentlyRequested() bool {
	return time.Since(s.begin)-time.Duration(s.requested.Load()) < samplePollWindow
}

// invalidate discards the replay position of a backend that may have restarted. A restarted standby can be at
// an earlier position than before.
func (s *Sampler) invalidate(backend string) {
	for _, a := range *s.readers.Load() {
		if a.name == backend {
			s.drop(a)
			a.notify() // wake the reader so that it closes its connection
		}
	}
}

// drop discards the replay position that the reader has published. The reader closes its connection the next
// time it wakes.
func (s *Sampler) drop(a *positionReader) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a.generation++
	s.update(func(n *cluster.Samples) { n.Replayed = without(n.Replayed, a.name) })
}

// withdraw discards the replay position of a backend, but lets its reader keep the connection.
func (s *Sampler) withdraw(backend string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.update(func(n *cluster.Samples) { n.Replayed = without(n.Replayed, backend) })
}

// update applies change to a copy of the samples and publishes the copy. The caller holds s.mu.
func (s *Sampler) update(change func(*cluster.Samples)) {
	next := *s.samples.Load()
	change(&next)
	s.samples.Store(&next)
	s.changed.Notify()
}

// generationOf returns the reader's generation, a counter that changes whenever its connection and published
// position are invalidated.
func (s *Sampler) generationOf(a *positionReader) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return a.generation
}

// publishPrimary publishes the primary's position from a round, unless a newer round is already published. It
// then wakes the readers of the standbys that may not have replayed that position.
func (s *Sampler) publishPrimary(name string, round uint64, timeline uint32, at primaryPosition, delay time.Duration) {
	s.stallsAt.Store(0)
	s.mu.Lock()
	if s.samples.Load().Round < round {
		s.update(func(n *cluster.Samples) {
			s.mu.history = s.mu.history.add(name, timeline, round, at)
			n.Round, n.Primary, n.Timeline, n.LSN, n.Delay = round, name, timeline, at.lsn, delay
			n.Replayed = slices.Clone(without(n.Replayed, name)) // drop the primary's entry from when it was a standby
			for i := range n.Replayed {
				n.Replayed[i] = s.mu.history.advance(n.Replayed[i])
			}
		})
	}
	now := s.samples.Load()
	s.mu.Unlock()
	for _, a := range *s.readers.Load() {
		switch {
		case a.name == name:
		case a.urgent():
			a.hasten.Set()
		case behind(now, a.name):
			a.notify()
		}
	}
}

// publishReplayed publishes a standby's replay position. It does nothing if the reader has been invalidated
// since it connected, because the standby may have restarted.
func (s *Sampler) publishReplayed(a *positionReader, generation uint64, r cluster.Replayed) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a.generation != generation {
		return
	}
	s.update(func(n *cluster.Samples) {
		if i := slices.IndexFunc(n.Replayed, func(o cluster.Replayed) bool { return o.Backend == r.Backend }); i >= 0 {
			r.Round, r.CommitRound = n.Replayed[i].Round, n.Replayed[i].CommitRound
		}
		n.Replayed = append(without(n.Replayed, r.Backend), s.mu.history.advance(r))
	})
}

// without returns the entries in the slice all, except the one for the given backend. It does not modify the
// slice, and neither does appending to the result.
func without(all []cluster.Replayed, backend string) []cluster.Replayed {
	if !slices.ContainsFunc(all, func(r cluster.Replayed) bool { return r.Backend == backend }) {
		return all[:len(all):len(all)]
	}
	return slices.DeleteFunc(slices.Clone(all), func(r cluster.Replayed) bool { return r.Backend == backend })
}

// behind reports whether the standby may not yet have replayed the latest sampled position of the primary.
func behind(s *cluster.Samples, backend string) bool {
	if s.Primary == "" {
		return false
	}
	for _, r := range s.Replayed {
		if r.Backend == backend {
			return r.Timeline != s.Timeline || r.LSN < s.LSN
		}
	}
	return true
}
