package prepare

import (
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// From its sixth execution on a connection, a prepared statement may use a generic plan, which can be far slower than
// the plan for the read as the client sent it. Plans finds such statements by these rules:
//
//  1. A read is much slower than another if it takes more than twice as long. A read that has timed out or was canceled
//     took forever.
//  2. A prepared read starts a trial of its statement if it took forever, or was much slower than the median of the first
//     five executions on its connection. It also does if both it and that median exceed 10 ms, because those five may
//     have had values that are slow under any plan, such as the ID of a large tenant.
//  3. A trial times pairs of reads, one read at a time and in random order: one prepared and one as sent. The much
//     slower side loses. Other reads run as sent, except the first five on a connection.
//  4. A loss as sent cancels two losses as a prepared statement. If none is left, it clears the statement's fallbacks and
//     ends the trial. So do 20 draws in a row, except that they clear nothing.
//  5. After six losses as a prepared statement, the statement falls back: it runs as sent for 1, 8, 64 and then always
//     512 minutes. A new trial follows each fallback.
//  6. For 10 s after a trial, the reads of rule 2 start another only if there are three, and if their number or their total
//     duration is more than twice that of the previous such pause. Lasting noise therefore causes few trials.
//  7. A plan may be slow only for rare values, and faster for all others. So if a prepared read took n times the median,
//     and n exceeds 32, the trial keeps a second score. It counts only the losses that took at least a quarter as long, and
//     ends after 2n draws in a row, but at most 1,000. It needs twelve losses, because it waits long enough to meet noise too.
//     While only this score is open, the untimed reads run prepared,
//     and three losses in a row as a prepared statement reopen the first score.
//
// Overload and uneven parameters slow both sides alike, so they cause a fallback in about one of 40 trials at most.
const (
	slowerFactor = 2
	longRead     = 10 * time.Millisecond
	forever      = time.Duration(1 << 60) // can be multiplied by slowerFactor

	// These are the numbers in rule 7.
	outlierFactor, outlierShare, drawsPerFactor, maxOutlierDraws, maxOutlierLosses = 32, 4, 2, 1000, 12

	maxDraws   = 20
	trialPause = 10 * time.Second
	// minSlowReads and noiseFactor are the numbers in rule 6.
	minSlowReads, noiseFactor = 3, 2

	maxLosses       = 6
	canceledLosses  = 2
	firstFallback   = time.Minute
	fallbackFactor  = 8
	longestFallback = 512 * time.Minute

	// maxTimed is how long a trial waits for the end of a read, which a lost connection never reports.
	maxTimed = time.Minute
)

const (
	trialSets = 1 << 8
	trialWays = 8
)

func muchSlower(a, b time.Duration) bool { return a > slowerFactor*b }

// FirstRuns holds the durations of the first executions of a statement on one connection, for which PostgreSQL makes
// custom plans. Elements that are not yet measured are 0. The elements are sorted when the last one is set.
type FirstRuns [5]time.Duration

func (f *FirstRuns) complete() bool { return f[len(f)-1] != 0 }

func (f *FirstRuns) median() time.Duration { return f[len(f)/2] }

func (f *FirstRuns) add(took time.Duration) {
	if f[slices.Index(f[:], 0)] = max(took, 1); f.complete() {
		slices.Sort(f[:])
	}
}

// Run is the way in which a read must run.
type Run uint8

// The values of Run.
const (
	Prepared      Run = iota
	AsSentInTrial     // rule 3
	AsSentSlow        // rule 5
)

// Plans decides which statements run as sent because they are slower when prepared. If too many statements have had a
// trial, it forgets those whose last trial or fallback ended first. All times are monotonic, in nanoseconds. The zero
// value is ready, and safe for concurrent use. A read takes a lock only if it meets rule 2 or runs during a trial.
type Plans struct {
	trials [trialSets][trialWays]atomic.Pointer[trial] // each set is filled from its start
	adding sync.Mutex                                  // serializes stores to trials
}

// trial is the state of one statement that has had a trial.
type trial struct {
	key uint64
	// If suspect is true, the statement runs as sent before until, and is on trial afterward. Otherwise until is the
	// end of the pause of rule 6. Both are written under mu.
	suspect atomic.Bool
	until   atomic.Int64

	mu struct {
		sync.Mutex
		all, outliers score         // of rules 4 and 7
		streak        int           // number of the last pairs in a row that the prepared read has lost
		usual         time.Duration // the median that the last read of rule 2 had
		fallback      time.Duration // length of the last fallback, or 0
		slow, noise   slowReads     // of the current pause, and of the previous one

		prepared  bool          // side of the read that is being timed, or was timed last
		firstTook time.Duration // duration of the pair's first read; 0 until it has ended
		timing    bool          // a read is being timed
		began     int64         // start of that read
		turn      uint32        // number of that read
	}
}

// score counts the results of a trial's pairs. Its losses outlast the trial.
type score struct {
	open          bool
	least         time.Duration // a shorter read does not lose
	enoughDraws   int
	losses, draws int
}

// add applies rule 4 to a pair of reads. cleared is true if a loss as sent has closed the score.
func (s *score) add(prepared, asSent time.Duration) (cleared bool) {
	switch {
	case !s.open:
	case muchSlower(prepared, asSent) && prepared >= s.least:
		s.losses, s.draws = s.losses+1, 0
	case muchSlower(asSent, prepared) && asSent >= s.least:
		s.losses, s.draws = max(s.losses-canceledLosses, 0), 0
		s.open = s.losses > 0
		return !s.open
	default:
		s.draws++
		s.open = s.draws < s.enoughDraws
	}
	return false
}

// watch opens the score of rule 7 if a prepared read that took so long is an outlier. The losses so far are dropped if
// they were much shorter.
func (s *score) watch(took, usual time.Duration) {
	least := took / outlierShare
	if took/usual <= outlierFactor || s.open && least < outlierShare*s.least {
		return
	}
	if least >= outlierShare*s.least || took < s.least {
		s.losses = 0
	}
	s.open, s.least, s.draws, s.enoughDraws = true, least, 0, int(min(drawsPerFactor*(took/usual), maxOutlierDraws))
}

// slowReads sums up the reads that have met rule 2 during a pause.
type slowReads struct {
	count         int
	took, longest time.Duration
}

func (r slowReads) exceed(noise slowReads) bool {
	return r.count >= minSlowReads && (r.count > noiseFactor*noise.count || r.took > noiseFactor*noise.took)
}

// Timing is the measurement of one read. The zero value measures nothing.
type Timing struct {
	key   uint64
	began int64
	usual time.Duration // the median of rule 2, or 0
	// At most one of the next three fields is set.
	first *FirstRuns // the read is one of these
	spent *int       // see BeginKeyed
	trial *trial     // the read is part of a pair
	turn  uint32
}

// BeginKeyed is Plans.Begin for a read by key, which has no trials. If the read takes n times the median of its first
// executions, as it does once a table has outgrown its sequential scan, Plans.End adds n - 1 to *spent.
func BeginKeyed(first *FirstRuns, spent *int, now int64) Timing {
	if !first.complete() {
		return Timing{began: now, first: first}
	}
	return Timing{began: now, usual: first.median(), spent: spent}
}

// IsSlow reports whether the statement has fallen back.
func (p *Plans) IsSlow(key uint64, now int64) bool {
	t := p.find(key)
	return t != nil && t.suspect.Load() && now < t.until.Load()
}

// Begin decides how a read of the statement with the given key runs. first belongs to the read's connection. The caller
// should pass the Timing to End, and may do so only while it holds that connection.
func (p *Plans) Begin(key uint64, first *FirstRuns, now int64) (Run, Timing) {
	t := p.find(key)
	suspect := t != nil && t.suspect.Load()
	switch {
	case suspect && now < t.until.Load():
		return AsSentSlow, Timing{}
	case !first.complete():
		return Prepared, Timing{began: now, first: first}
	case suspect:
		return t.begin(now)
	}
	return Prepared, Timing{key: key, began: now, usual: first.median()}
}

// End records the end of a read. timedOut is true if a timeout or a cancel request has ended it.
func (p *Plans) End(m Timing, now int64, timedOut bool) {
	took := time.Duration(now - m.began)
	if timedOut {
		took = forever
	}
	switch {
	case m.first != nil:
		m.first.add(took)
	case m.spent != nil:
		*m.spent += int(min(max(took/m.usual-1, 0), math.MaxInt16))
	case m.trial != nil:
		m.trial.end(m.turn, took, now)
	case m.usual != 0 && (timedOut || muchSlower(took, m.usual) || min(took, m.usual) > longRead):
		p.findOrAdd(m.key).noteSlow(time.Duration(now-m.began), m.usual, now)
	}
}

func (p *Plans) find(key uint64) *trial {
	set := &p.trials[mix(key)%trialSets]
	for i := range set {
		if t := set[i].Load(); t == nil || t.key == key {
			return t
		}
	}
	return nil
}

func (p *Plans) findOrAdd(key uint64) *trial {
	if t := p.find(key); t != nil {
		return t
	}
	p.adding.Lock()
	defer p.adding.Unlock()
	set := &p.trials[mix(key)%trialSets]
	slot := &set[0]
	for i := range set {
		t := set[i].Load()
		if t == nil {
			slot = &set[i]
			break
		}
		if t.key == key {
			return t
		}
		if t.until.Load() < slot.Load().until.Load() {
			slot = &set[i]
		}
	}
	t := &trial{key: key}
	slot.Store(t)
	return t
}

// noteSlow starts a trial after a read that meets rule 2, unless the statement is already suspect or rule 6 prevents it.
func (t *trial) noteSlow(took, usual time.Duration, now int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.suspect.Load() {
		return
	}
	s := &t.mu
	switch sincePause := time.Duration(now - t.until.Load()); {
	case sincePause < 0:
		if s.slow = (slowReads{s.slow.count + 1, s.slow.took + took, max(s.slow.longest, took)}); !s.slow.exceed(s.noise) {
			return
		}
		took = s.slow.longest
	case sincePause > trialPause: // the noise has ended
		s.slow = slowReads{}
	}
	s.slow, s.noise, s.usual = slowReads{}, s.slow, usual
	s.all = score{open: true, enoughDraws: maxDraws, losses: s.all.losses}
	s.outliers.watch(took, usual)
	t.until.Store(now)
	t.suspect.Store(true)
}

// begin makes a read the next one of a pair, unless another read is being timed.
func (t *trial) begin(now int64) (Run, Timing) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := &t.mu
	if waited := time.Duration(now - s.began); s.timing && waited > maxTimed {
		t.score(waited, now)
	}
	switch {
	case !t.suspect.Load() || now < t.until.Load(), s.timing && s.all.open:
		return AsSentInTrial, Timing{}
	case s.timing:
		return Prepared, Timing{}
	}
	if s.prepared = !s.prepared; s.firstTook == 0 {
		s.prepared = rand.IntN(2) == 0
	}
	s.timing, s.began = true, now
	s.turn++
	m := Timing{began: now, trial: t, turn: s.turn}
	if s.prepared {
		return Prepared, m
	}
	return AsSentInTrial, m
}

