package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/test/document"
)

// outsideDemo lists the pages whose samples need more than the demo has, such as systemd or a second version of PostgreSQL.
var outsideDemo = []string{"applications", "backups", "installation", "upgrades"}

// TestManualShowsRealOutput checks that each sample of output in the manual is the answer to a step of testdata/hour.txt,
// which TestHour compares with a running cluster.
func TestManualShowsRealOutput(t *testing.T) {
	hour, err := os.ReadFile("testdata/hour.txt")
	if err != nil {
		t.Fatal(err)
	}
	pages, err := filepath.Glob("../../docs/*.md")
	if err != nil {
		t.Fatal(err)
	}
	steps, found := readHour(string(hour)), 0
	for _, page := range append(pages, "../../README.md") {
		if slices.Contains(outsideDemo, strings.TrimSuffix(filepath.Base(page), ".md")) {
			continue
		}
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, sample := range document.Samples(string(text)) {
			found++
			if !slices.ContainsFunc(steps, func(s transcriptStep) bool { return document.Shows(s.answer, sample) }) {
				t.Errorf("%s has the sample\n%swant one that a step of testdata/hour.txt prints", page, sample)
			}
		}
	}
	if found < 10 {
		t.Errorf("found %d samples, want at least 10: the search misses them", found)
	}
}
