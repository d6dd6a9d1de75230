package cluster

import "testing"

func TestCompareSites(t *testing.T) {
	sites := func(h1, h2 string) func(*scene) {
		return func(s *scene) { s.Sites = map[string]string{"h1": h1, "h2": h2} }
	}
	checkScenes(t, nil, func(s *scene) string {
		return trueOnes(map[string]bool{"same": s.SameSite("h1", "h2"), "other": s.OtherSite("h1", "h2")})
	}, []sceneRow[string]{
		{"one site", sites("east", "east"), "same"},
		{"two sites", sites("east", "west"), "other"},
		{"no sites", nil, ""},
		{"the first has none", sites("", "west"), ""},
		{"the second has none", sites("east", ""), ""},
	})
}

// TestProtectionOfASite lets commits wait for h3, which is the only server at the other site.
func TestProtectionOfASite(t *testing.T) {
	checkScenes(t, func(s *scene) {
		s.Sites = map[string]string{"h1": "east", "h2": "east", "h3": "west"}
		s.Guarantee = &Guarantee{Rule: SyncRule{Method: SyncFirst, OtherSite: true}, Num: 1, Standbys: []GuaranteedBy{{Backend: "h3"}}}
		s.Sync = s.Guarantee.syncRecord()
	}, func(s *scene) string {
		return trueOnes(map[string]bool{"protected": s.SiteProtected(), "unprotected": s.SiteUnprotected()})
	}, []sceneRow[string]{
		{"the choice is in effect", nil, "protected"},
		{"the choice is suspended", func(s *scene) { s.Guarantee.Suspended = s.now }, ""},
		{"the operator manages the setting", func(s *scene) { s.Guarantee = nil }, ""},
		{"the standby is at the primary's site", func(s *scene) { s.Sites["h3"] = "east" }, "unprotected"},
		{"the rule allows that", func(s *scene) { s.Sites["h3"], s.Guarantee.Rule.OtherSite = "east", false }, ""},
	})
}

func TestSitesNeedNames(t *testing.T) {
	sites := func(member, site string) func(*scene) {
		return func(s *scene) { s.command = Command{Kind: KindSites, Sites: map[string]string{member: site}} }
	}
	checkSceneRefusals(t, nil, []sceneRow[string]{
		{"both names", sites("h1", "east"), ""},
		{"no member", sites("", "east"), "empty name"},
		{"no site", sites("h1", ""), "empty name"},
	})
}
