package document

import (
	"fmt"
	"os"
	"regexp"
	"strings"
)

var anyHeading = regexp.MustCompile(`(?m)^#+ `)

// Section returns the text between a heading of a Markdown file and the next heading of any level, or the whole file
// if heading is empty. It returns an error if that text lacks one of the phrases, which may be wrapped there.
func Section(file, heading string, phrases ...string) (string, error) {
	content, err := os.ReadFile(file)
	if err != nil {
		return "", fmt.Errorf("read page: %w", err)
	}
	text := string(content)
	if heading != "" {
		_, rest, found := strings.Cut(text, "# "+heading+"\n")
		if !found {
			return "", fmt.Errorf("%s has no heading %q", file, heading)
		}
		text = anyHeading.Split(rest, 2)[0]
	}
	unwrapped := strings.Join(strings.Fields(text), " ")
	for _, phrase := range phrases {
		if !strings.Contains(unwrapped, phrase) {
			return "", fmt.Errorf("%s does not say %q under the heading %q", file, phrase, heading)
		}
	}
	return text, nil
}
