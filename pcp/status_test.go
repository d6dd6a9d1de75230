package pcp

import (
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestSummary checks that the summary has the most severe problem and omits notes.
func TestSummary(t *testing.T) {
	f := newFixture(t)
	const lost = "h3: the leader has no contact with this member"
	for _, step := range []struct {
		command cluster.Command
		want    string
	}{
		{cluster.Command{Kind: cluster.KindTrouble, Backend: "h2", Problem: cluster.ProblemSlow, Reason: "slow"}, "primary h1; " + lost},
		{cluster.Command{Kind: cluster.KindTrouble, Backend: "h2", Problem: cluster.ProblemDiskFilling, Reason: "/data"}, "primary h1; " + lost},
		{
			cluster.Command{Kind: cluster.KindTrouble, Backend: "h1", Problem: cluster.ProblemWritesFail, Reason: "the disk of /data is full"},
			"primary h1; h1: no client can write: the disk of /data is full",
		},
		{cluster.Command{Kind: cluster.KindClearPrimary}, "no primary; h1: no client can write: the disk of /data is full"},
	} {
		f.apply(step.command)
		if got := f.deps.Status(t.Context()).Summary; got != step.want {
			t.Errorf("%q, want %q", got, step.want)
		}
	}
	f.cutOff.Store(int64(time.Minute))
	if got, want := f.deps.Status(t.Context()), f.deps.cutOff(); got.Summary != got.CutOff.Error() || got.CutOff.Member != want.Member {
		t.Errorf("%q, want %q", got.Summary, want)
	}
}

// TestWatchdogOmitsDerivedKinds checks that Watchdog.Problems lacks the kinds that programs derive from other responses.
func TestWatchdogOmitsDerivedKinds(t *testing.T) {
	s := newFixture(t).deps.Status(t.Context())
	var got []string
	for _, p := range s.Problems {
		got = append(got, p.Kind)
	}
	if want := []string{"node_quarantined", "member_lost"}; !slices.Equal(got, want) {
		t.Errorf("Problems has the kinds %q, want %q", got, want)
	}
	if got := s.Watchdog.Problems; got == nil || len(got) > 0 {
		t.Errorf("Watchdog.Problems = %#v, want an empty list", got)
	}
}

func TestLostMemberWithoutVote(t *testing.T) {
	d := newFixture(t).deps
	d.Watchdog = func() WatchdogStatus {
		return WatchdogStatus{Members: []MemberStatus{{Name: "h2", State: stateLost}, {Name: "h3", State: stateLost, NoVote: true}}}
	}
	if s, _ := d.snapshot(t.Context()); !s.Members[0].Votes || s.Members[1].Votes {
		t.Errorf("the members are %+v, want a vote only for h2", s.Members)
	}
}

// TestLeaderWithoutStatus has a leader that has not answered yet, so the other members are neither present nor absent.
func TestLeaderWithoutStatus(t *testing.T) {
	d := newFixture(t).deps
	d.Watchdog = func() WatchdogStatus {
		return WatchdogStatus{Members: []MemberStatus{{Name: "h2", State: stateLeader}, {Name: "h3", State: stateUnknown}}}
	}
	if s, _ := d.snapshot(t.Context()); s.Members[0].Votes || s.Members[1].Votes {
		t.Errorf("the members are %+v, want no known vote", s.Members)
	}
	if got := (&Server{deps: d}).presentMembers(); len(got) != 2 {
		t.Errorf("a change of the configuration is checked by %v, want h2 and h3", got)
	}
}

func TestAdviceNamesBestStandby(t *testing.T) {
	state, seen := new(cluster.State), map[string]cluster.Observation{}
	for name, end := range map[string]cluster.LSN{"h2": 1, "h3": 2, "h4": 3} {
		state.Backends = append(state.Backends, cluster.Backend{Name: name, Agent: name, Status: cluster.StatusUp, Role: cluster.RoleStandby, Rebuild: name == "h4"})
		seen[name] = cluster.Observation{Ready: true, LSN: end}
	}
	s := Server{deps: Deps{Observations: func() map[string]cluster.Observation { return seen }}}
	if got := s.bestStandby(state, "h2"); got != "h3" {
		t.Errorf("bestStandby(h2) = %s, want h3", got)
	}
}
