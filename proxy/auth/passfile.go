package auth

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
	"github.com/pgproxy/pgproxy/internal/text/textfile"
)

// Passfile holds the entries of a password file in libpq's format (manual, "The Password File"). Each line is
// host:port:database:user:password. "*" matches any value, and a backslash escapes a colon or backslash. A
// Passfile is immutable.
//
// The host field is compared literally with the host in the backend's address, which may be a name, an IP
// address or a Unix socket directory.
type Passfile struct {
	entries        []passEntry
	trailingBlanks []error
}

// Blanks returns a warning for each line that ends with whitespace. As in libpq, that whitespace is part of
// the password, which is rarely intended.
func (p *Passfile) Blanks() []error { return p.trailingBlanks }

type passEntry struct {
	fields     [4]passField // host, port, database, user
	credential *Credential  // shared by all logins with this entry, so that keys are derived only once
}

type passField struct {
	any  bool
	text string
}

func (f passField) matches(s string) bool { return f.any || f.text == s }

// LoadPassfile reads the password file at path. The file must pass the checks of secretfile.Open.
func LoadPassfile(path string) (*Passfile, error) {
	f, err := secretfile.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ParsePassfile(f, path)
}

// ParsePassfile parses a password file. name is used in error messages. The error lists the problems, one on
// each line, and never quotes the file's contents.
func ParsePassfile(r io.Reader, name string) (*Passfile, error) {
	text, err := inputlimit.ReadAll(r, "password file "+name, inputlimit.MaxFile)
	if err != nil {
		return nil, err
	}
	p, h := new(Passfile), newHasher(0)
	var errs inputlimit.Faults
	for number, line := range textfile.Entries(textfile.Decode(text)) {
		if line[0] == '#' {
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
			p.trailingBlanks = append(p.trailingBlanks, fmt.Errorf("%s:%d: the password ends with whitespace: remove it unless it is part of the role's password", name, number))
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
		return e, textfile.ErrNUL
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
	// As in libpq, an unescaped colon ends the password, and the rest of the line is ignored.
	raw, _, _ := cutPassField(rest)
	password := libpq.Unescape(raw)
	if password == "" {
		return e, errors.New("the password is empty")
	}
	e.credential = NewPasswordCredential(password)
	return e, nil
}

// cutPassField splits s at the first colon that is not escaped with a backslash.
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

// find returns the first matching entry, or nil. A nil database or user matches any entry. For physical
// replication, database is "replication", as in libpq. p may be nil.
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

// Databases returns, by user, the databases for which the entries have a password on a server. "" stands for any
// database. It omits the entries for any user and for physical replication.
func (p *Passfile) Databases(host, port string) map[string][]string {
	all := make(map[string][]string)
	for i := range p.entries {
		f := &p.entries[i].fields
		database, user := f[2].text, f[3].text
		if f[2].any {
			database = ""
		}
		if f[0].matches(host) && f[1].matches(port) && !f[3].any && database != "replication" && !slices.Contains(all[user], database) {
			all[user] = append(all[user], database)
		}
	}
	return all
}

// maxComparisons limits the running time of LackPasswords, which is quadratic, to about a second.
const maxComparisons = 100_000_000

// LackPasswords checks the rules whose method gives pgproxy no secret for logging in to the servers (trust,
// cert or peer). It returns a warning for each user of such a rule that has no password file entry for one of
// the backend addresses. If a rule does not name a specific user, an entry for any user is enough.
//
// The results are only warnings, because a backend may trust this host. p may be nil.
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
				return append(out, fmt.Errorf("%s:%d: too many rules: this line and later ones were not compared with the password file", e.rule.File, e.rule.Line))
			}
			var lacking []string
			for _, address := range backends {
				// an invalid address is reported elsewhere
				if to, err := pgaddr.Parse(address); err == nil && !e.covered(p, to.Host, to.Port, user) {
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
			out = append(out, fmt.Errorf("%s:%d: method %s provides no password for logging in to the servers, and the password file has no entry for %s on %s",
				e.rule.File, e.rule.Line, e.rule.Method, who, strings.Join(lacking, ", ")))
		}
	}
	return out
}

// covered reports whether the password file has an entry for the user in every database that this pg_hba.conf
// line lists. Where the line does not name a specific user or database, an entry for any user or database is
// enough.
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
