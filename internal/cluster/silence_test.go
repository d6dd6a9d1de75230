package cluster

import (
	"testing"
	"time"
)

func TestHasSilence(t *testing.T) {
	s := State{Silences: []Silence{{Member: "h2", ID: 1}}}
	for silence, want := range map[Silence]bool{{Member: "h2", ID: 1, For: time.Second}: true, {Member: "h2", ID: 2}: false, {Member: "h3", ID: 1}: false} {
		if got := s.HasSilence(silence); got != want {
			t.Errorf("HasSilence(%+v) = %t, want %t", silence, got, want)
		}
	}
}

// fallSilent records n silences of a member, a second apart.
func (s *scene) fallSilent(member string, n int) {
	for range n {
		s.now = s.now.Add(time.Second)
		s.apply(Command{Kind: KindSilences, Silences: []Silence{{Member: member, ID: s.now.Unix(), Kind: SilenceContact}}})
	}
}

func TestKeepsFallingSilent(t *testing.T) {
	checkScenes(t, func(s *scene) { s.fallSilent("h2", FrequentSilences-1) }, func(s *scene) bool {
		_, frequent := s.KeepsFallingSilent("h2", s.now)
		return frequent
	}, []sceneRow[bool]{
		{"one more silence", func(s *scene) { s.fallSilent("h2", 1) }, true},
		{"a silence of another member", func(s *scene) { s.fallSilent("h3", 1) }, false},
		{"the silences are old", func(s *scene) { s.fallSilent("h2", 1); s.now = s.now.Add(SilenceWindow) }, false},
	})
}

func TestSilencesAreBounded(t *testing.T) {
	const limit = FrequentSilences * ReportedSilences
	checkScenes(t, func(s *scene) { s.fallSilent("h2", 1) }, func(s *scene) int { return len(s.Silences) }, []sceneRow[int]{
		{"a member has too many", func(s *scene) { s.fallSilent("h3", limit+5) }, 1 + limit},
		{"one is too old", func(s *scene) { s.now = s.now.Add(SilenceWindow); s.fallSilent("h3", 1) }, 1},
	})
}

// TestProcessEnded lets h2 find that the port of h1 refuses connections.
func TestProcessEnded(t *testing.T) {
	link := func(s *scene) *MemberLink { return &s.members["h2"].MemberLinks[0] }
	add := func(l MemberLink) func(*scene) {
		return func(s *scene) { s.members["h2"].MemberLinks = append(s.members["h2"].MemberLinks, l) }
	}
	checkScenes(t, add(MemberLink{To: "h1", State: LinkDown, Ended: true}), func(s *scene) bool { return s.reports().ProcessEnded("h1", s.now) }, []sceneRow[bool]{
		{"the process has ended", nil, true},
		{"the link is not recorded as down yet", func(s *scene) { link(s).State = LinkUp }, true},
		{"the link is merely down", func(s *scene) { link(s).Ended = false }, false},
		{"the link is to another member", func(s *scene) { link(s).To = "h3" }, false},
		{"the report is stale", func(s *scene) { s.makeStale("h2") }, false},
		{"a second link works", add(MemberLink{To: "h1", State: LinkUp}), false},
		{"a second link is down", add(MemberLink{To: "h1", State: LinkDown}), true},
		{"a link to another member works", add(MemberLink{To: "h3", State: LinkUp}), true},
	})
}
