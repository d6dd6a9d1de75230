package prepare

import (
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"
)

const (
	fast = 500 * time.Microsecond
	slow = 130 * time.Millisecond
)

// A workload runs one statement against Plans, with a simulated clock and simulated connections.
type workload struct {
	plans *Plans
	key   uint64
	now   int64
	conns []simulatedConn
	// cost returns the duration of the next read. forever stands for a timeout after slow.
	cost func(generic bool) time.Duration

	runs    [AsSentSlow + 1]int
	generic int // reads that used a generic plan
}

type simulatedConn struct {
	first    FirstRuns
	minute   int64 // the statement is prepared again each minute, as it is after a schema change
	prepared int   // executions of the prepared statement
	freeAt   int64 // end of the running read, or of the last one
	end      func()
}

func newWorkload(conns int, cost func(generic bool) time.Duration) *workload {
	return &workload{plans: new(Plans), conns: make([]simulatedConn, conns), cost: cost}
}

// read ends the read that ends next, and begins another one on its connection after the given time.
func (w *workload) read(after time.Duration) Run {
	c := &w.conns[0]
	for i := range w.conns {
		if w.conns[i].freeAt < c.freeAt {
			c = &w.conns[i]
		}
	}
	if w.now = max(w.now, c.freeAt); c.end != nil {
		c.end()
	}
	w.now += int64(after)
	if minute := w.now / int64(time.Minute); minute != c.minute {
		*c = simulatedConn{minute: minute}
	}
	run, m := w.plans.Begin(w.key, &c.first, w.now)
	generic := run == Prepared && c.prepared >= len(c.first)
	if w.runs[run]++; run == Prepared {
		c.prepared++
	}
	if generic {
		w.generic++
	}
	took := w.cost(generic)
	timedOut := took == forever
	if timedOut {
		took = slow
	}
	c.freeAt, c.end = w.now+int64(took), func() { w.plans.End(m, c.freeAt, timedOut) }
	return run
}

// untilFallback reads until the statement has fallen back.
func (w *workload) untilFallback(t *testing.T) {
	t.Helper()
	for range 100_000 {
		if w.read(0) == AsSentSlow {
			return
		}
	}
	t.Fatalf("the statement has not fallen back; the reads by Run are %v", w.runs)
}

func badPlan(took time.Duration) func(bool) time.Duration {
	return func(generic bool) time.Duration {
		if generic {
			return took
		}
		return fast
	}
}

func TestBadPlanFallsBack(t *testing.T) {
	for _, took := range []time.Duration{slow, forever} {
		for _, conns := range []int{1, 16} {
			w := newWorkload(conns, badPlan(took))
			if w.untilFallback(t); w.generic != maxLosses+conns {
				t.Errorf("%d connections had %d reads of %v before the fallback, want %d", conns, w.generic, took, maxLosses+conns)
			}
			if !w.plans.IsSlow(w.key, w.now) || w.plans.IsSlow(w.key+1, w.now) {
				t.Errorf("IsSlow = %v, and %v for another statement, want true and false", w.plans.IsSlow(w.key, w.now), w.plans.IsSlow(w.key+1, w.now))
			}
		}
	}
}

// TestMixedWorkloadFallsBack has a statement whose every fourth read is slow under any plan.
func TestMixedWorkloadFallsBack(t *testing.T) {
	for n := range 4 {
		newWorkload(1, func(generic bool) time.Duration {
			if n++; n%4 == 0 {
				return slow / 2
			}
			return badPlan(slow)(generic)
		}).untilFallback(t)
	}
}

// TestShortSlowPlanFallsBack has a generic plan that takes three times as long, but far less than a millisecond.
func TestShortSlowPlanFallsBack(t *testing.T) {
	newWorkload(1, func(generic bool) time.Duration {
		if generic {
			return 150 * time.Microsecond
		}
		return 50 * time.Microsecond
	}).untilFallback(t)
}

