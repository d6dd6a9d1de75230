package importer

import (
	"fmt"
	"regexp"
	"strings"
)

// pgpoolLine matches a line of pgpool.conf: a name, an optional equals sign and a value. The value is a word,
// a number or a string in single quotes. Backslashes in a string are kept as they are.
var pgpoolLine = regexp.MustCompile(`^\s*([A-Za-z_\x80-\x{10FFFF}][A-Za-z_0-9\x80-\x{10FFFF}]*)\s*=?\s*(?:'((?:[^'\\]|\\.)*)'|([\w.:/+\x80-\x{10FFFF}-]+))\s*(?:#.*)?$`)

// readPgpool parses a file in pgpool.conf syntax into t.settings.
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
			// The error does not quote the line, which may contain a password.
			t.faults.Add(fmt.Sprintf("%s:%d", path, i+1), "want name = value, with single quotes around a string value")
			continue
		}
		s := setting{file: path, line: i + 1, name: m[1], value: m[2] + m[3]}
		if s.name == "include" {
			t.include(s, t.readPgpool)
			continue
		}
		t.settings[s.name] = s
	}
}

// include parses the included file that s names, by calling read. Any failure stops the import, because later
// lines may include the same file again.
func (t *translation) include(s setting, read func(path, text string)) {
	path := t.resolvePath(s.value)
	text, err := t.readText(path)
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
