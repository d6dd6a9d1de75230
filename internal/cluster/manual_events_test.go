package cluster

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestManualEvents checks that the manual explains every kind of event and quotes its current text.
func TestManualEvents(t *testing.T) {
	manual, err := os.ReadFile("../../docs/problems.md")
	if err != nil {
		t.Fatal(err)
	}
	_, table, ok := strings.Cut(string(manual), "\n| event | kind | meaning |\n|---|---|---|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	explained := map[string]bool{"unknown": true, "trouble": true, "trouble_over": true} // explained below the table
	example := strings.NewReplacer("address A", "address 10.77.0.100/24", " M", " h1", "N", "3", "...", "h2")
	for row := range strings.Lines(table) {
		events, _, _ := strings.Cut(strings.TrimPrefix(row, "| "), " | ")
		for _, text := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(events, -1) {
			e, ok := currentWording.parseEvent(example.Replace(text[1]))
			if !ok { // a text that begins with its detail needs a pattern
				e = parseLegacyEvent(example.Replace(text[1]))
			}
			if explained[e.Kind.String()] = true; e.Kind == EventTrouble || e.Text() != example.Replace(text[1]) {
				t.Errorf("the manual promises the event %q, which is %+v", text[1], e)
			}
		}
	}
	for kind := EventUnknown; kind == EventUnknown || kind.String() != "unknown"; kind++ {
		if !explained[kind.String()] {
			t.Errorf("the manual does not explain %s", kind)
		}
	}
	if !ok {
		t.Error("the manual has no table of events")
	}
}
