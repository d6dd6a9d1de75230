package importer

import (
	"fmt"
	"regexp"
	"strings"
)

// pgpoolLine is a line of pgpool.conf: a name, an equals sign that may be left out, and a
// value, which is a text in single quotes, a word or a number. Quotes have no escapes.
var pgpoolLine = regexp.MustCompile(`^\s*([A-Za-z_\x80-\x{10FFFF}][A-Za-z_0-9\x80-\x{10FFFF}]*)\s*=?\s*(?:'((?:[^'\\]|\\.)*)'|([\w.:/+\x80-\x{10FFFF}-]+))\s*(?:#.*)?$`)

// readPgpool reads a file in the syntax of pgpool.conf into t.given.
func (t *translation) readPgpool(path, text string) {
	for i, line := range lines(text) {
		if t.faults.Stopped() {
			return
		}
		if content := strings.TrimSpace(line); content == "" || content[0] == '#' {
			continue
		}
		m := pgpoolLine.FindStringSubmatch(line)
		if m == nil {
			// The line is not quoted: it may have a password.
			t.faults.Add(fmt.Sprintf("%s:%d", path, i+1), "want name = value, with quotes around a text")
			continue
		}
		s := setting{file: path, line: i + 1, name: m[1], value: m[2] + m[3]}
		if s.name == "include" {
			t.include(s, t.readPgpool)
			continue
		}
		t.given[s.name] = s
	}
}

// include reads a file that another one names. Any failure ends the import, because other lines may name the file again.
func (t *translation) include(s setting, read func(path, text string)) {
	path := t.near(s.value)
	text, err := t.text(path)
	if err == nil {
		err = t.includes.Enter(path, len(text))
	}
	if err != nil {
		t.faults.Stop(s.place(), s.name+": "+err.Error())
		return
	}
	defer t.includes.Leave()
	read(path, text)
}
