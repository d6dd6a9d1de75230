package version

import (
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
