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
	minSampleGap     = 10 * time.Millisecond  // between the starts of two questions to a backend
	samplePollWindow = 2 * time.Second        // after the last Request a standby that lags is still asked
	reconnectDelay   = 500 * time.Millisecond // after a connection could not be opened
)

// Sampler reads log positions on demand, shared by all sessions.
//
// A session that wrote takes Mark after it read the answer and calls Request. A
// sample whose Round is greater than the mark was asked for after that answer, so
// its LSN covers the write; a standby that has replayed it, on that timeline,
// shows the write. Guaranteed: what stands in Samples about a standby was true
// after that standby last accepted connections anew, as far as the end of the
// old ones or a probe can tell.
type Sampler struct {
	timeout      atomic.Int64 // of one question, a Duration
	conn         ConnConfig
	primary      PrimaryFunc
	requestProbe func(backend string)
	readers      atomic.Pointer[[]*positionReader] // of all backends; nobody may write to them

	begin     time.Time
	requested atomic.Int64  // time of the last Request since begin, ns
	round     atomic.Uint64 // number of the last round, raised before its query is sent
	samples   atomic.Pointer[cluster.Samples]

	mu struct {
		sync.Mutex // orders the writers of samples and of positionReader.generation
		history    sampleHistory
	}
	changed  notify.Notifier // when samples are
	replaced notify.Notifier // when readers are
}

func newSampler(timeout time.Duration, backends []Target, conn ConnConfig, primary PrimaryFunc, requestProbe func(string)) *Sampler {
	s := &Sampler{conn: conn, primary: primary, requestProbe: requestProbe, begin: time.Now()}
	s.samples.Store(&cluster.Samples{})
	s.requested.Store(int64(-samplePollWindow)) // nobody has asked
	s.readers.Store(new([]*positionReader))
	s.configure(timeout, backends)
	return s
}

// configure has other backends asked.
func (s *Sampler) configure(timeout time.Duration, backends []Target) {
	s.timeout.Store(int64(timeout))
	old, next := *s.readers.Load(), []*positionReader(nil)
	for _, t := range backends {
		i := slices.IndexFunc(old, func(a *positionReader) bool { return a.target == t })
		if i >= 0 {
			next = append(next, old[i])
		} else {
			next = append(next, &positionReader{s: s, target: t, name: t.Name, wake: make(chan struct{}, 1)})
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

// Mark returns the number of rounds that have started.
func (s *Sampler) Mark() uint64 { return s.round.Load() }

// Samples returns the newest positions. They are of the primary's timeline only
// as far as their fields say so. The value is shared: nobody may write to it.
func (s *Sampler) Samples() *cluster.Samples { return s.samples.Load() }

// Changed returns a channel that is closed when Samples is about to return newer
// positions than before the call.
func (s *Sampler) Changed() <-chan struct{} { return s.changed.Next() }

// Request has a round started that no earlier Mark has counted, soon, in the
// background. It never blocks; requests made meanwhile share that round.
func (s *Sampler) Request() {
	s.requested.Store(int64(time.Since(s.begin)))
	for _, a := range *s.readers.Load() {
		a.notify()
	}
}

// run serves requests until ctx ends.
func (s *Sampler) run(ctx context.Context) {
	runEach(ctx, (*positionReader).run, &s.replaced, func() []*positionReader { return *s.readers.Load() })
}

// wanted reports whether somebody asked a short time ago.
func (s *Sampler) recentlyRequested() bool {
	return time.Since(s.begin)-time.Duration(s.requested.Load()) < samplePollWindow
}

// invalidate drops what was said by a backend that may have started anew since: it
// can come up with less replayed than it had.
func (s *Sampler) invalidate(backend string) {
	for _, a := range *s.readers.Load() {
		if a.name == backend {
			s.drop(a)
			a.notify() // so that it closes its connection
		}
	}
}

// drop forgets what a has read. a closes its connection when it is woken next.
func (s *Sampler) drop(a *positionReader) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a.generation++
	s.update(func(n *cluster.Samples) { n.Replayed = without(n.Replayed, a.name) })
}

// update publishes the samples after change; s.mu is held.
func (s *Sampler) update(change func(*cluster.Samples)) {
	next := *s.samples.Load()
	change(&next)
	s.samples.Store(&next)
	s.changed.Notify()
}

// generationOf returns a's generation.
func (s *Sampler) generationOf(a *positionReader) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return a.generation
}

// publishPrimary takes the answer of a round, unless a newer one is there, and
// has the standbys asked that may not have replayed it.
func (s *Sampler) publishPrimary(name string, round uint64, timeline uint32, lsn cluster.LSN) {
	s.mu.Lock()
	if s.samples.Load().Round < round {
		s.update(func(n *cluster.Samples) {
			s.mu.history = s.mu.history.add(name, timeline, round, lsn)
			n.Round, n.Primary, n.Timeline, n.LSN = round, name, timeline, lsn
			n.Replayed = slices.Clone(without(n.Replayed, name)) // from when it was a standby
			for i := range n.Replayed {
				n.Replayed[i].Round = s.mu.history.replayedBy(n.Replayed[i])
			}
		})
	}
	now := s.samples.Load()
	s.mu.Unlock()
	for _, a := range *s.readers.Load() {
		if a.name != name && behind(now, a.name) {
			a.notify()
		}
	}
}

// publishReplayed takes a standby's answer, unless drop was called since it asked.
func (s *Sampler) publishReplayed(a *positionReader, generation uint64, r cluster.Replayed) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a.generation != generation {
		return
	}
	s.update(func(n *cluster.Samples) {
		if i := slices.IndexFunc(n.Replayed, func(o cluster.Replayed) bool { return o.Backend == r.Backend }); i >= 0 {
			r.Round = n.Replayed[i].Round
		}
		r.Round = s.mu.history.replayedBy(r)
		n.Replayed = append(without(n.Replayed, r.Backend), r)
	})
}

// without returns all without that backend, in another array if it was there.
func without(all []cluster.Replayed, backend string) []cluster.Replayed {
	if !slices.ContainsFunc(all, func(r cluster.Replayed) bool { return r.Backend == backend }) {
		return all[:len(all):len(all)]
	}
	return slices.DeleteFunc(slices.Clone(all), func(r cluster.Replayed) bool { return r.Backend == backend })
}

// behind reports whether that standby is not known to have replayed the newest
// sample of the primary.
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
