package packages

import (
	"regexp"
	"strconv"
	"strings"
	"testing"

	docs "github.com/pgproxy/pgproxy/test/document"
)

// A procedure is the numbered list under one heading of the manual.
type procedure struct {
	t       *testing.T
	heading string
	blocks  map[int]string // code of each step that has some: commands or lines of a file
	used    map[int]bool
}

var listItem = regexp.MustCompile(`^(\d+)\. `)

// section returns the text between a heading of a manual page and the next heading of any level. The text must have the
// phrases. Pass constants here and to the functions below, so that make test can check them without hosts.
func section(t *testing.T, page, heading string, phrases ...string) string {
	t.Helper()
	text, err := docs.Section(source+"/docs/"+page, heading, phrases...)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// documented returns the first command in a section that starts with begin. The command must not be in a list.
func documented(t *testing.T, page, heading, begin string) string {
	t.Helper()
	m := regexp.MustCompile(`(?m)^    (` + regexp.QuoteMeta(begin) + `.*)$`).FindStringSubmatch(section(t, page, heading))
	if m == nil {
		t.Fatalf("docs/%s has no command %q under %q", page, begin, heading)
	}
	return m[1]
}

// readProcedure reads a procedure. The test fails if it ends without having used the code of every step, so a step
// that is added to the manual cannot stay untested.
func readProcedure(t *testing.T, page, heading string) *procedure {
	t.Helper()
	p := readSomeSteps(t, page, heading)
	t.Cleanup(func() {
		for number := range p.blocks {
			if !p.used[number] && !t.Failed() && !t.Skipped() {
				t.Errorf("the test does not follow step %d of %q", number, heading)
			}
		}
	})
	return p
}

// readSomeSteps is like readProcedure, for a test that may end without some of the steps.
func readSomeSteps(t *testing.T, page, heading string) *procedure {
	t.Helper()
	p := &procedure{t: t, heading: heading, blocks: map[int]string{}, used: map[int]bool{}}
	number := 0
	for line := range strings.Lines(section(t, page, heading)) {
		if m := listItem.FindStringSubmatch(line); m != nil {
			if number++; m[1] != strconv.Itoa(number) {
				t.Fatalf("step %d of %q has the number %s", number, heading, m[1])
			}
		} else if code, ok := strings.CutPrefix(line, "       "); ok && number > 0 {
			p.blocks[number] += code
		}
	}
	return p
}

// step returns the code of a step. The pairs of old and new strings adapt the manual's example to the test.
func (p *procedure) step(number int, oldNew ...string) string {
	p.t.Helper()
	code, ok := p.blocks[number]
	if !ok {
		p.t.Fatalf("step %d of %q has no code", number, p.heading)
	}
	p.used[number] = true
	return strings.NewReplacer(oldNew...).Replace(code)
}