// TestRareValueFallsBack has a generic plan that is slow for one read in 25 or in 200, and the faster one for all others.
func TestRareValueFallsBack(t *testing.T) {
	const runs = 100
	for _, every := range []int{25, 200} {
		r, slowReads := rand.New(rand.NewPCG(1, 2)), 0
		for range runs {
			newWorkload(1, func(generic bool) time.Duration {
				switch {
				case !generic:
					return fast
				case r.IntN(every) > 0:
					return fast / 3
				}
				slowReads++
				return slow
			}).untilFallback(t)
		}
		if mean := slowReads / runs; mean > 24 {
			t.Errorf("with one slow read in %d, %d were slow before a fallback on average, want at most 24", every, mean)
		}
	}
}

func TestSlowKeyedReadCountsMore(t *testing.T) {
	var p Plans
	var first FirstRuns
	spent := 0
	for _, took := range []time.Duration{slow, fast, fast, fast, fast, fast / 2, fast, 10 * fast} {
		p.End(BeginKeyed(&first, &spent, 0), int64(took), false)
	}
	if spent != 9 || p.find(0) != nil {
		t.Errorf("the reads have added %d, and have a trial: %v; want 9 and false", spent, p.find(0) != nil)
	}
}

// TestLargeTenantFirstFallsBack has a large tenant that sends the first reads on the connection, and half of the rest.
func TestLargeTenantFirstFallsBack(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	w := newWorkload(1, nil)
	w.cost = func(generic bool) time.Duration {
		if generic || !w.conns[0].first.complete() || r.IntN(2) == 0 {
			return slow
		}
		return fast
	}
	w.untilFallback(t)
}

// TestTimeoutNeedsNoBaseline has a statement whose first executions time out too, as with force_generic_plan.
func TestTimeoutNeedsNoBaseline(t *testing.T) {
	var p Plans
	first := FirstRuns{forever, forever, forever, forever, forever}
	_, m := p.Begin(1, &first, 1)
	if p.End(m, 2, true); p.find(1) == nil {
		t.Error("the statement has no trial after a timeout, want one")
	}
}

func TestBadPlanForADay(t *testing.T) {
	const conns = 4
	w := newWorkload(conns, badPlan(forever))
	var byHour []int
	for hour := range time.Duration(24) {
		for w.generic = 0; w.now < int64((hour+1)*time.Hour); {
			w.read(100 * time.Millisecond)
		}
		byHour = append(byHour, w.generic)
	}
	// The fallbacks end after 1, 9, 73, 585 and 1097 minutes.
	want := make([]int, 24)
	want[1], want[9], want[18] = maxLosses, maxLosses, maxLosses
	if byHour[0] > 3*maxLosses+conns || !slices.Equal(byHour[1:], want[1:]) {
		t.Errorf("the timeouts by hour are %v, want at most %d, and then %v", byHour, 3*maxLosses+conns, want[1:])
	}
}

func TestRepairedPlanIsPreparedAgain(t *testing.T) {
	w := newWorkload(1, badPlan(slow))
	w.untilFallback(t)
	w.cost, w.runs = badPlan(fast), [len(w.runs)]int{}
	w.read(firstFallback)
	for range 999 {
		w.read(0)
	}
	if want := [...]int{Prepared: 1000 - maxDraws, AsSentInTrial: maxDraws, AsSentSlow: 0}; w.runs != want {
		t.Errorf("the reads by Run are %v, want %v", w.runs, want)
	}
}

func TestSteadyReadsHaveNoTrial(t *testing.T) {
	for _, took := range []time.Duration{fast, longRead} {
		w := newWorkload(4, func(bool) time.Duration { return took })
		for range 10_000 {
			w.read(0)
		}
		if w.runs[Prepared] != 10_000 {
			t.Errorf("reads of %v by Run are %v, want all prepared", took, w.runs)
		}
	}
	var p Plans
	first := FirstRuns{fast, fast, fast, fast, fast}
	if n := testing.AllocsPerRun(100, func() {
		_, m := p.Begin(1, &first, 0)
		p.End(m, int64(fast), false)
	}); n > 0 {
		t.Errorf("a read allocates %v times, want 0", n)
	}
}

