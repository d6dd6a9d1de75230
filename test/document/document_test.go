package document

import (
	"os"
	"path/filepath"
	"testing"
)

func TestFill(t *testing.T) {
	const begin, end = "<!-- bench: begin -->\n", "<!-- bench: end -->\n"
	file := filepath.Join(t.TempDir(), "benchmarks.md")
	for _, old := range []string{"", "what was measured before\n"} {
		if err := os.WriteFile(file, []byte("above\n"+begin+old+end+"below\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := Fill(file, "bench", "now\n"); err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(file); err != nil || string(got) != "above\n"+begin+"now\n"+end+"below\n" {
			t.Errorf("the page is %q, %v", got, err)
		}
	}
	if err := Fill(file, "failovers", "now\n"); err == nil {
		t.Error("no error for a page without the place")
	}
}
