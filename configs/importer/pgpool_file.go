package importer

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
)

// pgpoolSetting matches a setting of pgpool.conf: a name, an optional equals sign and a value. The value is a
// string in single quotes, a word, a number or any single character. Backslashes in a string are kept as they
// are. Of a word in double quotes, pgpool-II takes only the first quote as the value.
var pgpoolSetting = regexp.MustCompile(`^([A-Za-z_\x80-\x{10FFFF}][A-Za-z_0-9\x80-\x{10FFFF}]*)(?:\s*=\s*|\s+|\b)` +
	`(?:'((?:[^'\\]|\\.)*\\?)'|(")[A-Za-z_]\w*"|([\w.:/+\x80-\x{10FFFF}-]+|[^\s'#=]))\s*`)

// readPgpool parses a file in pgpool.conf syntax into t.settings. As in pgpool-II, a line may hold several
// settings.
func (t *translation) readPgpool(path, text string) {
	for i, line := range lines(text) {
		afterSecret := false
		for line = strings.TrimSpace(line); line != "" && line[0] != '#' && !t.faults.Stopped(); {
			m := pgpoolSetting.FindStringSubmatch(line)
			if m == nil {
				// The error does not quote the line, which may contain a password.
				t.faults.Add(fmt.Sprintf("%s:%d", path, i+1), "want name = value, with single quotes around a string value")
				break
			}
			s := setting{file: path, line: i + 1, name: m[1], value: m[2] + m[3] + m[4], afterSecret: afterSecret}
			afterSecret = afterSecret || secretName.MatchString(s.name)
			if line = line[len(m[0]):]; s.name == "include" {
				t.include(s, besideFile(path, s.value), t.readPgpool)
			} else {
				t.settings[s.name] = s
			}
		}
	}
}

// besideFile resolves name against the directory of file, unless name is absolute.
func besideFile(file, name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(filepath.Dir(file), name)
}

// include parses the file at path, which s includes, by calling read. Any failure stops the import, because
// later lines may include the same file again.
func (t *translation) include(s setting, path string, read func(path, text string)) {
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
