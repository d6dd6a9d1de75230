package importer

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/text/textfile"
)

// section is one entry of [databases] or [users] in pgbouncer.ini.
type section struct {
	setting           // the database or user name, and its position
	keys    []setting // the parsed key=value pairs, in order
}

// get returns the last occurrence of the named key. Its value is "" if the entry does not have that key.
func (s section) get(name string) setting {
	for _, k := range slices.Backward(s.keys) {
		if k.name == name {
			k.name = s.name + " " + name
			return k
		}
	}
	return setting{}
}

// leadingInteger matches the part of a value that C's atoi reads.
var leadingInteger = regexp.MustCompile(`^[+-]?[0-9]+`)

// number returns the value of a numeric key as PgBouncer reads it, or -1 if the entry does not have that key.
func (s section) number(name string) int {
	value := s.get(name).value
	if value == "" {
		return -1
	}
	n, _ := strconv.ParseInt(leadingInteger.FindString(value), 10, 32) // like atoi, 0 if it is not a number
	return int(n)
}

// sections holds the entries of [databases] or [users] in the order of their first occurrence.
type sections struct {
	all    []section
	byName map[string]int // index into all
}

// add adds an entry, or replaces the one with the same name. As in PgBouncer, the new entry keeps the forced
// user of the old one unless it has its own.
func (l *sections) add(s section) {
	i, exists := l.byName[s.name]
	if !exists {
		l.byName[s.name], l.all = len(l.all), append(l.all, s)
		return
	}
	if old := l.all[i]; s.name != wildcard && old.get("user").value != "" && s.get("user").value == "" {
		for _, name := range []string{"user", "password"} {
			k := old.get(name)
			k.name = name
			s.keys = append(s.keys, k)
		}
	}
	l.all[i] = s
}

// get returns the named entry, or an entry without keys.
func (l *sections) get(name string) section {
	if i, exists := l.byName[name]; exists {
		return l.all[i]
	}
	return section{setting: setting{name: name}}
}

// iniLine matches "key = value", where the key may be quoted. The value extends to the end of the line,
// because PgBouncer has no trailing comments.
var iniLine = regexp.MustCompile(`^(?:'([^']+)'|([A-Za-z0-9_.*-]+))[ \t]*=[ \t]*(.*)$`)

// ini is the content of pgbouncer.ini, except for the section [pgbouncer].
type ini struct {
	section          string // the section that the parser is in
	databases, users sections
}

// readPgBouncer parses pgbouncer.ini. An included file starts in the section that contains its %include line.
func (t *translation) readPgBouncer(text string) *ini {
	file := &ini{databases: sections{byName: make(map[string]int)}, users: sections{byName: make(map[string]int)}}
	var read func(path, text string)
	read = func(path, text string) {
		for i, line := range lines(text) {
			if t.faults.Stopped() {
				return
			}
			s := setting{file: path, line: i + 1, name: "line"}
			line = t.iniHeaders(file, s, strings.TrimSpace(line))
			if name, ok := strings.CutPrefix(line, "%include"); ok && strings.TrimLeft(name, " \t") != name {
				s.name = "%include"
				t.include(s, t.resolvePath(strings.TrimSpace(name)), read)
			} else if m := iniLine.FindStringSubmatch(line); m != nil {
				s.name, s.value = m[1]+m[2], m[3]
				t.iniSetting(file, s)
			} else if line != "" && line[0] != '#' && line[0] != ';' {
				t.addError(s, "want name = value") // not quoted, because the line may contain a password
			}
		}
	}
	read(t.path, text)
	return file
}

// withoutDefault lists the parameters that keep their values when a second [pgbouncer] header resets the others.
var withoutDefault = []string{"auth_dbname", "auth_file", "auth_ident_file", "auth_ldap_options", "auth_user", "user", "verbose"}

// iniHeaders processes the section headers at the start of a line, and returns the rest of the line.
func (t *translation) iniHeaders(into *ini, s setting, line string) string {
	for strings.HasPrefix(line, "[") {
		name, rest, closed := strings.Cut(line[1:], "]")
		if !closed {
			t.addError(s, "the section header has no closing ]")
		}
		if into.section, line = name, strings.TrimSpace(rest); name == "pgbouncer" {
			maps.DeleteFunc(t.settings, func(name string, _ setting) bool { return !slices.Contains(withoutDefault, name) })
		}
	}
	return line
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
		if t.keyCount += len(keys) + strings.Count(s.value, ","); t.keyCount > maxKeys || len(list.all) == maxSections {
			t.faults.Stop(s.place(), fmt.Sprintf("[%s] has more than %d entries or %d settings", into.section, maxSections, maxKeys))
			return
		}
		s.value = "" // It may contain a password.
		list.add(section{s, keys})
	case "peers":
		t.addNote(Unsupported, setting{file: s.file, line: s.line, value: "[peers]"}, "one pgproxy process uses several CPUs (listen.loops); "+
			"pgproxy processes forward cancel requests to each other only if you add a watchdog section (docs/migrate-pgbouncer.md)")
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
// double quotes. Like PgBouncer, it ignores everything from the first malformed line on, and uses the last
// password of each user.
func (t *translation) readUserlist(path, text string) *logins {
	all := new(logins)
	for number, line := range textfile.Entries(text) {
		if line = strings.TrimLeft(line, " \t\r\n\v\f"); line[0] == ';' {
			continue
		}
		name, rest, ok := unquote(strings.TrimPrefix(line, `"`), '"')
		_, rest, second := strings.Cut(rest, `"`)
		password, _, closed := unquote(rest, '"')
		if line[0] != '"' || !ok || !second || !closed || strings.Contains(line, "\x00") {
			t.addNote(Unsupported, setting{file: path, line: number}, `this line is not "user" "password" or a comment that begins with a semicolon; `+
				"PgBouncer ignores the rest of the file, so the import does too")
			break
		}
		if name != "" { // No client has an empty name, but in routes and limits it would match every user.
			all.set(name, password)
		}
	}
	return all
}
