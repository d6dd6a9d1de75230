package configs

import (
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/test/document"
)

// TestReferencePage checks that the manual's configuration reference is generated from pgproxy.yaml. Other
// tests check that file against the keys and defaults of the program.
func TestReferencePage(t *testing.T) {
	page := referencePage(reference)
	for _, want := range []string{"\n## pool\n", "\n### listen.tls.mode\n", "\n### limits[].query\n", "Default: `50`"} {
		if !strings.Contains(page, want) {
			t.Errorf("the generated page does not contain %q", want)
		}
	}
	if err := document.Check("../docs/configuration-reference.md", page); err != nil {
		t.Error(err)
	}
}

var (
	explanationLine = regexp.MustCompile(`^ *#(?: |$)(.*)`)
	keyLine         = regexp.MustCompile(`^( *)(#?)(- )?([a-z_]+): ?(.*)`)
	pageName        = regexp.MustCompile(`docs/([a-z-]+\.md)`)
)

// referenceEntry is a key of pgproxy.yaml that has an explanation above it.
type referenceEntry struct {
	path        string
	indent      int
	explanation []string
	value       string   // the text after the colon
	optional    bool     // the key is commented out
	below       []string // following lines that have no explanation of their own, such as list items
}

// hasDefault reports whether the entry's value is the default of its key.
func (e *referenceEntry) hasDefault() bool {
	isExample := e.optional && exampleKeys[e.path]
	return e.value != "" && !isExample
}

// example returns the key and the lines below it, indented as a code block.
func (e *referenceEntry) example() string {
	key := e.path[strings.LastIndexByte(e.path, '.')+1:]
	return "    " + key + ":\n    " + strings.Join(e.below, "\n    ")
}

// paragraphs returns the text of the explanation, followed by the items of its list, each as one line.
func (e *referenceEntry) paragraphs() (all []string) {
	for paragraph := range strings.SplitSeq(strings.Join(e.explanation, "\n"), "\n- ") {
		all = append(all, strings.Join(strings.Fields(paragraph), " "))
	}
	return all
}

// splitReference returns the introduction of pgproxy.yaml without its comment signs, and the entries.
func splitReference(text string) (string, []*referenceEntry) {
	introduction, rest, _ := strings.Cut(text, "\n\n")
	_, introduction, _ = strings.Cut(introduction, "\n#\n") // The first paragraph describes only the file itself.
	return regexp.MustCompile(`(?m)^# ?`).ReplaceAllString(introduction, ""), referenceEntries(rest)
}

// referenceEntries splits the part of pgproxy.yaml after its introduction into entries.
func referenceEntries(text string) (all []*referenceEntry) {
	var explanation []string
	var parents []*referenceEntry
	for line := range strings.SplitSeq(text, "\n") {
		if m := explanationLine.FindStringSubmatch(line); m != nil {
			explanation = append(explanation, m[1])
			continue
		}
		m := keyLine.FindStringSubmatch(line)
		if m == nil || explanation == nil {
			if line != "" {
				last := all[len(all)-1]
				last.below = append(last.below, strings.Replace(line, "#", "", 1)[last.indent:])
			}
			continue
		}
		e := &referenceEntry{path: m[4], indent: len(m[1] + m[3]), explanation: explanation, value: m[5], optional: m[2] != ""}
		for len(parents) > 0 && parents[len(parents)-1].indent >= e.indent {
			parents = parents[:len(parents)-1]
		}
		if len(parents) > 0 {
			parent := parents[len(parents)-1]
			separator := "."
			if e.indent > parent.indent+2 { // The key belongs to a list item.
				separator = "[]."
			}
			e.path = parent.path + separator + e.path
		}
		all, parents, explanation = append(all, e), append(parents, e), nil
	}
	return all
}

// referencePage renders the explanations and values in pgproxy.yaml as Markdown.
func referencePage(text string) string {
	introduction, entries := splitReference(text)
	var b strings.Builder
	b.WriteString("# Configuration reference\n\n<!-- Generated from configs/pgproxy.yaml by `make docs`. -->\n\n" +
		"This page lists every key of `pgproxy.yaml`. See [Configuration](configuration.md) for how to check and\n" +
		"reload the file.\n\n")
	b.WriteString(introduction + "\n")
	for _, e := range entries {
		heading := "###"
		if e.indent == 0 {
			heading = "##"
		}
		explanation := strings.Replace(strings.Join(e.explanation, "\n"), "\n- ", "\n\n- ", 1)
		b.WriteString("\n" + heading + " " + e.path + "\n\n" + pageName.ReplaceAllString(explanation, "[$1]($1)") + "\n")
		switch {
		case e.below != nil:
			b.WriteString("\nExample:\n\n" + e.example() + "\n")
		case e.hasDefault():
			b.WriteString("\nDefault: `" + e.value + "`\n")
		case e.value != "":
			b.WriteString("\nExample: `" + e.value + "`\n")
		}
	}
	return b.String()
}

// exampleKeys are the commented-out keys whose value in pgproxy.yaml is an example. TestReferenceIsComplete
// checks that the values of the others are defaults.
var exampleKeys = map[string]bool{
	"on_event[].command": true, "routes[].pool": true, "clusters[].name": true, "name": true, "failover.patroni.urls": true,
	"agent.data_directory": true, "agent.storage": true, "watchdog.listen": true, "watchdog.secret_file": true,
}
