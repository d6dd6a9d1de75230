package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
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

func TestOutageNeedsAPrimary(t *testing.T) {
	checkSceneRefusals(t, func(s *scene) {
		s.State, s.command = State{Format: Format}, Command{Kind: KindOutage}
	}, []sceneRow[string]{
		{"an outage begins", nil, "never been a primary"},
		{"an outage ends", func(s *scene) { s.command.Off = true }, ""},
	})
}

// TestStartOfAnOutage reports a minute without writes, ten seconds after the end of another outage.
func TestStartOfAnOutage(t *testing.T) {
	checkScenes(t, func(s *scene) {
		s.Changes = []Change{{At: s.ago(10 * time.Second), From: "h1", To: "h1", Outage: true}}
	}, func(s *scene) time.Duration {
		s.apply(Command{Kind: KindOutage, Silent: time.Minute})
		return s.now.Sub(s.Outage.Since)
	}, []sceneRow[time.Duration]{
		{"the two overlap", nil, 10 * time.Second},
		{"the other one ended earlier", func(s *scene) { s.Changes[0].At = s.ago(time.Hour) }, time.Minute},
		{"the other entry is no outage", func(s *scene) { s.Changes[0].Outage = false }, time.Minute},
		{"the clock of the previous leader was ahead", func(s *scene) { s.Changes[0].At = s.now.Add(time.Hour) }, time.Minute},
	})
}

// TestEndOfAnOutage ends an outage that has lasted for a minute, with a doubt whether the primary has kept its data.
func TestEndOfAnOutage(t *testing.T) {
	during := func(s *scene, c Change) {
		c.At, c.Reason = s.ago(time.Second), "change"
		s.Changes = []Change{c}
	}
	checkScenes(t, func(s *scene) {
		s.apply(Command{Kind: KindOutage, Silent: time.Minute, Reason: "outage"})
		s.command = Command{Kind: KindOutage, Off: true, Reason: "doubt"}
	}, func(s *scene) (all []string) {
		s.apply(s.command)
		for _, c := range s.Changes {
			all = append(all, fmt.Sprintf("%s: %s, only an outage: %t", c.Cause.Or(c.Reason), cmp.Or(c.Unknown, describeLoss(&c)), c.OnlyOutage()))
		}
		return all
	}, []sceneRow[[]string]{
		{"the primary has stayed", nil, []string{"outage: doubt, only an outage: true"}},
		{"there is no doubt", func(s *scene) { s.command.Reason = "" }, []string{"outage: 0 bytes, only an outage: true"}},
		{"the level of 1.0.1 records no doubt", func(s *scene) { s.Format = Release101 }, []string{"outage: 0 bytes, only an outage: true"}},
		{"a switchover has failed meanwhile", func(s *scene) {
			during(s, Change{From: "h1", To: "h1", Kind: Switchover, Lost: &Loss{}})
		}, []string{"change: doubt, only an outage: false"}},
		{"another server has taken over", func(s *scene) {
			during(s, Change{From: "h2", To: "h1", Lost: &Loss{}})
		}, []string{"change: 0 bytes, only an outage: false"}},
		{"the loss was unknown already", func(s *scene) {
			during(s, Change{From: "h1", To: "h1", Unknown: "replaced"})
		}, []string{"outage: replaced, only an outage: true"}},
		{"a leader whose clock was ahead has ended another outage", func(s *scene) {
			during(s, Change{From: "h1", To: "h1", Lost: &Loss{}, Outage: true})
		}, []string{"change: 0 bytes, only an outage: true", "outage: doubt, only an outage: true"}},
	})
}

func TestOutageKeepsItsFirstCode(t *testing.T) {
	s, first := newScene(t), &cause.Cause{Code: cause.NoHolder}
	s.apply(Command{Kind: KindOutage, Cause: first}, Command{Kind: KindOutage, Reason: "later"}, Command{Kind: KindOutage, Off: true})
	if got := s.Changes[0]; !got.Cause.Equal(first) {
		t.Errorf("the history has %+v, want the cause %v", got, first)
	}
}
