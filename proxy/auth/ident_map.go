package auth

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
)

// IdentMap holds the user name maps of a pg_ident.conf, which specify the roles that an OS user or a
// certificate name may log in as. It is immutable. A nil IdentMap is empty.
type IdentMap struct{ lines []identLine }

// identLine is one parsed line of pg_ident.conf.
type identLine struct {
	name   string
	system nameMatch // system user name; its kind is nameExact or nameRegex
	// role is the role to log in as. If it is a plain name, \1 in it stands for the first capture group of
	// the regular expression in system.
	role nameMatch
}

// ParseIdentMap parses a pg_ident.conf as PostgreSQL 16 does (manual, "User Name Maps"). The error lists the
// problems, one on each line.
func ParseIdentMap(r io.Reader, name string) (*IdentMap, error) {
	return parseIdentMap(r, name, hostFiles)
}

func parseIdentMap(r io.Reader, name string, files confFiles) (*IdentMap, error) {
	m := new(IdentMap)
	err := parseLines(r, name, files, quotableOf, func(p *hbaParser, fields [][]token) {
		if line, ok := p.identLine(fields); ok {
			m.lines = append(m.lines, line)
		}
	})
	if err != nil {
		return nil, err
	}
	return m, nil
}

func (p *hbaParser) identLine(fields [][]token) (l identLine, ok bool) {
	if len(fields) != 3 {
		p.errorf("three fields are needed: map name, system user name and role")
		return l, false
	}
	for _, f := range fields {
		if len(f) != 1 {
			p.errorf("one name is needed in each field, not a list")
			return l, false
		}
	}
	before := p.reader.errorCount()
	l.name = fields[0][0].text
	l.system = nameMatch{kind: nameExact, name: fields[1][0].text}
	if pattern, is := strings.CutPrefix(l.system.name, "/"); is {
		l.system.kind, l.system.regex = nameRegex, p.regex(pattern)
	}
	if roles := p.names(fields[2], "user"); len(roles) == 1 {
		l.role = roles[0]
	}
	if l.system.kind == nameRegex && l.role.kind == nameExact && strings.Contains(l.role.name, `\1`) &&
		l.system.regex != nil && l.system.regex.NumSubexp() == 0 {
		p.errorf(`regular expression %q has no capture group for the \1 in %q`, l.system.name[1:], l.role.name)
	}
	return l, p.reader.errorCount() == before
}

// regex compiles a regular expression. If that fails, it records the error and returns nil.
func (p *hbaParser) regex(pattern string) *regexp.Regexp {
	re, err := p.reader.patterns.Compile(pattern)
	if errors.Is(err, inputlimit.ErrPatterns) {
		p.reader.stop(p.line, err)
	} else if err != nil {
		p.errorf("invalid regular expression %q: %v", pattern, err)
	}
	return re
}

// LackMaps returns an error for each rule whose map is not defined in m. No client can log in through such a
// rule. m may be nil.
func (h *HBA) LackMaps(m *IdentMap) []error {
	known := make(map[string]bool)
	if m != nil {
		for _, l := range m.lines {
			known[l.name] = true
		}
	}
	var out []error
	for _, e := range h.entries {
		if name := e.rule.Map; name != "" && !known[name] {
			out = append(out, fmt.Errorf("%s:%d: auth.ident_file has no map %q, so no client can log in with this line", e.rule.File, e.rule.Line, name))
		}
	}
	return out
}

// checkUserMap reports whether system, an OS user or certificate name, may log in as the client's role
// according to the named map. Without a map name, the two names must be equal, as in PostgreSQL's
// check_usermap. If the result is false, why is the reason to log.
func (v *hbaLookup) checkUserMap(ctx context.Context, m *IdentMap, name, system string) (may bool, why string) {
	v.ctx = ctx
	if name == "" {
		return system == v.conn.User, fmt.Sprintf("the authenticated name %q does not match the user name", system)
	}
	if m != nil {
		for i := range m.lines {
			if l := &m.lines[i]; l.name == name && v.matchIdent(l, system) {
				return true, ""
			}
		}
	}
	return false, fmt.Sprintf("user name map %q has no matching line for %q", name, system)
}

func (v *hbaLookup) matchIdent(l *identLine, system string) bool {
	if l.system.kind != nameRegex {
		return l.system.name == system && v.matchUser(l.role)
	}
	found := l.system.regex.FindStringSubmatch(system)
	if found == nil {
		return false
	}
	role := l.role
	if role.kind == nameExact && len(found) > 1 {
		role.name = strings.Replace(role.name, `\1`, found[1], 1)
	}
	return v.matchUser(role)
}
