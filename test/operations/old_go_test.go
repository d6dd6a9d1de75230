package operations

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// TestWarningAboutOldGo checks that make package warns only about a Go that is older than the recorded one, and
// never fails because of it.
func TestWarningAboutOldGo(t *testing.T) {
	const script = root + "/scripts/warn-old-go.sh"
	needed := regexp.MustCompile(`(?m)^needed=(go[0-9.]+)$`).FindStringSubmatch(readFile(t, script))
	if needed == nil {
		t.Fatalf("%s records no version, want a line needed=goX.Y.Z", script)
	}
	for version, want := range map[string]bool{
		"go1.26.12": true, "go1.27rc1": true, "go1.27.0": true, "go1.27.1": true, "go1.27.1-X:nodwarf5": true,
		needed[1]: false, needed[1] + " X:nodwarf5": false, "go1.100.0": false,
	} {
		out, err := exec.CommandContext(t.Context(), script, version).CombinedOutput()
		if got := strings.Contains(string(out), "GOTOOLCHAIN="+needed[1]); got != want || err != nil {
			t.Errorf("for %s, the script prints %q and returns %v; want warning %t and no error", version, out, err, want)
		}
	}
}
