package route

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// TestFindReturnsTheFirstMatch compares the indexed lookup with a scan that compiles every pattern.
func TestFindReturnsTheFirstMatch(t *testing.T) {
	patterns := rapid.SampledFrom([]string{"", "", "a", "A", "b", "ab", "a|b", "a.*", ".*", ".", `a\.b`, "a.b", "(?i)a", "[a]", "[aA]", "(a)", "^a$", "a?"})
	names := rapid.SampledFrom([]string{"", "a", "A", "b", "ab", "a.b", "axb", "a\nb", "a\n", "ba"})
	logins := func(names *rapid.Generator[string]) *rapid.Generator[Login] {
		return rapid.Custom(func(t *rapid.T) Login {
			return Login{names.Draw(t, "database"), names.Draw(t, "user"), names.Draw(t, "server name")}
		})
	}
	matches := func(flags, pattern, name string) bool {
		return pattern == "" || regexp.MustCompile(`\A(?s`+flags+`:`+pattern+`)\z`).MatchString(name)
	}
	rapid.Check(t, func(t *rapid.T) {
		var routes []*Route
		for _, match := range rapid.SliceOfN(logins(patterns), 0, 30).Draw(t, "routes") {
			routes = append(routes, &Route{Match: match})
		}
		table, err := NewTable(routes)
		if err != nil {
			t.Fatal(err)
		}
		for _, l := range rapid.SliceOfN(logins(names), 10, 10).Draw(t, "logins") {
			want := slices.IndexFunc(routes, func(r *Route) bool {
				physicalReplication := l.Database == ""
				return (!physicalReplication || r.Match.Database == "") &&
					matches("", r.Match.Database, l.Database) && matches("", r.Match.User, l.User) && matches("i", r.Match.ServerName, l.ServerName)
			})
			if got := slices.Index(routes, table.Find(l)); got != want {
				t.Fatalf("%q matches route %d, want %d", l, got, want)
			}
		}
	})
}

func TestInvalidPatternNamesItsRoute(t *testing.T) {
	for _, match := range []Login{{Database: "a)(b"}, {User: "["}, {ServerName: "*"}} {
		if _, err := NewTable([]*Route{{}, {Match: match}}); err == nil || !strings.Contains(err.Error(), "routes[1]") {
			t.Errorf("%q: %v", match, err)
		}
	}
}
