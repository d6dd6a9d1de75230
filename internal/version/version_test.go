package version

import (
	"errors"
	"os"
	"regexp"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
)

func TestVersion(t *testing.T) {
	vcs := func(modified string) []debug.BuildSetting {
		return []debug.BuildSetting{{Key: "vcs.revision", Value: "abc123"}, {Key: "vcs.modified", Value: modified}}
	}
	source := strings.TrimSpace(release)
	tests := []struct {
		version string
		info    debug.BuildInfo
		want    string
	}{
		{"", debug.BuildInfo{}, "pgproxy " + source + ", commit unknown, "},
		{"", debug.BuildInfo{Main: debug.Module{Version: "v1.2.3"}}, "pgproxy " + source + ", commit unknown, "},
		{"v2.0.0", debug.BuildInfo{Main: debug.Module{Version: "v1.2.3"}, Settings: vcs("false")}, "pgproxy v2.0.0, commit abc123, "},
		{"v2.0.0", debug.BuildInfo{Settings: vcs("true")}, "pgproxy v2.0.0, commit abc123 (modified), "},
	}
	for _, tt := range tests {
		want := tt.want + runtime.Version() + " " + runtime.GOOS + "/" + runtime.GOARCH
		if got := line(tt.version, &tt.info); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// TestChangelogNamesVersion checks that the newest entry of the changelog describes this version.
func TestChangelogNamesVersion(t *testing.T) {
	changelog, err := os.ReadFile("../../CHANGELOG.md")
	if err != nil {
		t.Fatal(err)
	}
	got := regexp.MustCompile(`(?m)^## .*`).Find(changelog)
	if want := "## " + Short(""); string(got) != want {
		t.Errorf("the newest entry of CHANGELOG.md is %q, want %q", got, want)
	}
}

func TestReadmeNamesVersion(t *testing.T) {
	readme, err := os.ReadFile("../../README.md")
	if want := "This is pgproxy " + Short("") + "."; !strings.Contains(string(readme), want) {
		t.Errorf("README.md lacks %q (%v), want it in the introduction", want, err)
	}
}

// TestChangelogSections checks that each release has a number and a row in the manual's table, and that its section
// begins with the steps for an upgrade.
func TestChangelogSections(t *testing.T) {
	changelog, err1 := os.ReadFile("../../CHANGELOG.md")
	manual, err2 := os.ReadFile("../../docs/upgrades.md")
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	const first = "### What you must do"
	sections := regexp.MustCompile(`(?m)^## (.*)\n+(.*)`).FindAllStringSubmatch(string(changelog), -1)
	for _, s := range sections {
		if row := "| [" + s[1] + "]("; !strings.Contains(string(manual), row) {
			t.Errorf("the table of releases in docs/upgrades.md lacks %s, want a row that begins with %q", s[1], row)
		}
		if s[2] != first {
			t.Errorf("the section %s of CHANGELOG.md begins with %q, want %q", s[1], s[2], first)
		}
	}
}
