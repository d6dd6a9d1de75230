package pcp

import (
	"os"
	"regexp"
	"testing"
)

// TestManualRoutes checks that docs/api.md has one row for each route of the API, and no other rows.
func TestManualRoutes(t *testing.T) {
	page, err := os.ReadFile("../docs/api.md")
	if err != nil {
		t.Fatal(err)
	}
	routes := new(Server).verbs()
	rows := make(map[string]int)
	for _, m := range regexp.MustCompile("(?m)^\\| `([A-Z]+) /v1/([^`]+)`").FindAllStringSubmatch(string(page), -1) {
		route := m[1] + " " + m[2]
		if rows[route]++; routes[route] == nil {
			t.Errorf("docs/api.md has a row for %q, want only routes that exist", route)
		}
	}
	for route := range routes {
		if rows[route] != 1 {
			t.Errorf("docs/api.md has %d rows for %q, want 1", rows[route], route)
		}
	}
}