// end scores the read with the given number, unless the trial has stopped waiting for it.
func (t *trial) end(turn uint32, took time.Duration, now int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.timing && t.mu.turn == turn {
		t.score(took, now)
	}
}

// score records the duration of the read that was being timed, and applies rules 4 and 5 if that completes a pair.
// t.mu must be held.
func (t *trial) score(took time.Duration, now int64) {
	s := &t.mu
	if s.timing = false; s.firstTook == 0 {
		s.firstTook = max(took, 1)
		return
	}
	prepared, asSent := s.firstTook, took
	if s.firstTook = 0; s.prepared {
		prepared, asSent = asSent, prepared
	}
	cleared := s.all.add(prepared, asSent)
	if s.outliers.open {
		cleared = s.outliers.add(prepared, asSent)
	}
	if s.streak++; !muchSlower(prepared, asSent) {
		s.streak = 0
	} else if prepared != forever {
		s.outliers.watch(prepared, s.usual)
	}
	if s.streak == minSlowReads && !s.all.open {
		s.all.open, s.all.draws = true, 0
	}
	switch {
	case s.all.losses == maxLosses || s.outliers.losses == maxOutlierLosses:
		s.outliers.open = s.all.losses < maxLosses // the next trial needs this score only if the other has failed to decide
		s.all, s.outliers.losses = score{open: true, enoughDraws: maxDraws}, 0
		s.fallback = min(max(fallbackFactor*s.fallback, firstFallback), longestFallback)
		t.until.Store(now + int64(s.fallback))
	case !s.all.open && !s.outliers.open:
		if cleared {
			s.fallback = 0
		}
		t.suspect.Store(false)
		t.until.Store(now + int64(trialPause))
	}
}
