package configs

import (
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/test/document"
)

// TestManReferencePage checks that the man page pgproxy.yaml(5) is generated from pgproxy.yaml.
func TestManReferencePage(t *testing.T) {
	page := manPage(reference)
	for _, want := range []string{"\n.SS pool\n", "\n.B limits[].query\n", `Default: \fB50\fR`, `\fBscram\-sha\-256\fR`} {
		if !strings.Contains(page, want) {
			t.Errorf("the generated page does not contain %q", want)
		}
	}
	if err := document.Check("pgproxy.yaml.5", page); err != nil {
		t.Error(err)
	}
}

const (
	manHeader = `.\" Generated from configs/pgproxy.yaml by "make docs".
.TH PGPROXY.YAML 5 "" pgproxy "File Formats Manual"
.nr HY 0
.nh
.ad l
.SH NAME
pgproxy.yaml \- configuration file of pgproxy
.SH SYNOPSIS
/etc/pgproxy/pgproxy.yaml
.SH DESCRIPTION
`
	manFooter = `.SH FILES
.TP
/usr/share/pgproxy/pgproxy.schema.json
A JSON Schema of this file, for editors.
.TP
/usr/share/doc/pgproxy/docs
The manual.
.SH SEE ALSO
.BR pgproxy (1)
`
)

// manPage renders the explanations and values in pgproxy.yaml with the macros of man(7).
func manPage(text string) string {
	introduction, entries := splitReference(text)
	var b strings.Builder
	for paragraph := range strings.SplitSeq(introduction, "\n\n") {
		if strings.HasPrefix(paragraph, " ") {
			b.WriteString(".PP\n.EX\n" + roff(paragraph) + ".EE\n")
		} else {
			b.WriteString(".PP\n" + roff(paragraph))
		}
	}
	b.WriteString(".SH KEYS\n")
	for _, e := range entries {
		if e.indent == 0 {
			b.WriteString(".SS " + e.path + "\n" + manEntry(e))
		} else {
			b.WriteString(".PP\n.B " + e.path + "\n.RS\n" + manEntry(e) + ".RE\n")
		}
	}
	return manHeader + b.String() + manFooter
}

// manEntry renders the explanation of a key, and its default or example.
func manEntry(e *referenceEntry) string {
	paragraphs := e.paragraphs()
	text := roff(paragraphs[0])
	for _, item := range paragraphs[1:] {
		text += ".IP \\(bu 2\n" + roff(item)
	}
	switch {
	case e.below != nil:
		text += ".PP\nExample:\n.PP\n.EX\n" + roff(e.example()) + ".EE\n"
	case e.hasDefault():
		text += ".PP\n" + roff("Default: `"+e.value+"`")
	case e.value != "":
		text += ".PP\n" + roff("Example: `"+e.value+"`")
	}
	return text
}

var (
	roffEscapes = strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`)
	roffRequest = regexp.MustCompile(`(?m)^\.`)
	codeSpan    = regexp.MustCompile("`([^`]+)`")
)

// roff escapes text, sets its code spans in bold, and ends its last line.
func roff(text string) string {
	text = roffRequest.ReplaceAllLiteralString(roffEscapes.Replace(text), `\&.`)
	return codeSpan.ReplaceAllString(text, `\fB${1}\fR`) + "\n"
}
