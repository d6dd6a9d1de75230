package auth

import (
	"io"
	"slices"
	"strings"
	"unicode/utf8"
)

// Line is one rule of a server's pg_hba.conf. Each string has the syntax of that file, including its quotes.
type Line struct {
	Type             string
	Databases, Users []string // empty if a list in an @file is empty
	Address          string   // with its netmask, if it has one; empty for the type local
	Method           string
	Options          []string // may contain passwords
}

// String returns the rule as a line of the file.
func (l Line) String() string {
	fields := append([]string{l.Type, strings.Join(l.Databases, ","), strings.Join(l.Users, ","), l.Address, l.Method}, l.Options...)
	return strings.Join(slices.DeleteFunc(fields, func(f string) bool { return f == "" }), " ")
}

// serverMethods lists the authentication methods that PostgreSQL has.
var serverMethods = []string{
	"trust", "reject", "scram-sha-256", "md5", "password", "gss", "sspi", "ident", "peer", "ldap", "radius", "cert", "pam", "bsd", "oauth",
}

// ReadLines returns the rules of a server's pg_hba.conf and of the files that it includes, with all @ lists expanded. Unlike
// ParseHBA, it only splits the lines, so it also accepts the rules that pgproxy does not support.
func ReadLines(r io.Reader, name string) (all []Line, err error) {
	files := hostFiles
	files.ofServer = true
	err = parseLines(r, name, files, quotableOfRule, func(p *hbaParser, fields [][]token) {
		l, at := Line{Type: fields[0][0].text}, 4 // at is the index of the method
		if l.Type == "local" {
			at = 3
		} else if len(fields) > at && !slices.Contains(serverMethods, fields[at][0].text) {
			at = 5
		}
		if len(fields) <= at {
			p.errorf("end of line before the authentication method")
			return
		}
		l.Databases, l.Users, l.Method = written(fields[1]), written(fields[2]), fields[at][0].text
		l.Address, l.Options = strings.Join(written(slices.Concat(fields[3:at]...)), " "), written(slices.Concat(fields[at+1:]...))
		all = append(all, l)
	})
	return all, err
}

// written returns texts from which nextToken reads the same tokens.
func written(tokens []token) (all []string) {
	quote := func(text string) string { return `"` + strings.ReplaceAll(text, `"`, `""`) + `"` }
	for _, t := range tokens {
		switch _, first := utf8.DecodeRuneInString(t.text); {
		case t.quoted:
			all = append(all, quote(t.text))
		case strings.ContainsAny(t.text, " \t\r,#\""):
			all = append(all, t.text[:first]+quote(t.text[first:])) // as in +"two words"
		default:
			all = append(all, t.text)
		}
	}
	return all
}
