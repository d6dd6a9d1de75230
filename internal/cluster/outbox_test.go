package cluster

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// nilIfEmpty returns the form that a list has after decoding.
func nilIfEmpty[T any](all []T) []T { return append([]T(nil), all...) }

func drawOutboxChange(t *rapid.T) *OutboxChange {
	keys := rapid.SampledFrom([]string{"k1", "k2"})
	problems := rapid.SliceOfN(rapid.SampledFrom([]Notice{{Problem: "node_down", Backend: "a"}, {Problem: "member_lost", Member: "a"}}), 0, 2)
	return &OutboxChange{
		Member: rapid.SampledFrom([]string{"", "a", "b"}).Draw(t, "member"), Keys: nilIfEmpty(rapid.SliceOfN(keys, 0, 2).Draw(t, "keys")),
		Hook: keys.Draw(t, "hook"), Done: rapid.Uint64Range(0, 9).Draw(t, "done"),
		Began: nilIfEmpty(problems.Draw(t, "began")), Ended: nilIfEmpty(problems.Draw(t, "ended")),
	}
}

// TestOutboxAffectsNothingElse applies the same commands to a cluster with hooks and to one without. Only their
// outboxes may differ, and every hook must find all notices that it has not received.
func TestOutboxAffectsNothingElse(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		plain := drawStart(t)
		s := plain
		for step := range 30 {
			c := drawCommand(t, &plain)
			if rapid.Bool().Draw(t, "outbox") {
				c = Command{Kind: KindOutbox, Outbox: drawOutboxChange(t)}
			}
			c.At = testStart.Add(time.Duration(step) * time.Second)
			if c.Kind != KindOutbox {
				plain, _ = Apply(plain, c)
			}
			before := encode(t, s)
			next, _ := Apply(s, c)
			replayed, _ := Apply(decodeState(t, before), roundTrip(t, c))
			if encode(t, s) != before || encode(t, replayed) != encode(t, next) {
				t.Fatalf("%v modified its argument, or has another effect on a snapshot", c)
			}
			checkOutbox(t, s.Outbox, next.Outbox)
			s = next
			if next.Outbox = nil; encode(t, next) != encode(t, plain) {
				t.Fatalf("%v: the states differ:\n%s\n%s", c, encode(t, next), encode(t, plain))
			}
		}
	})
}

func checkOutbox(t *rapid.T, before, o *Outbox) {
	if o == nil {
		return
	}
	for _, h := range o.Hooks {
		if before != nil && before.Hook(h.Key) == nil && h.Done < before.Last {
			t.Fatalf("the new hook %+v receives old notices of %+v", h, *before)
		}
		for number := h.Done + 1; number <= o.Last; number++ {
			if !slices.ContainsFunc(o.Notices, func(n Notice) bool { return n.Number == number }) {
				t.Fatalf("notice %d is missing for %+v", number, h)
			}
		}
	}
}

func TestNotices(t *testing.T) {
	s := State{Format: Format}
	apply := func(c Command) {
		t.Helper()
		var err error
		c.At = testStart
		if s, err = Apply(s, c); err != nil {
			t.Fatal(err)
		}
	}
	lost := []Notice{{Problem: "member_lost", Member: "a"}}
	for _, c := range []Command{
		{Kind: KindOutbox, Outbox: &OutboxChange{Member: "a", Keys: []string{"k"}}},
		{Kind: KindConfigure, Backends: []Spec{{Name: "renamed"}}},
		{Kind: KindAdoptPrimary, Backend: "renamed", Timeline: 1, SystemID: 7},
		{Kind: KindConfigure, Backends: []Spec{{Name: "a"}, {Name: "b"}}},
		{Kind: KindAdoptPrimary, Backend: "a", Timeline: 1, SystemID: 7},
		{Kind: KindOutage, Reason: "one cause"},
		{Kind: KindOutage, Reason: "another cause"},
		{Kind: KindConfigure, Backends: []Spec{{Name: "b"}}},
		{Kind: KindAdoptPrimary, Backend: "b", Timeline: 2, SystemID: 7},
		{Kind: KindOutage, Off: true},
		{Kind: KindOutbox, Outbox: &OutboxChange{Began: lost}},
		{Kind: KindOutbox, Outbox: &OutboxChange{Began: lost}},
		{Kind: KindOutbox, Outbox: &OutboxChange{Ended: lost}},
		{Kind: KindOutbox, Outbox: &OutboxChange{Ended: lost}},
	} {
		apply(c)
	}
	for i := range 2 * RecentEvents {
		apply(Command{Kind: KindPause, Off: i%2 == 1})
	}
	var got []string
	for _, n := range s.Outbox.Notices {
		got = append(got, fmt.Sprint(n.Number, " ", n.Kind, " ", n.From, ">", n.Backend, n.Member))
	}
	if want := []string{"1 outage >a", "2 failover a>b", "3 outage_over >b", "4 problem >a", "5 problem_over >a"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	for i := range MaxNotices {
		apply(Command{Kind: KindOutage, Off: i%2 == 1})
	}
	if all := s.Outbox.Notices; len(all) != MaxNotices || all[0].Number != 6 {
		t.Errorf("a full outbox has %d notices from number %d on", len(all), all[0].Number)
	}
}

func TestNoticeSameProblem(t *testing.T) {
	n := Notice{Problem: "slow", Backend: "h1", Member: "m1"}
	for other, want := range map[Notice]bool{
		{Problem: "slow", Backend: "h1", Member: "m1", Reason: "another reason"}: true,
		{Problem: "damaged", Backend: "h1", Member: "m1"}:                        false,
		{Problem: "slow", Backend: "h2", Member: "m1"}:                           false,
		{Problem: "slow", Backend: "h1", Member: "m2"}:                           false,
	} {
		if got := n.SameProblem(other); got != want {
			t.Errorf("SameProblem(%+v) = %t, want %t", other, got, want)
		}
	}
}

func TestNoticeOfANewPrimary(t *testing.T) {
	checkScenes(t, func(s *scene) {
		s.PrimaryTerms = []PrimaryTerm{{Timeline: 3, Backend: "h1"}}
		s.apply(Command{Kind: KindOutbox, Outbox: &OutboxChange{Member: "h1", Keys: []string{"k"}}})
	}, func(s *scene) (all []string) {
		for _, n := range s.Outbox.Notices {
			all = append(all, fmt.Sprintf("%s %s>%s %q", n.Kind, n.From, n.Backend, n.Reason))
		}
		return all
	}, []sceneRow[[]string]{
		{"a failover has only begun", (*scene).beginFailover, nil},
		{"a failover", func(s *scene) {
			s.apply(Command{Kind: KindBegin, Operation: Failover, Backend: "h1", Reason: "lost"})
			s.advance(PhaseDetach)
			s.promote()
		}, []string{`failover h1>h2 "lost"`}},
		{"a switchover", func(s *scene) {
			s.beginSwitchover()
			s.advance(PhaseDrain, PhaseBarrier, PhaseStop)
			s.promote()
		}, []string{`switchover h1>h2 ""`}},
		{"a server that holds restored data starts another timeline", func(s *scene) {
			s.Backend("h1").Status = StatusDown
			s.apply(Command{Kind: KindBeginRestore, Backend: "h2"}, Command{Kind: KindAcceptRestore, Backend: "h2", SystemID: 7, Timeline: 4}, Command{Kind: KindEnd})
			s.adopt("h2", 5)
		}, nil},
	})
}
