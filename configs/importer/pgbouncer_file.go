package importer

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// section is one entry of [databases] or [users] in pgbouncer.ini.
type section struct {
	setting           // the database or user name, and the unparsed value
	keys    []setting // the parsed key=value pairs, in order
}

// get returns the last value of the named key, or "" if the entry does not have that key.
func (s section) get(name string) string {
	value := ""
	for _, k := range s.keys {
		if k.name == name {
			value = k.value
		}
	}
	return value
}

// iniLine matches "key = value", where the key may be quoted. The value extends to the end of the line,
// because PgBouncer has no trailing comments.
var iniLine = regexp.MustCompile(`^(?:'([^']+)'|([A-Za-z0-9_.*-]+))[ \t]*=[ \t]*(.*)$`)

// ini holds the parser's state while it reads pgbouncer.ini.
type ini struct {
	section   string
	databases []section
	users     []section
}

// readPgBouncer returns a function that parses a file in pgbouncer.ini syntax. An included file starts in the
// section that contains its %include line.
func (t *translation) readPgBouncer(into *ini) func(path, text string) {
	var read func(path, text string)
	read = func(path, text string) {
		for i, line := range lines(text) {
			if t.faults.Stopped() {
				return
			}
			line = strings.TrimSpace(line)
			s := setting{file: path, line: i + 1, name: "line", value: line}
			if file, ok := strings.CutPrefix(line, "%include"); ok && strings.TrimLeft(file, " \t") != file {
				s.name, s.value = "%include", strings.TrimSpace(file)
				t.include(s, read)
				continue
			}
			if line == "" || line[0] == '#' || line[0] == ';' {
				continue
			}
			if name, ok := strings.CutPrefix(line, "["); ok {
				name, _, ok = strings.Cut(name, "]")
				if !ok {
					t.addError(s, "the section header has no closing ]")
				}
				if into.section = name; name == "pgbouncer" {
					t.settings = make(map[string]setting) // PgBouncer resets all parameters here too
				}
				continue
			}
			m := iniLine.FindStringSubmatch(line)
			if m == nil {
				t.addError(s, "want name = value") // not quoted, because the line may contain a password
				continue
			}
			s.name, s.value = m[1]+m[2], m[3]
			t.iniSetting(into, s)
		}
	}
	return read
}

// iniSetting stores a setting according to the current section.
func (t *translation) iniSetting(into *ini, s setting) {
	switch into.section {
	case "pgbouncer":
		t.settings[s.name] = s
	case "databases", "users":
		keys, err := connectionSettings(s)
		if err != nil {
			t.addError(s, "%v", err)
			return
		}
		list := &into.databases
		if into.section == "users" {
			list = &into.users
		}
		if t.keyCount += len(keys) + strings.Count(s.value, ","); t.keyCount > maxKeys || len(*list) == maxSections {
			t.faults.Stop(s.place(), fmt.Sprintf("[%s] has more than %d entries or %d settings", into.section, maxSections, maxKeys))
			return
		}
		for i, other := range *list {
			if other.name == s.name {
				*list = append((*list)[:i:i], (*list)[i+1:]...)
				break
			}
		}
		*list = append(*list, section{s, keys})
	case "peers":
		t.addNote(NotNeeded, s, "one pgproxy process uses several CPUs (listen.loops), and members forward cancel requests to each other")
	case "":
		t.addError(s, "the setting comes before the first section header")
	default:
		t.addError(s, "the setting is in the unknown section [%s]", into.section)
	}
}

// connectionSettings parses a value such as "host=a port=5432 connect_query='select 1'". Inside quotes, two
// quotes stand for one.
func connectionSettings(s setting) ([]setting, error) {
	var all []setting
	for rest := strings.TrimSpace(s.value); rest != ""; rest = strings.TrimSpace(rest) {
		name, value, found := strings.Cut(rest, "=")
		if name = strings.TrimSpace(name); !found || name == "" || strings.ContainsAny(name, " \t") {
			// The error does not quote the item, which may be part of a password.
			return nil, fmt.Errorf("want key=value as item number %d", len(all)+1)
		}
		value = strings.TrimLeft(value, " \t")
		if text, quoted := strings.CutPrefix(value, "'"); quoted {
			var ok bool
			if value, rest, ok = unquote(text, '\''); !ok {
				return nil, errors.New("a quote is not closed")
			}
		} else {
			value, rest, _ = strings.Cut(value, " ")
		}
		if value == "" {
			return nil, fmt.Errorf("item number %d has no value", len(all)+1)
		}
		all = append(all, setting{file: s.file, line: s.line, name: name, value: value})
	}
	return all, nil
}

// unquote returns the text before the closing quote, with doubled quotes undone, and the text after it. ok is
// false if there is no closing quote.
func unquote(text string, quote byte) (value, rest string, ok bool) {
	var b strings.Builder
	for i := 0; i < len(text); i++ {
		if text[i] == quote {
			if i+1 == len(text) || text[i+1] != quote {
				return b.String(), text[i+1:], true
			}
			i++
		}
		b.WriteByte(text[i])
	}
	return "", "", false
}

// readUserlist parses PgBouncer's auth_file, in which each line has a user name and a password, both in
// double quotes.
func (t *translation) readUserlist(path, text string) []login {
	var all []login
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == ';' || line[0] == '#' {
			continue
		}
		name, rest, ok := unquote(strings.TrimPrefix(line, `"`), '"')
		_, rest, second := strings.Cut(rest, `"`)
		password, _, closed := unquote(rest, '"')
		if line[0] != '"' || !ok || !second || !closed {
			t.faults.Add(fmt.Sprintf("%s:%d", path, i+1), `want "user" "password"`)
			continue
		}
		all = append(all, login{name, password})
	}
	return all
}
