package cluster

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// TestEndOfUnprepared checks that the event does not claim that a failover is possible. The problem also ends when the
// only standby is lost.
func TestEndOfUnprepared(t *testing.T) {
	got := Problem{Kind: ProblemUnprepared, Backend: "h1"}.event(true).Text()
	if want := "the missing prerequisite for failover is no longer reported"; got != want {
		t.Errorf("the event is %q, want %q", got, want)
	}
}

func TestStanding(t *testing.T) {
	checkScenes(t, nil, func(s *scene) (all []string) {
		for _, p := range s.Standing() {
			text := p.Kind.String()
			if !p.Until.IsZero() {
				text += fmt.Sprint(" due in ", p.Until.Sub(s.now))
			}
			all = append(all, text)
		}
		return all
	}, []sceneRow[[]string]{
		{"commits wait for a standby", func(s *scene) { s.Guarantee = &Guarantee{} }, nil},
		{"commits wait for none", func(s *scene) { s.Guarantee = &Guarantee{Suspended: s.now} }, []string{"unprotected"}},
		{"their primary has been removed", func(s *scene) {
			s.Guarantee, s.Primary, s.Backends = &Guarantee{Suspended: s.now}, "", s.Backends[1:]
		}, nil},
		{"a pause", func(s *scene) { s.apply(Command{Kind: KindPause}) }, []string{"paused"}},
		{"a pause causes an outage", func(s *scene) {
			s.apply(Command{Kind: KindPause}, Command{Kind: KindOutage})
		}, []string{"writes_fail", "paused due in 0s"}},
		{"a pause with a duration causes an outage", func(s *scene) {
			s.apply(Command{Kind: KindPause, Until: s.now.Add(time.Minute)}, Command{Kind: KindOutage})
		}, []string{"writes_fail", "paused due in 1m0s"}},
	})
}

func TestKnownProblems(t *testing.T) {
	l := Local{Backend: "h1", Problems: []LocalProblem{{Kind: "from_a_newer_release"}, {Kind: ""}, {Kind: "disk_filling", Detail: "/a"}}}
	if got, want := l.Known(), []Problem{{Kind: ProblemDiskFilling, Backend: "h1", Detail: "/a"}}; !slices.Equal(got, want) {
		t.Errorf("Known() = %+v, want %+v", got, want)
	}
}

func TestFindProblem(t *testing.T) {
	s := State{Format: Format, Problems: []Problem{
		{Kind: ProblemNotReplaced, Backend: "h1"},
		{Kind: ProblemSlow, Backend: "h2"},
		{Kind: ProblemDamaged, Backend: "h2"},
		{Kind: ProblemNoReaders, Backend: "h2"},
		{Kind: ProblemFileFaulty, Member: "m1", Detail: "another member"},
		{Kind: ProblemRestart, Member: "m2", Detail: "another kind"},
		{Kind: ProblemFileFaulty, Member: "m2", Detail: "line 3"},
	}}
	if got := s.Problem("h2"); got == nil || got.Kind != ProblemDamaged {
		t.Errorf("Problem(h2) = %+v, want the damage, which is the most severe", got)
	}
	if got, want := s.Fault("m2", ProblemFileFaulty), "line 3"; got != want {
		t.Errorf("Fault(m2) = %q, want %q", got, want)
	}
}

func TestProblemEvents(t *testing.T) {
	checkScenes(t, func(s *scene) {
		s.command = Command{Kind: KindTrouble, Backend: "h1", Problem: ProblemWritesFail, Cause: &cause.Cause{Code: cause.NoHolder}}
		s.apply(s.command)
	}, (*scene).newEventKinds, []sceneRow[[]EventKind]{
		{"the same cause", nil, nil},
		{"another cause", func(s *scene) { s.command.Cause = &cause.Cause{Code: cause.AddressInUse} }, []EventKind{EventTrouble}},
		{"another detail", func(s *scene) { s.command.Reason = "more" }, []EventKind{EventTrouble}},
		{"the end", func(s *scene) { s.command.Off = true }, []EventKind{EventTroubleOver}},
	})
}
