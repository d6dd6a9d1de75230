package build

import (
	"debug/buildinfo"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
)

func TestProgramHasTheRaceDetectorOfTheTest(t *testing.T) {
	t.Setenv(Variable, "")
	path, err := Program(t.Context(), t.TempDir(), "pgproxy-pcp", Options{})
	if err != nil {
		t.Fatal(err)
	}
	info, err := buildinfo.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if got := slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}); got != raceEnabled {
		t.Errorf("the binary has the race detector: %t, want %t", got, raceEnabled)
	}
}

// TestExistingBinary uses the test binary in place of pgproxy.
func TestExistingBinary(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv(Variable, self)
	for name, want := range map[string]string{"pgproxy": self, filepath.Base(self): self, "pgproxy-pcp": ""} {
		if got, err := existing(name, raceEnabled); got != want || err != nil {
			t.Errorf("existing(%q) = %q, %v, want %q", name, got, err, want)
		}
	}
	if !raceEnabled {
		const want = "the test has the race detector, but"
		if got, err := existing("pgproxy", true); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("a test with the race detector gets %q, %v, want the error %q", got, err, want)
		}
	}
}
