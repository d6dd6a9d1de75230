package cluster

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// recorder plays the leader of the primary h1 and the standby h2.
type recorder struct {
	t       *testing.T
	state   State
	clock   CommitClock
	now     time.Time
	lsn     LSN    // the primary's position
	ended   uint64 // see Run.Ended
	flushed LSN    // the standby's position
	quiet   []Stretch
	outcome *Outcome
	origin  LSN  // the end of the WAL at the primary's start
	blind   bool // the probes fail
	writes  int  // number of Raft log entries

	lease       time.Duration
	silentSince time.Time // the time of the member's last report; zero while it reports
}

func newRecorder(t *testing.T) *recorder {
	r := &recorder{t: t, now: time.Unix(1e9, 0), lsn: 100, ended: 1, flushed: 100, lease: time.Second, state: State{
		Epoch: 1, Format: Format, Primary: "h1", Timeline: 1, SystemID: 7, MaxLoss: time.Minute, Marks: Marks{Lease: time.Second},
		Backends:     []Backend{{Name: "h1", Agent: "h1", Status: StatusUp, Role: RolePrimary}, {Name: "h2", Agent: "h2", Status: StatusUp}},
		PrimaryTerms: []PrimaryTerm{{Timeline: 1, Backend: "h1"}},
	}}
	r.elect()
	r.pass(timing.MarksInterval)
	return r
}

// elect starts a new leader, whose clock is unrelated to its predecessor's.
func (r *recorder) elect() {
	r.now = r.now.Add(-1000 * time.Hour)
	r.clock = NewCommitClock(&r.state, r.now)
}

func (r *recorder) commit() { r.lsn, r.ended = r.lsn+10, r.ended+1 }

func (r *recorder) apply(c Command) {
	r.t.Helper()
	c.Expect = r.state.Epoch
	next, err := Apply(r.state, c)
	if err != nil {
		r.t.Fatal(err)
	}
	r.state = next
}

// pass lets time pass, and records the marks as the watchdog does.
func (r *recorder) pass(d time.Duration) {
	for ; d > 0; d -= timing.MarksInterval {
		r.now = r.now.Add(timing.MarksInterval)
		probe := ProbeResult{Backend: "h1", Ready: !r.blind, Role: RolePrimary, SystemID: 7, Timeline: 1, LSN: r.lsn, PostmasterAt: time.Unix(int64(r.origin), 0), Run: Run{Ended: r.ended, Origin: r.origin + OriginMargin}}
		local := &Local{Backend: "h1", Server: ServerPrimary, Timeline: 1, End: r.lsn, Quiet: r.quiet}
		reports := Reports{"h1": {At: cmp.Or(r.silentSince, r.now), Report: Report{Probes: []ProbeResult{probe}, Local: local, Outcome: r.outcome}}}
		marks := Marks{Lease: r.lease, Flushed: map[string]LSN{"h2": r.flushed}}
		if marks.Commits = r.clock.Next(&r.state, reports, marks.Flushed, r.now); !marks.Equal(r.state.Marks) {
			r.writes++
			r.apply(Command{Kind: KindMarks, Marks: &marks})
		}
	}
}

func (r *recorder) expect(what string, least, most time.Duration) {
	r.t.Helper()
	if got, known := r.state.MayLack(r.flushed); !known || got < least || got > most {
		r.t.Errorf("%s: MayLack = %v, %t; want %v to %v", what, got, known, least, most)
	}
}

func TestQuietPrimaryBlocksNoFailover(t *testing.T) {
	r := newRecorder(t)
	writes := r.writes
	r.lsn += 50 // a checkpoint that the standby does not receive
	r.pass(8 * time.Hour)
	if r.expect("after a night without commits", 0, 0); r.writes != writes {
		t.Errorf("the idle cluster has written %d entries, want none", r.writes-writes)
	}
	r.commit()
	r.pass(timing.MarksInterval)
	r.expect("after the first commit of the morning", time.Second, 10*time.Second)
	r.pass(time.Hour)
	r.expect("an hour later, when a second commit may just have happened", time.Hour, time.Hour+10*time.Second)
	r.quiet = []Stretch{{From: r.flushed, To: r.lsn}}
	r.pass(timing.MarksInterval)
	r.expect("after the agent has found that the commit was autovacuum's", 0, 0)
}

