package transparency

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest/wirescript"
)

// minScripts is the minimum number of scripts. It guards against scripts being dropped by accident.
const minScripts = 160

// testDirect runs every script directly against PostgreSQL and stores the transcripts in wants. Without
// -short, it runs each script twice to check that it is deterministic. A failure here is a bug in the script.
func testDirect(t *testing.T, r *wirescript.Runner, all []*wirescript.Script, wants map[string]*wirescript.Transcript) {
	if len(all) < minScripts {
		t.Errorf("%d scripts, want at least %d", len(all), minScripts)
	}
	for _, s := range all {
		t.Run(s.Name, func(t *testing.T) {
			first := mustRun(t, r, s)
			for _, p := range first.Problems {
				t.Error(p)
			}
			if testing.Verbose() || t.Failed() {
				t.Logf("transcript:\n%s", first)
			}
			wants[s.Name] = first
			if testing.Short() {
				return
			}
			if diff := wirescript.Compare(first, mustRun(t, r, s)); diff != "" {
				t.Errorf("two runs against the same server differ: %s", diff)
			}
		})
	}
}
