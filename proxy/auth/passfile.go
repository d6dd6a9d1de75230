package auth

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/pgproxy/pgproxy/internal/inputlimit"
	"github.com/pgproxy/pgproxy/internal/libpq"
	"github.com/pgproxy/pgproxy/internal/pgaddr"
	"github.com/pgproxy/pgproxy/internal/secretfile"
)

// Passfile holds the entries of a password file (libpq, "The Password File"):
// host:port:database:user:password, "*" for any, and a backslash before a colon
// or backslash that belongs to a field. It is immutable.
//
// Host is compared as text with the host of the backend's address, be it a
// name, an address, or the directory of a Unix socket.
type Passfile struct {
	entries        []passEntry
	trailingBlanks []error
}

// Blanks names each line that ends with a blank, which is part of its password, as in libpq, but seldom of the role's.
func (p *Passfile) Blanks() []error { return p.trailingBlanks }

type passEntry struct {
	fields     [4]passField // host, port, database, user
	credential *Credential  // shared by all who log in with it, so that keys are derived once
}

type passField struct {
	any  bool
	text string
}

func (f passField) matches(s string) bool { return f.any || f.text == s }

// LoadPassfile reads a file that secretfile.Open accepts.
func LoadPassfile(path string) (*Passfile, error) {
	f, err := secretfile.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ParsePassfile(f, path)
}

// ParsePassfile reads entries; name stands in messages. The error names every
// fault, one a line, and quotes nothing of the file.
func ParsePassfile(r io.Reader, name string) (*Passfile, error) {
	text, err := readAll(r, "password file "+name)
	if err != nil {
		return nil, err
	}
	p, h := new(Passfile), newHasher(0)
	var errs inputlimit.Faults
	number := 0
	for line := range strings.Lines(string(text)) {
		number++
		line = strings.TrimRight(line, "\r\n")
		if line == "" || line[0] == '#' {
			continue
		}
		if len(p.entries) == maxConfRules {
			errs.Stop(fmt.Sprintf("%s:%d", name, number), errTooManyRules.Error())
		}
		if errs.Stopped() {
			break
		}
		e, err := parsePassEntry(line)
		if err != nil {
			errs.Add(fmt.Sprintf("%s:%d", name, number), err.Error())
			continue
		}
		if strings.TrimRight(line, " \t") != line {
			p.trailingBlanks = append(p.trailingBlanks, fmt.Errorf("%s:%d: the password ends with a blank: take that out if the role's does not", name, number))
		}
		e.credential.hasher = h
		p.entries = append(p.entries, e)
	}
	if err := errs.Err(); err != nil {
		return nil, err
	}
	return p, nil
}

func parsePassEntry(line string) (passEntry, error) {
	var e passEntry
	if strings.IndexByte(line, 0) >= 0 {
		return e, errors.New("NUL byte")
	}
	rest := line
	for i := range e.fields {
		var raw string
		var found bool
		raw, rest, found = cutPassField(rest)
		if !found {
			return e, errors.New("five fields are needed: host:port:database:user:password")
		}
		e.fields[i] = passField{any: raw == "*", text: libpq.Unescape(raw)}
	}
	// The password ends at a colon too; what follows is ignored, as in libpq.
	raw, _, _ := cutPassField(rest)
	password := libpq.Unescape(raw)
	if password == "" {
		return e, errors.New("the password is empty")
	}
	e.credential = NewPasswordCredential(password)
	return e, nil
}

// cutPassField cuts at the first colon that no backslash escapes.
func cutPassField(s string) (field, rest string, found bool) {
	for i := 0; i < len(s); i++ {
		switch s[i] {
		case '\\':
			i++
		case ':':
			return s[:i], s[i+1:], true
		}
	}
	return s, "", false
}

// find returns the first entry for that backend, or nil. For physical replication database is
// "replication", as in libpq. A database or user of nil stands for any. p may be nil.
func (p *Passfile) find(host, port string, database, user *string) *passEntry {
	if p == nil {
		return nil
	}
	fits := func(f passField, s *string) bool { return s == nil || f.matches(*s) }
	for i := range p.entries {
		e := &p.entries[i]
		if e.fields[0].matches(host) && e.fields[1].matches(port) && fits(e.fields[2], database) && fits(e.fields[3], user) {
			return e
		}
	}
	return nil
}

// maxComparisons limits LackPasswords, which is quadratic, to about a second.
const maxComparisons = 100_000_000

// LackPasswords names each rule whose method gives no key (trust, cert, peer)
// and for which the password file has no entry on one of the backends, given by
// their addresses. p may be nil. A rule for all users, or for a pattern, is content
// with an entry for any user: who they are is not known from the file. It is
// advice, not an error: a backend may trust this host.
func (h *HBA) LackPasswords(p *Passfile, backends []string) []error {
	var out []error
	work, entries := 0, 1
	if p != nil {
		entries += len(p.entries)
	}
	for _, e := range h.entries {
		if e.rule.Method.GivesKey() || e.rule.Method == MethodReject || e.transport == transportHostGSSEnc {
			continue
		}
		for _, user := range e.users {
			if work += len(backends) * len(e.databases) * entries; work > maxComparisons || len(out) > inputlimit.MaxFaults {
				return append(out, fmt.Errorf("%s:%d: this line and later ones were not compared with the password file: there are too many", e.rule.File, e.rule.Line))
			}
			var lacking []string
			for _, address := range backends {
				if to, err := pgaddr.Parse(address); err == nil && !e.covered(p, to.Host, to.Port, user) { // a faulty address is reported elsewhere
					lacking = append(lacking, address)
				}
			}
			if lacking == nil {
				continue
			}
			who := "any user"
			if user.kind == nameExact {
				who = fmt.Sprintf("user %q", user.name)
			}
			out = append(out, fmt.Errorf("%s:%d: method %s gives no key for the servers, and the password file has no entry for %s on %s",
				e.rule.File, e.rule.Line, e.rule.Method, who, strings.Join(lacking, ", ")))
		}
	}
	return out
}

// covered tells if the password file serves the user in every database that the
// line names.
func (e *entry) covered(p *Passfile, host, port string, user nameMatch) bool {
	var name *string
	if user.kind == nameExact {
		name = &user.name
	}
	for _, d := range e.databases {
		var database *string
		switch d.kind {
		case nameExact:
			database = &d.name
		case nameReplication:
			word := "replication"
			database = &word
		case nameSameUser:
			database = name
		case nameAll, nameRegex, nameSameRole, nameMember, namePgproxyRole, namePrivileged, nameUnknown:
		}
		if p.find(host, port, database, name) == nil {
			return false
		}
	}
	return true
}