// TestLeaseCountsOnce loses the primary's host, whose last report stays with the leader for the length of its lease.
func TestLeaseCountsOnce(t *testing.T) {
	r := newRecorder(t)
	r.lease = 40 * time.Second
	r.commit()
	r.pass(timing.MarksInterval)
	r.silentSince = r.now
	r.pass(r.lease)
	r.expect("a standby that lacks the last commit", r.lease, r.lease+10*time.Second)
	r.flushed = r.lsn
	r.expect("a standby that has it", 0, 0)
}

func TestWritesWithoutProbesCount(t *testing.T) {
	r := newRecorder(t)
	r.pass(time.Hour)
	r.blind = true
	r.pass(10 * time.Minute)
	r.expect("while nothing commits", 0, 0)
	r.outcome = &Outcome{Wrote: time.Millisecond}
	r.pass(timing.MarksInterval)
	r.expect("after a client's write", 10*time.Minute, 10*time.Minute+10*time.Second)
	r.blind = false
	r.pass(timing.MarksInterval)
	r.expect("after a probe that shows no commit", 0, 0)
}

func TestCommitsBeforeTheRecordHaveAnyAge(t *testing.T) {
	r := newRecorder(t)
	r.state.Marks.Commits, r.flushed = nil, 50
	r.pass(timing.MarksInterval)
	if why := r.state.BeyondMaxLoss("h2", r.flushed); !why.Is(cause.BeyondRecord) {
		t.Errorf("BeyondMaxLoss = %v for a standby that was behind before the first record, want %s", why, cause.BeyondRecord)
	}
	r.flushed = r.lsn
	r.expect("after the standby has caught up", 0, 0)
}

func TestMaxLossCoversCommitsThatDoNotWait(t *testing.T) {
	r := newRecorder(t)
	r.state.Marks.Commits, r.flushed = nil, 50
	r.pass(timing.MarksInterval)
	r.state.Sync = Sync{Method: SyncAny, Num: 1, Standbys: []string{"h2"}}
	exempt := []Problem{{Kind: ProblemDurability, Backend: r.state.Primary}}
	for name, c := range map[string]struct {
		guarantee *Guarantee
		problems  []Problem
		want      bool
	}{
		"auto":                               {&Guarantee{Rule: SyncRule{Auto: true}}, nil, false},
		"auto with synchronous_commit = off": {&Guarantee{Rule: SyncRule{Auto: true}}, exempt, true},
		"on with synchronous_commit = off":   {&Guarantee{}, exempt, false},
		"the operator's own list":            {nil, exempt, false},
	} {
		r.state.Guarantee, r.state.Problems = c.guarantee, c.problems
		if why := r.state.BeyondMaxLoss("h2", r.flushed); (why != nil) != c.want {
			t.Errorf("%s: BeyondMaxLoss = %v, want a reason: %t", name, why, c.want)
		}
	}
}

func TestOutageIsNoCommit(t *testing.T) {
	r := newRecorder(t)
	r.commit() // No probe sees this one before the crash.
	r.blind, r.state.Backends[0].Status = true, StatusDown
	r.pass(5 * time.Minute)
	r.blind, r.origin = false, r.lsn
	r.commit()
	r.pass(timing.MarksInterval)
	r.expect("a standby that lacks the commits before and after the outage", 5*time.Minute, 6*time.Minute)
	r.flushed = r.origin
	r.expect("a standby that lacks only the commit after it", time.Second, 10*time.Second)
}

func TestRestoredPrimaryErasesNoCommit(t *testing.T) {
	r := newRecorder(t)
	r.lsn = 10000
	r.commit()
	r.pass(10 * time.Minute)
	r.state.Marks.Replicated, r.state.Marks.Flushed["h2"], r.flushed = 5000, 5000, 5000
	r.lsn, r.origin = 1000, 1000
	r.pass(timing.MarksInterval)
	r.expect("after a probe of the restored primary", 10*time.Minute, 11*time.Minute)
}

