package cluster

import "testing"

func TestMayBeSynchronous(t *testing.T) {
	for p, want := range map[Preference]bool{{}: true, {Rank: -1}: false, {Async: true}: false} {
		if got := p.MayBeSynchronous(); got != want {
			t.Errorf("%+v: MayBeSynchronous() = %t, want %t", p, got, want)
		}
	}
}

func TestCatchUpIsReached(t *testing.T) {
	c := CatchUp{Timeline: 3, End: 100}
	for at, want := range map[Fork]bool{{3, 100}: true, {3, 99}: false, {2, 100}: false} {
		if got := c.ReachedBy(at.Timeline, at.End); got != want {
			t.Errorf("ReachedBy(%d, %d) = %t, want %t", at.Timeline, at.End, got, want)
		}
	}
}

func TestCatchUpRefusals(t *testing.T) {
	checkSceneRefusals(t, func(s *scene) {
		s.command = Command{Kind: KindCatchUp, CatchUp: &CatchUp{Backend: "h2", Source: "h3"}}
	}, []sceneRow[string]{
		{"a failover chooses a standby", (*scene).beginFailover, ""},
		{"there is no operation", nil, "no failover"},
		{"the operation is in another phase", (*scene).beginSwitchover, "no failover"},
		{"the standby is unknown", func(s *scene) { s.beginFailover(); s.command.CatchUp.Backend = "h9" }, "unknown backend"},
		{"the source is unknown", func(s *scene) { s.beginFailover(); s.command.CatchUp.Source = "h9" }, "unknown backend"},
	})
}

func TestCatchUpBeginsAndEnds(t *testing.T) {
	s := newScene(t)
	s.beginFailover()
	for _, want := range []*CatchUp{nil, {Backend: "h2", Source: "h3"}, nil} {
		if s.apply(Command{Kind: KindCatchUp, CatchUp: want}); s.Operation.CatchUp != want {
			t.Errorf("the catch-up is %+v, want %+v", s.Operation.CatchUp, want)
		}
	}
}
