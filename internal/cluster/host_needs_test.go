package cluster

import "testing"

func TestHostNeed(t *testing.T) {
	for _, c := range []struct {
		name  string
		need  HostNeed
		state string // "" if the need is met
	}{
		{"the same version", HostNeed{Recorded: "2.36", Actual: "2.36"}, ""},
		{"no recorded version", HostNeed{Actual: "2.36"}, ""},
		{"another version", HostNeed{Locale: "de_DE", Recorded: "2.31", Actual: "2.36"}, "version 2.36 instead of 2.31"},
		{"a missing locale", HostNeed{Missing: true, Locale: "de_DE"}, "missing (locale de_DE)"},
		{"a missing collation without a locale", HostNeed{Missing: true}, "missing"},
		{"a missing file has no locale to show", HostNeed{Missing: true, File: "german.stop", Locale: "de_DE"}, "missing"},
	} {
		if unmet := c.need.Unmet(); unmet != (c.state != "") || unmet && c.need.State() != c.state {
			t.Errorf("%s: Unmet() = %t and State() = %q, want the state %q", c.name, unmet, c.need.State(), c.state)
		}
	}
}
