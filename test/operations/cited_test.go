package operations

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/test/document"
)

const citedFile = "testdata/cited.txt"

var rewriteCited = flag.Bool("rewrite", false, "record changed commands and newly cited sections in "+citedFile)

// TestCitedManual checks that the manual still has each heading, phrase, step and command that a test outside make test
// uses. Those tests take steps by their number, so citedFile records the steps and the code of each cited section.
func TestCitedManual(t *testing.T) {
	citations := findCitations(t, root)
	if len(citations) < 70 {
		t.Fatalf("found %d citations of the manual, want at least 70: the search misses them", len(citations))
	}
	faults, now := checkCited(root, citations, parseOutlines(readFile(t, citedFile)), *rewriteCited)
	for _, fault := range faults {
		t.Error(fault)
	}
	if *rewriteCited && len(faults) == 0 {
		if err := os.WriteFile(citedFile, []byte(now.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// checkCited compares the cited sections with their recorded outlines. It returns the faults and the current outlines.
// With rewrite, only a change that can break a test or shift its steps is a fault.
func checkCited(repository string, citations []citation, recorded outlines, rewrite bool) (faults []string, now outlines) {
	const command = "go test ./test/operations -run TestCitedManual -rewrite"
	now = outlines{}
	users := map[string][]string{}
	for _, c := range citations {
		name := c.page + ": " + cmp.Or(c.heading, "the whole page")
		users[name] = append(users[name], c.tests...)
		text, err := document.Section(filepath.Join(repository, c.page), c.heading, c.phrases...)
		if err != nil {
			faults = append(faults, fmt.Sprintf("%v\nRestore it, or adapt: %s", err, listOf(c.tests)))
			continue
		}
		now[name] = outlineOf(text)
	}
	for _, name := range slices.Sorted(maps.Keys(now)) {
		was, known := recorded[name]
		switch is := now[name]; {
		case known && shapeOf(is) != shapeOf(was):
			faults = append(faults, fmt.Sprintf("%s: a step or a block of code was added, removed or moved.\n%s\nAdapt: %s\n"+
				"Then delete this section from test/operations/%s, and run: %s", name, firstDifference(is, was), listOf(users[name]), citedFile, command))
		case rewrite:
		case !known:
			faults = append(faults, fmt.Sprintf("%s: the section is not recorded, but is used by: %s\nRun: %s", name, listOf(users[name]), command))
		case is != was:
			faults = append(faults, fmt.Sprintf("%s: the code has changed.\n%s\nCheck that it still suits: %s\nThen run: %s",
				name, firstDifference(is, was), listOf(users[name]), command))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(recorded)) {
		if users[name] == nil && !rewrite {
			faults = append(faults, fmt.Sprintf("%s: the section is recorded, but no test uses it.\nRun: %s", name, command))
		}
	}
	return faults, now
}

func listOf(tests []string) string {
	return strings.Join(slices.Compact(slices.Sorted(slices.Values(tests))), ", ")
}

// outlines has the outline of each cited section, by its page and heading.
type outlines map[string]string

const outlinesTitle = "The steps and the code that long tests take from the manual. See TestCitedManual.\n"

func parseOutlines(file string) outlines {
	all := outlines{}
	for _, part := range strings.Split(file, "\n=== ")[1:] {
		name, outline, _ := strings.Cut(part, "\n")
		all[name] = outline
	}
	return all
}

func (o outlines) String() string {
	var file strings.Builder
	file.WriteString(outlinesTitle)
	for _, name := range slices.Sorted(maps.Keys(o)) {
		file.WriteString("\n=== " + name + "\n" + o[name])
	}
	return file.String()
}

var (
	// outlinePart matches a heading, the number of a step, a fenced block or an indented block.
	outlinePart = regexp.MustCompile("(?m)^(#+ .*\n)|^(?:\\*\\*)?(\\d+)\\. |^(```(?s:.*?)\n```\n|(?:    .*\n)+)")
	codeLine    = regexp.MustCompile(`(?m)^\|.*\n`)
)

// outlineOf returns the numbers of the steps and the blocks of code in a text, with the headings above them. It leaves
// out the prose.
func outlineOf(text string) string {
	var outline strings.Builder
	heading := ""
	for _, m := range outlinePart.FindAllStringSubmatch(text, -1) {
		switch {
		case m[1] != "":
			heading = m[1]
			continue
		case m[2] != "":
			outline.WriteString(heading + "step " + m[2] + "\n")
		default:
			outline.WriteString(heading + "code\n")
			for line := range strings.Lines(m[3]) {
				outline.WriteString("|" + line)
			}
		}
		heading = ""
	}
	return outline.String()
}

// shapeOf returns an outline without the text of its blocks.
func shapeOf(outline string) string { return codeLine.ReplaceAllString(outline, "") }

// firstDifference shows a few lines of two different outlines, from the last step that they have in common.
func firstDifference(is, was string) string {
	a, b := strings.Split(is, "\n"), strings.Split(was, "\n")
	same, place := 0, "At the beginning"
	for ; same < min(len(a), len(b)) && a[same] == b[same]; same++ {
		if !strings.HasPrefix(a[same], "|") && a[same] != "code" {
			place = "After the line " + a[same]
		}
	}
	excerpt := func(lines []string) []string { return lines[same:min(same+3, len(lines))] }
	return fmt.Sprintf("%s, the page has %q, want %q.", place, excerpt(a), excerpt(b))
}

// TestCitedManualNoticesEdits edits the manual of a small repository.
func TestCitedManualNoticesEdits(t *testing.T) {
	const page = "# Hosts\n\n## Add\n\nIt needs a\nmajority.\n\n1. Prepare.\n2. Install:\n\n       install it\n\n3. Join:\n\n       join it\n\n## Other\n\n    other\n"
	repository := t.TempDir()
	write := func(file, text string) {
		file = filepath.Join(repository, file)
		if err := cmp.Or(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	write("docs/hosts.md", page)
	write("test/long/long_test.go", `package long
import "testing"
type site struct{ t *testing.T }
var limits = [][]string{{"hosts.md", "Add", "needs a majority"}}
func (s site) add() { const heading = "Add"; read(s.t, "hosts.md", heading) }
func read(*testing.T, string, string) {}
func TestAdd(t *testing.T) { site{t}.add() }
func TestDrawn(*testing.T) { _ = limits }
func TestUnrelated(t *testing.T) { _ = site{t} }`)
	citations := findCitations(t, repository)
	_, recorded := checkCited(repository, citations, nil, true)
	recorded = parseOutlines(recorded.String())

	const both = ": test/long TestAdd, test/long TestDrawn\n"
	for _, c := range []struct {
		name, old, edited string
		want              string // part of the faults; none are wanted if it is empty
		rewritable        bool
	}{
		{"prose", "Prepare.", "Prepare the host.", "", true},
		{"another section", "    other", "    another", "", true},
		{"command", "join it", "join it now", both, true},
		{"deleted step", "3. Join:\n\n       join it\n", "", both, false},
		{"inserted step", "3. Join", "3. Wait.\n4. Join", both, false},
		{"new code in a step", "1. Prepare.\n", "1. Prepare:\n\n       prepare it\n\n", both, false},
		{"inserted heading", "3. Join", "### Then\n\n3. Join", both, false},
		{"heading", "## Add", "## Adding", "adapt: test/long TestAdd", false},
		{"sentence", "majority", "quorum", "adapt: test/long TestDrawn", false},
	} {
		write("docs/hosts.md", strings.Replace(page, c.old, c.edited, 1))
		faults, _ := checkCited(repository, citations, recorded, false)
		got := strings.Join(faults, "\n")
		if named := strings.Contains(got, "docs/hosts.md") && strings.Contains(got, c.want); c.want != "" && !named {
			t.Errorf("%s: the faults are %q, want the page and %q", c.name, got, c.want)
		} else if c.want == "" && got != "" {
			t.Errorf("%s: the faults are %q, want none", c.name, got)
		}
		if faults, _ = checkCited(repository, citations, recorded, true); (len(faults) == 0) != c.rewritable {
			t.Errorf("%s: with -rewrite the faults are %q, want none: %v", c.name, faults, c.rewritable)
		}
	}
}
