package main

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/configs"
)

// TestPoolerConfigurationLoads checks that the configuration of a pooler by hand, which new users copy, is valid.
func TestPoolerConfigurationLoads(t *testing.T) {
	page, err := os.ReadFile("../../docs/installation-by-hand.md")
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(page), "\n## A pooler by hand\n")
	blocks := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllSubmatch([]byte(text), -1)
	if len(blocks) != 1 {
		t.Fatalf("%d yaml blocks in the section, want 1", len(blocks))
	}
	f := configs.Parse("pgproxy.yaml", blocks[0][1])
	if len(f.Faults) > 0 || len(f.Warnings) > 0 {
		t.Errorf("faults %v, warnings %v", f.Faults, f.Warnings)
	}
}
