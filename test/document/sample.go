package document

import (
	"regexp"
	"strings"
)

var (
	sampleBlock = regexp.MustCompile("(?ms)^ *```text\n(.*?)^ *```$")
	number      = regexp.MustCompile(`\d+`)
)

// Samples returns the samples of output in a Markdown text, which are its fenced blocks of the type text.
func Samples(text string) (all []string) {
	for _, m := range sampleBlock.FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	return all
}

// Shows reports whether output has the lines of sample, in their order. In a sample, "..." stands for any text within a
// line, and a line of only "..." for any lines. Numbers, blank lines and the widths of columns may differ.
func Shows(output, sample string) bool {
	pattern := "(?m)"
	for line := range strings.Lines(withoutLayout(sample)) {
		if line == "...\n" {
			pattern += `(?:.*\n)*`
		} else {
			pattern += "^" + strings.ReplaceAll(regexp.QuoteMeta(line), `\.\.\.`, ".*")
		}
	}
	return regexp.MustCompile(pattern).MatchString(withoutLayout(output))
}

// withoutLayout returns the lines of text that are not blank, with single spaces, and with 0 for each number.
func withoutLayout(text string) string {
	var plain strings.Builder
	for line := range strings.Lines(number.ReplaceAllString(text, "0")) {
		if words := strings.Fields(line); len(words) > 0 {
			plain.WriteString(strings.Join(words, " ") + "\n")
		}
	}
	return plain.String()
}