func TestCommitsOutlastPromotion(t *testing.T) {
	r := newRecorder(t)
	r.state.Backends = append(r.state.Backends, Backend{Name: "h3", Agent: "h3", Status: StatusUp})
	for range 100 {
		r.commit()
		r.pass(timing.MarksInterval)
	}
	fork := r.lsn - 500
	r.apply(Command{Kind: KindBegin, Backend: "h1", Operation: Failover})
	if why := r.state.BeyondMaxLoss("h3", fork); why == nil {
		t.Fatal("BeyondMaxLoss = nil for a standby that lacks 150 s, want a cause")
	}
	r.apply(Command{Kind: KindAcceptLoss, Backend: "h3"})
	r.apply(Command{Kind: KindAdvance, Phase: PhaseDetach})
	r.apply(Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h3"})
	r.apply(Command{Kind: KindAdoptPrimary, Backend: "h3", Timeline: 2, SystemID: 7, History: []Fork{{Timeline: 1, End: fork}}})
	r.expect("the standby that has missed the promotion", 150*time.Second, time.Hour)
	r.flushed = fork
	r.expect("a standby at the fork", 0, 0)
	if got := []bool{r.state.LossAccepted(1), r.state.LossAccepted(2)}; !slices.Equal(got, []bool{true, false}) {
		t.Errorf("LossAccepted of the timelines 1 and 2 = %v, want only the first", got)
	}
}

// TestMayLackIsAnUpperBound draws commits, pauses, elections and the progress of a standby. For every position, the bound
// must cover the time since the first missing commit. It must be close for the standby's own position.
func TestMayLackIsAnUpperBound(t *testing.T) {
	for seed := range uint64(20) {
		rng, r := rand.New(rand.NewPCG(seed, 0)), newRecorder(t)
		var elapsed time.Duration
		var times []time.Duration // of the commits, the first of which ends at 110
		elections, stalled := 0, rng.IntN(500)
		for step := range 2000 {
			if rng.IntN(4) > 0 {
				r.commit()
				times = append(times, elapsed)
			}
			if step < stalled {
				r.flushed = r.lsn
			}
			pause := timing.MarksInterval * time.Duration(1+rng.IntN(50)/49*rng.IntN(100))
			r.pass(pause)
			if elapsed += pause; rng.IntN(400) == 0 {
				r.elect()
				elections++
			}
		}
		if n := len(r.state.Marks.Commits.Batches); n > maxBatches {
			t.Fatalf("seed %d: %d batches, want at most %d", seed, n, maxBatches)
		}
		for i, at := range times {
			end := LSN(100 + 10*i)
			if end < r.flushed {
				continue
			}
			exact, slack := elapsed-at, time.Duration(elections+3)*timing.MarksInterval
			most := 2*exact + 6*time.Minute // A batch includes the pause after it.
			if end == r.flushed {
				most = exact + slack
			}
			if got, _ := r.state.MayLack(end); got < exact || got > most {
				t.Fatalf("seed %d: MayLack(%d) = %v, want %v to %v", seed, end, got, exact, most)
			}
		}
	}
}

func TestDamageLastsUntilRepair(t *testing.T) {
	const message = "XX001: invalid page"
	for name, c := range map[string]struct {
		commands []Command
		want     bool
	}{
		"restart":          {[]Command{{Kind: KindSetStatus, Status: StatusDown}, {Kind: KindSetStatus, Status: StatusUp}}, true},
		"another error":    {[]Command{{Kind: KindDamaged, Reason: "XX001: other", Off: true}}, true},
		"primary has it":   {[]Command{{Kind: KindDamaged, Reason: message, Off: true}}, false},
		"rebuild":          {[]Command{{Kind: KindRecover}, {Kind: KindRecovered}}, false},
		"canceled rebuild": {[]Command{{Kind: KindRecover}, {Kind: KindDetach}}, true},
		"attach":           {[]Command{{Kind: KindDetach}, {Kind: KindAttach}}, false},
	} {
		r := newRecorder(t)
		for _, command := range append([]Command{{Kind: KindDamaged, Reason: message}}, c.commands...) {
			command.Backend = "h2"
			r.apply(command)
		}
		reported := slices.ContainsFunc(r.state.Standing(), Problem{Kind: ProblemDamaged, Backend: "h2"}.Same)
		if avoided := (Reports{}).Drawbacks(&r.state, "h2") >= DefectWeight; reported != c.want || avoided != c.want {
			t.Errorf("%s: reported = %t and avoided = %t, want %t", name, reported, avoided, c.want)
		}
	}
}

// TestRelease140KeepsItsResults checks that the older commands which record more at level 13 do not do so before.
func TestRelease140KeepsItsResults(t *testing.T) {
	for level, want := range map[int]bool{Release140: false, Release150: true} {
		r := newRecorder(t)
		r.state.Format, r.state.MaxLoss, r.state.Marks.Commits, r.state.Successor = level, 0, nil, "h2"
		r.apply(Command{Kind: KindAdoptPrimary, Backend: "h2", Timeline: 2, SystemID: 7})
		r.apply(Command{Kind: KindMarkRebuild, Backend: "h1"})
		if accepted, diverged := r.state.LossAccepted(1), r.state.Backend("h1").Diverged; accepted != want || diverged != want {
			t.Errorf("level %d: LossAccepted = %t and Diverged = %t, want %t", level, accepted, diverged, want)
		}
	}
}
