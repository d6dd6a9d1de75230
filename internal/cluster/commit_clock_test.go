package cluster

import (
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

func TestRecordOfCommitsBegins(t *testing.T) {
	reported := func(edit func(*ProbeResult, *Local)) applyRule {
		p := ProbeResult{Backend: "h1", Address: "h1:5432", Ready: true, Role: RolePrimary, SystemID: 7, Timeline: 3, LSN: 100, Run: Run{Ended: 1}}
		l := Local{Backend: "h1", Server: ServerPrimary, Timeline: 3, End: 100}
		edit(&p, &l)
		reports := Reports{"h1": {At: testStart, Report: Report{Probes: []ProbeResult{p}, Local: &l}}}
		return newApplyRule(t, func(s *State) any {
			clock := NewCommitClock(s, testStart)
			return clock.Next(s, reports, nil, testStart) != nil
		}).after(Command{Kind: KindMaxLoss, MaxLoss: time.Minute})
	}
	working, unready := reported(func(*ProbeResult, *Local) {}), reported(func(p *ProbeResult, _ *Local) { p.Ready = false })
	working.gives("the probe and the agent see the primary", true)
	working.gives("the loss has no limit", false, Command{Kind: KindMaxLoss})
	working.onDisk().gives("the primary is on a DRBD disk", false)
	unready.gives("the probe has failed", false)
	reported(func(p *ProbeResult, _ *Local) { p.Role = RoleStandby }).gives("it has found a standby", false)
	reported(func(p *ProbeResult, _ *Local) { p.Timeline = 4 }).gives("it has found another timeline", false)
	reported(func(p *ProbeResult, _ *Local) { p.Run.Ended = 0 }).gives("it does not count transactions", false)
	reported(func(_ *ProbeResult, l *Local) { l.Server = ServerStarting }).gives("the agent has not seen the primary yet", false)

	noAgent := func(s *State) { s.Backend("h1").Agent = "" }
	working.with(noAgent).gives("the primary has no agent", true)
	unready.with(noAgent).gives("it has no agent, and the probe has failed", false)
}

func TestOnlyAKnownOutageIsNoCommit(t *testing.T) {
	for _, tt := range []struct {
		situation   string
		status      Status
		least, most time.Duration
	}{
		{"the members could use the primary while the probes failed", StatusUp, 5 * time.Minute, 6 * time.Minute},
		{"the outage may have ended right after the last failed probe", StatusDown, 2*timing.MarksInterval + time.Second, 10 * time.Second},
	} {
		r := newRecorder(t)
		r.blind, r.state.Backends[0].Status = true, tt.status
		r.pass(5 * time.Minute)
		r.blind, r.origin = false, r.lsn
		r.commit()
		r.pass(timing.MarksInterval)
		r.expect(tt.situation, tt.least, tt.most)
	}
}

func TestIdleClusterWritesNoCommits(t *testing.T) {
	r := newRecorder(t)
	r.state.Backends = append(r.state.Backends, Backend{Name: "h3", Status: StatusUp})
	writes := r.writes
	if r.pass(time.Minute); r.writes != writes {
		t.Errorf("with a standby that has no agent, the cluster has written %d entries, want none", r.writes-writes)
	}

	// The record must include autovacuum's commit, or that would count again once the agent no longer lists it.
	r.commit()
	r.quiet = []Stretch{{From: r.flushed, To: r.lsn}}
	r.pass(timing.MarksInterval)
	r.quiet = nil
	r.pass(time.Minute)
	r.expect("after a commit of autovacuum", 0, 0)
}

func TestRestartDividesABatch(t *testing.T) {
	const seen, down, started = 10 * time.Second, 20 * time.Second, 150
	whole, divided := []Batch{{200, seen}}, []Batch{{started, seen}, {200, down}}
	for situation, tt := range map[string]struct {
		clock  CommitClock
		origin LSN
		want   []Batch
	}{
		"the primary has started after an outage": {CommitClock{down: down, origin: 1}, started + OriginMargin, divided},
		"the outage preceded the last probe":      {CommitClock{down: seen / 2, origin: 1}, started + OriginMargin, whole},
		"the primary has kept running":            {CommitClock{down: down, origin: started + OriginMargin}, started + OriginMargin, whole},
		"the position of its start is unknown":    {CommitClock{down: down, origin: 1}, 0, whole},
	} {
		got := tt.clock.newBatches(&Commits{Batches: []Batch{{End: 100}}, Seen: seen}, Observation{LSN: 200, Run: Run{Origin: tt.origin}})
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: newBatches = %v, want %v", situation, got, tt.want)
		}
	}
}

func TestLastSignsOfCommits(t *testing.T) {
	probed := func(after time.Duration, backend string, ready bool) Reported {
		return Reported{At: testStart.Add(after), Report: Report{Probes: []ProbeResult{{Backend: backend, Ready: ready}}}}
	}
	all := Reports{"a": probed(0, "h1", true), "b": probed(-time.Second, "h1", true), "c": probed(time.Second, "h1", false), "d": probed(time.Second, "h2", true)}
	for range 20 { // The order of a map varies.
		if got := all.lastReportedReady(&Backend{Name: "h1"}); !got.Equal(testStart) {
			t.Fatalf("lastReportedReady = %v, want %v", got, testStart)
		}
	}
	for _, o := range []Outcome{{Committed: time.Second}, {Committed: time.Second, Wrote: time.Minute}, {Committed: time.Minute, Wrote: time.Second}} {
		all := Reports{"a": {At: testStart.Add(time.Second), Report: Report{Outcome: &o}}}
		if got := all.lastWrite(); !got.Equal(testStart) {
			t.Errorf("lastWrite with the ages %v and %v = %v, want %v", o.Committed, o.Wrote, got, testStart)
		}
	}
}

func TestQuietStretchShortensOnlyTheBatchThatEndsInIt(t *testing.T) {
	got := withoutQuiet([]Batch{{100, 1}, {200, 2}, {300, 3}}, []Stretch{{From: 150, To: 250}})
	if want := []Batch{{100, 1}, {150, 2}, {300, 3}}; !slices.Equal(got, want) {
		t.Errorf("withoutQuiet = %v, want %v", got, want)
	}
}

func TestThinningKeepsTheBoundaryAtAStandby(t *testing.T) {
	var all []Batch
	for i := range maxBatches + 1 {
		all = append(all, Batch{End: LSN(10 * (i + 1)), Since: time.Duration(i) * time.Second})
	}
	got := thinned(all, []LSN{all[0].End, all[maxBatches].End}, time.Minute)
	if len(got) != maxBatches || got[0] != all[0] {
		t.Errorf("thinned = %v, want %d batches that begin with %v", got, maxBatches, all[0])
	}
}
