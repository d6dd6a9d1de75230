package cluster

import "testing"

func TestIsUniqueName(t *testing.T) {
	for name, want := range map[string]bool{"h2_0123abcd": true, "0123abcd": false, "h3_0123abcd": false, "h2_0123abc": false, "h2_archives": false} {
		if got := IsUniqueName(name, "h2"); got != want {
			t.Errorf("IsUniqueName(%q, h2) = %t, want %t", name, got, want)
		}
	}
}

// TestChangeToUniqueNames begins the change with the token "first".
func TestChangeToUniqueNames(t *testing.T) {
	unique := func(token string) string { return (&Guarantee{Token: token}).StandbyName("h2") }
	rename := func(s *scene, token string) { s.apply(Command{Kind: KindRenameStandbys, Token: token}) }
	type result struct {
		names  []string
		events int
	}
	checkScenes(t, func(s *scene) {
		s.Guarantee = &Guarantee{Rule: SyncRule{Method: SyncFirst}, Num: 1, Standbys: []GuaranteedBy{{Backend: "h2"}}}
	}, func(s *scene) result { return result{s.Guarantee.AcceptedNames("h2"), len(s.Events)} }, []sceneRow[result]{
		{"an end without a start", func(s *scene) { rename(s, "") }, result{[]string{"h2"}, 0}},
		{"the start", func(s *scene) { rename(s, "first") }, result{[]string{unique("first"), "h2"}, 1}},
		{"a second start", func(s *scene) { rename(s, "first"); rename(s, "second") }, result{[]string{unique("first"), "h2"}, 1}},
		{"the end", func(s *scene) { rename(s, "first"); rename(s, "") }, result{[]string{unique("first")}, 2}},
		{"an impostor before the end", func(s *scene) {
			rename(s, "first")
			s.apply(Command{Kind: KindImpostor, Backend: "h2", Token: "own"})
		}, result{[]string{unique("own")}, 2}},
	})
}