// TestOverloadRarelyFallsBack spreads the durations over two orders of magnitude, whatever the plan.
func TestOverloadRarelyFallsBack(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	w := newWorkload(4, func(bool) time.Duration { return time.Duration(float64(fast) * math.Pow(200, r.Float64())) })
	const trials = 4000
	fallbacks := 0
	for range trials {
		for s := w.plans.find(w.key); s == nil || !s.suspect.Load(); s = w.plans.find(w.key) {
			w.read(0)
		}
		s := w.plans.find(w.key)
		for s.suspect.Load() && !w.plans.IsSlow(w.key, w.now) {
			w.read(0)
		}
		if s.suspect.Load() {
			fallbacks++
		}
		for w.now < s.until.Load() {
			w.read(time.Duration(s.until.Load() - w.now))
		}
	}
	if fallbacks == 0 || fallbacks >= trials*4/100 {
		t.Errorf("%d of %d trials fell back, want about one in 40 and less than 4 %%", fallbacks, trials)
	}
}

// TestNoiseDoesNotHideBadPlan delays some reads, each of which may start or end a trial, before the plan turns bad.
func TestNoiseDoesNotHideBadPlan(t *testing.T) {
	for delays := range 8 {
		for _, delay := range []time.Duration{slow / 4, 10 * slow} {
			reads := 0
			w := newWorkload(1, func(bool) time.Duration {
				if reads++; reads%50 == 0 {
					return delay
				}
				return fast
			})
			for range 50*delays + 45 {
				w.read(0)
			}
			w.cost, w.generic = badPlan(slow), 0
			if w.untilFallback(t); w.generic > 16 {
				t.Errorf("after %d delays of %v, %d reads were slow before the fallback, want at most 16", delays, delay, w.generic)
			}
		}
	}
}

// TestBadPlanFallsBackUnderNoise has a plan that is slow for a fifth of the reads, while a twentieth of all reads is delayed.
func TestBadPlanFallsBackUnderNoise(t *testing.T) {
	const runs = 200
	r, slowReads := rand.New(rand.NewPCG(1, 2)), 0
	for range runs {
		newWorkload(1, func(generic bool) time.Duration {
			switch {
			case generic && r.IntN(5) == 0:
				slowReads++
				return slow
			case r.IntN(20) == 0:
				return slow / 4
			}
			return fast
		}).untilFallback(t)
	}
	if mean := slowReads / runs; mean > 20 {
		t.Errorf("%d reads were slow before a fallback on average, want at most 20", mean)
	}
}

// TestLastingNoiseCausesFewTrials delays a hundredth of the reads, whatever the plan.
func TestLastingNoiseCausesFewTrials(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	w := newWorkload(16, func(bool) time.Duration {
		if r.IntN(100) == 0 {
			return 20 * fast
		}
		return fast
	})
	for w.now < int64(3*trialPause) {
		w.read(0)
	}
	if prepared, inTrial := w.runs[Prepared], w.runs[AsSentInTrial]; inTrial > prepared/20 {
		t.Errorf("%d reads were prepared and %d ran as sent in trials, want at most a twentieth of that", prepared, inTrial)
	}
}

// TestLostReadDoesNotBlockTrial checks that a trial continues without the end of a read, and ignores a late one.
func TestLostReadDoesNotBlockTrial(t *testing.T) {
	var p Plans
	first := FirstRuns{fast, fast, fast, fast, fast}
	p.findOrAdd(1).noteSlow(slow, fast, 0)
	timed := func(now time.Duration) bool {
		_, m := p.Begin(1, &first, int64(now))
		return m.trial != nil
	}
	_, lost := p.Begin(1, &first, 0)
	got := []bool{timed(maxTimed), timed(maxTimed + 1)}
	p.End(lost, int64(maxTimed+2), false)
	if got, want := append(got, timed(maxTimed+3)), []bool{false, true, false}; !slices.Equal(got, want) {
		t.Errorf("the reads before the limit, after it, and after the late end are timed: %v, want %v", got, want)
	}
}

func TestFallbackSurvivesOtherTrials(t *testing.T) {
	w := newWorkload(1, badPlan(slow))
	w.untilFallback(t)
	var others sync.WaitGroup
	for range 2 {
		others.Go(func() {
			for key := range uint64(20 * trialSets * trialWays) {
				w.plans.findOrAdd(w.key+1+key).noteSlow(slow, fast, w.now)
			}
		})
	}
	others.Wait()
	if got := w.read(0); got != AsSentSlow {
		t.Errorf("the read runs as %v, want %v", got, AsSentSlow)
	}
}
