package importer

import (
	"errors"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// The HBA files of both products have the syntax of pg_hba.conf, but fewer features. The import parses them
// itself, because pgproxy would give a meaning to entries that the products ignore, such as +role.

// word is a token of an HBA file or a user name map.
type word struct {
	text   string
	quoted bool
}

func (w word) is(keywords ...string) bool { return !w.quoted && slices.Contains(keywords, w.text) }

// scanner reads the fields of one line.
type scanner struct{ rest string }

// atEnd skips white space, and reports whether only a comment or nothing follows.
func (s *scanner) atEnd() bool {
	s.rest = strings.TrimSpace(s.rest)
	return s.rest == "" || s.rest[0] == '#'
}

// word returns the next word. Its text is empty at the end of the line, at a comma and at an unclosed quote.
func (s *scanner) word() word {
	if s.atEnd() {
		return word{}
	}
	if text, quoted := strings.CutPrefix(s.rest, `"`); quoted {
		text, s.rest, _ = unquote(text, '"')
		return word{text, true}
	}
	end := strings.IndexFunc(s.rest+" ", func(r rune) bool { return r == ',' || r == '#' || r == '"' || unicode.IsSpace(r) })
	w := word{text: s.rest[:end]}
	s.rest = s.rest[end:]
	return w
}

// list returns the next words that are separated by commas.
func (s *scanner) list() []word {
	words := []word{s.word()}
	for !s.atEnd() && s.rest[0] == ',' {
		s.rest = s.rest[1:]
		words = append(words, s.word())
	}
	return words
}

// hbaLine is a rule whose fields are not yet interpreted.
type hbaLine struct {
	from             setting
	kind             string
	databases, users []word
	address, mask    string
	method, options  string
}

// readHBA splits an HBA file into rules. It calls each for a rule that has all fields, and malformed for any
// other line that is not a comment.
func (t *translation) readHBA(path, text string, each func(hbaLine), malformed func(setting)) {
	for i, line := range lines(text) {
		s := scanner{line}
		if s.atEnd() || t.faults.Stopped() {
			continue
		}
		l := hbaLine{from: setting{file: path, line: i + 1, value: withoutOptions(s.rest)}}
		kind := s.word()
		l.kind, l.databases, l.users = kind.text, t.expandLists(l.from, s.list()), t.expandLists(l.from, s.list())
		if l.kind != "local" {
			l.address = s.word().text
			if _, err := netip.ParseAddr(l.address); err == nil {
				l.mask = s.word().text
			}
		}
		if l.method = s.word().text; !s.atEnd() {
			l.options = s.rest
		}
		if !kind.is("local", "host", "hostssl", "hostnossl") || l.method == "" {
			malformed(l.from)
			continue
		}
		each(l)
	}
}

// expandLists replaces each @file in words with the words in that file.
func (t *translation) expandLists(from setting, words []word) []word {
	var out []word
	for _, w := range words {
		if w.quoted || !strings.HasPrefix(w.text, "@") || t.faults.Stopped() {
			out = append(out, w)
			continue
		}
		from.name = "@file"
		t.include(from, besideFile(from.file, w.text[1:]), func(path, text string) {
			for i, line := range lines(text) {
				// PgBouncer reads one list from each line, and pgpool-II reads all of them.
				for s := (scanner{line}); !s.atEnd(); {
					out = append(out, t.expandLists(setting{file: path, line: i + 1}, s.list())...)
					if t.product == "PgBouncer" {
						break
					}
				}
			}
		})
	}
	if t.keyCount += len(out); t.keyCount > maxKeys {
		t.faults.Stop(from.place(), "the HBA rules list too many names")
	}
	return out
}

// errGroups reports a name that stands for the members of a role, which neither product supports.
var errGroups = errors.New("role memberships are not supported")

// names interprets the database or user field of a rule. At a word that needs role memberships, it returns
// the names before that word and errGroups.
func names(words []word, sameUser bool) (nameList, error) {
	var l nameList
	for _, w := range words {
		switch {
		case w.is("samerole", "samegroup") || !w.quoted && strings.HasPrefix(w.text, "+"):
			return l, errGroups
		case w.is("all"):
			l.all = true
		case w.is("sameuser") && sameUser:
			l.sameUser = true
		case w.text != "" && !w.is("replication"):
			l.names = append(l.names, w.text)
		}
	}
	return l, nil
}

// firstOption matches the first field of an HBA rule that is an option, or that looks like a mistyped option.
var firstOption = regexp.MustCompile(`(?i)\s+(\S*=|ldap\w|radius\w)`)

// withoutOptions returns the part of an HBA rule that a note may quote. Notes are printed and also written to
// pgproxy.yaml, so they must not include options, which may contain a password. A line that is not a rule is
// hidden completely, because it may be the continuation of a rule's options.
func withoutOptions(rule string) string {
	if !strings.HasPrefix(rule, "host") && !strings.HasPrefix(rule, "local") && !strings.HasPrefix(rule, "include") {
		return "a line that is not an HBA rule"
	}
	if at := firstOption.FindStringIndex(rule); at != nil {
		return rule[:at[0]] + " ..."
	}
	return rule
}
