// Package document reads sections of the manual for tests, and writes measurements and generated references into its pages.
package document

import (
	"fmt"
	"os"
	"strings"
)

// Fill replaces the text of a file between the lines `<!-- place: begin -->` and `<!-- place: end -->`.
func Fill(file, place, text string) error {
	content, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("write %s: %w", place, err)
	}
	begin, end := "<!-- "+place+": begin -->\n", "<!-- "+place+": end -->\n"
	before, rest, begins := strings.Cut(string(content), begin)
	_, after, ends := strings.Cut(rest, end)
	if !begins || !ends {
		return fmt.Errorf("write %s: %s does not contain the lines %q and %q", place, file, strings.TrimSpace(begin), strings.TrimSpace(end))
	}
	if err := os.WriteFile(file, []byte(before+begin+text+end+after), 0o644); err != nil {
		return fmt.Errorf("write %s: %w", place, err)
	}
	return nil
}

// UpdateVariable is the environment variable that makes Check write the pages. `make docs` sets it.
const UpdateVariable = "PGPROXY_UPDATE_DOCS"

// Check returns an error if a generated page does not have the given text. If UpdateVariable is set, it
// writes the text to the file instead.
func Check(file, text string) error {
	if os.Getenv(UpdateVariable) != "" {
		return os.WriteFile(file, []byte(text), 0o644)
	}
	content, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("read generated page: %w", err)
	}
	if string(content) != text {
		return fmt.Errorf("%s is out of date: run make docs", file)
	}
	return nil
}
