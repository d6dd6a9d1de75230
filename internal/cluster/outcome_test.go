package cluster

import (
	"cmp"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// failProbes lets the write probes of h2 fail for ten seconds with an I/O error, while h3 commits.
func (s *scene) failProbes() {
	s.members["h2"].Outcome = &Outcome{Failure: &Failure{Step: StepWrite, Backend: "h1", Probed: 10 * time.Second, SQLState: pgerrcode.IOError}}
	s.members["h3"].Outcome = &Outcome{Committed: time.Second}
}

func TestCannotServe(t *testing.T) {
	const patience = 20 * time.Second
	failure := func(s *scene) *Failure { return s.members["h2"].Outcome.Failure }
	other := func(s *scene) *Outcome { return s.members["h3"].Outcome }
	sqlState := func(code string) func(*scene) { return func(s *scene) { failure(s).SQLState = code } }
	checkScenes(t, (*scene).failProbes, func(s *scene) bool { return s.reports().CannotServe("h2", s.now, patience) != "" }, []sceneRow[bool]{
		{"only this member's writes fail", nil, true},
		{"its logins fail", func(s *scene) { failure(s).Step = StepLogin }, true},
		{"its commits fail", func(s *scene) { failure(s).Step = StepCommit }, true},
		{"it has not reported", func(s *scene) { delete(s.members, "h2") }, false},
		{"its report is stale", func(s *scene) { s.makeStale("h2") }, false},
		{"it reports no outcome", func(s *scene) { s.members["h2"].Outcome = nil }, false},
		{"its failure has ended", func(s *scene) { failure(s).Ended = time.Second }, false},
		{"the primary is paused", func(s *scene) { failure(s).Step = StepPaused }, false},
		{"its failure is new", func(s *scene) { failure(s).Probed = timing.OutageAfter - 1 }, false},
		{"its failure may be a silence", sqlState(""), false},
		{"the silence has outlasted the patience", func(s *scene) { failure(s).SQLState, failure(s).Probed = "", patience }, true},
		{"its probes have just begun to hang", func(s *scene) { failure(s).Hangs, failure(s).Probed = true, timing.OutageAfter }, false},
		{"its probes have failed for as long", func(s *scene) { failure(s).Probed = timing.OutageAfter }, true},
		{"its probes keep hanging", func(s *scene) { failure(s).Hangs = true }, true},
		{"they hang after an error of the server", func(s *scene) { failure(s).Hangs, failure(s).SQLState = true, pgerrcode.DiskFull }, true},
		{"the server has too many connections", sqlState(pgerrcode.TooManyConnections), false},
		{"a lock is not available", sqlState(pgerrcode.LockNotAvailable), false},
		{"the server is starting", sqlState(pgerrcode.CannotConnectNow), false},
		{"the server is read-only", sqlState(pgerrcode.ReadOnlySQLTransaction), false},
		{"the other member's report is stale", func(s *scene) { s.makeStale("h3"); failure(s).Probed = time.Hour }, false},
		{"the other member has never committed", func(s *scene) { other(s).Committed = 0 }, false},
		{"it last committed before the failure", func(s *scene) { other(s).Committed = time.Minute }, false},
		{"its commit was only assumed", func(s *scene) { other(s).Assumed = true }, false},
		{"it has only just recovered", func(s *scene) { other(s).Failure = &Failure{Ended: timing.WritesSettled - 1} }, false},
		{"it has recovered earlier", func(s *scene) { other(s).Failure = &Failure{Ended: timing.WritesSettled} }, true},
	})
}

func TestMemberIsNotAnotherWriter(t *testing.T) {
	s := newScene(t)
	s.failProbes()
	if s.reports().othersWrite("h3", s.ago(time.Minute), s.now) {
		t.Error("othersWrite(h3) = true although only h3 commits, want false")
	}
}

func TestCommittedAfterEndsWithAFailure(t *testing.T) {
	r := Reported{At: testStart, Report: Report{Outcome: &Outcome{Committed: time.Second, Failure: &Failure{Step: StepCommit}}}}
	if r.CommittedAfter(testStart.Add(-time.Minute)) {
		t.Error("CommittedAfter() = true although a later probe has failed, want false")
	}
}

func TestKindsOfFailure(t *testing.T) {
	for _, c := range []struct {
		name            string
		failure         Failure
		silent, refused bool
	}{
		{"no lease", Failure{Step: StepNoLease}, true, false},
		{"no primary", Failure{Step: StepNoPrimary}, false, false},
		{"an unanswered login", Failure{Step: StepLogin}, true, false},
		{"a bad certificate", Failure{Step: StepLogin, Certificate: true}, false, false},
		{"a wrong password", Failure{Step: StepLogin, SQLState: pgerrcode.InvalidPassword}, false, true},
		{"a hanging login after a wrong password", Failure{Step: StepLogin, SQLState: pgerrcode.InvalidPassword, Hangs: true}, false, false},
		{"a failed write after a wrong password", Failure{Step: StepWrite, SQLState: pgerrcode.InvalidPassword}, false, false},
		{"a login to a full server", Failure{Step: StepLogin, SQLState: pgerrcode.TooManyConnections}, false, false},
	} {
		if silent, refused := c.failure.Silent(), c.failure.LoginRefused(); silent != c.silent || refused != c.refused {
			t.Errorf("%s: Silent() = %t and LoginRefused() = %t, want %t and %t", c.name, silent, refused, c.silent, c.refused)
		}
	}
}

// TestUnavailable examines a virtual IP on h1, to which h2 and h3 cannot connect.
func TestUnavailable(t *testing.T) {
	a := Address{Address: "10.0.0.9/24", Holder: "h1"}
	checkScenes(t, func(s *scene) {
		for _, name := range []string{"h2", "h3"} {
			s.members[name].Unreached = []Unreached{{Address: a.Address, Holder: a.Holder, For: time.Minute}}
		}
	}, func(s *scene) cause.Code {
		_, why := s.reports().Unavailable(a, s.now)
		return cmp.Or(why, new(cause.Cause)).Code
	}, []sceneRow[cause.Code]{
		{"a majority cannot connect", nil, cause.AddressUnreached},
		{"the holder has the address", func(s *scene) { s.members["h1"].Links = []Link{{Address: a.Address, Held: true}} }, cause.AddressUnreached},
		{"the holder has not added it", func(s *scene) { s.members["h1"].Links = []Link{{Address: a.Address, Missing: time.Second}} }, cause.AddressNotAdded},
		{"one report is on another address", func(s *scene) { s.members["h3"].Unreached[0].Address = "10.0.0.8/24" }, ""},
		{"one report is on the previous holder", func(s *scene) { s.members["h3"].Unreached[0].Holder = "h2" }, ""},
		{"one report is stale", func(s *scene) { s.makeStale("h3") }, ""},
	})
}
