package cluster

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// TestOutageInHistory checks that the history has the whole of an outage exactly once, with or without a change of the primary.
func TestOutageInHistory(t *testing.T) {
	type step struct {
		second int
		Command
	}
	begin := step{14, Command{Kind: KindOutage, Silent: 4 * time.Second, SQLState: "53100"}}
	cause := step{19, Command{Kind: KindOutage, Reason: "full"}}
	end := step{40, Command{Kind: KindOutage, Off: true}}
	lost := func(second int) step { return step{second, Command{Kind: KindClearPrimary, Reason: "lost"}} }
	adopt := func(second int, name string, timeline uint32) step {
		return step{second, Command{Kind: KindAdoptPrimary, Backend: name, Timeline: timeline, SystemID: 7}}
	}
	for name, c := range map[string]struct {
		steps []step
		want  []string
	}{
		"only a SQLSTATE":   {[]step{begin, end}, []string{"h1>h1 30s a disk of the primary is full, last SQLSTATE 53100"}},
		"first known one":   {[]step{begin, cause, {30, Command{Kind: KindOutage, Reason: "later"}}, end}, []string{"h1>h1 30s full"}},
		"overlapping":       {[]step{begin, cause, end, {44, Command{Kind: KindOutage, Silent: 9 * time.Second, Reason: "again"}}, {55, end.Command}}, []string{"h1>h1 30s full", "h1>h1 15s again"}},
		"a change":          {[]step{begin, lost(20), adopt(21, "h2", 2), end}, []string{"h1>h2 30s lost"}},
		"two changes":       {[]step{begin, lost(20), adopt(21, "h2", 2), lost(30), adopt(31, "h1", 3), end}, []string{"h1>h2 11s lost", "h2>h1 19s lost"}},
		"a change before":   {[]step{lost(1), adopt(2, "h2", 2), begin, cause, end}, []string{"h1>h2 1s lost", "h2>h2 30s full"}},
		"one after another": {[]step{begin, cause, end, {50, Command{Kind: KindOutage, Silent: 5 * time.Second, Reason: "again"}}, {55, end.Command}}, []string{"h1>h1 30s full", "h1>h1 10s again"}},
	} {
		s := State{Format: Format, Epoch: 1, Primary: "h1", Timeline: 1, SystemID: 7, Backends: []Backend{
			{Name: "h1", Status: StatusUp, Role: RolePrimary}, {Name: "h2", Status: StatusUp, Role: RoleStandby},
		}}
		for _, step := range c.steps {
			step.At = testStart.Add(time.Duration(step.second) * time.Second)
			var err error
			if s, err = Apply(s, step.Command); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}
		var got []string
		for _, change := range s.Changes {
			got = append(got, fmt.Sprintf("%s>%s %v %s", change.From, change.To, change.NoWrites, change.Cause.Or(change.Reason)))
		}
		if !slices.Equal(got, c.want) || s.Outage != nil {
			t.Errorf("%s: history %q, want %q; outage %+v", name, got, c.want, s.Outage)
		}
	}
}

func TestOutageNeedsAllMembersUpgraded(t *testing.T) {
	s := State{Format: Release100, Primary: "h1", Backends: []Backend{{Name: "h1"}}}
	if next, err := Apply(s, Command{Kind: KindOutage}); err == nil {
		t.Errorf("level 7 has recorded %+v", next.Outage)
	}
}

// TestOutageKeepsAgentsFinding checks that an outage and the agent's ProblemWritesFail are merged into one
// problem that names each cause once.
func TestOutageKeepsAgentsFinding(t *testing.T) {
	const found = "the disk of /a is full"
	for cause, want := range map[string]string{"": "cause unknown; " + found, "h1 cannot write: " + found: "h1 cannot write: " + found} {
		s := State{Primary: "h1", Outage: &Outage{Cause: cause}, Problems: []Problem{{Kind: ProblemWritesFail, Backend: "h1", Detail: found}}}
		if all := s.Standing(); len(all) != 1 || all[0].Detail != want {
			t.Errorf("got %+v, want %q", all, want)
		}
	}
}
