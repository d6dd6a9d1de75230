package importer

import (
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/text/textfile"
)

// pgpoolAuthentication converts pool_hba.conf and pool_passwd. pgpool-II needs an entry in pool_passwd for
// the methods md5 and scram-sha-256, whether its own rules or the servers ask for them.
func (t *translation) pgpoolAuthentication() {
	passwd, enable := t.get("pool_passwd"), t.get("enable_pool_hba")
	known, readable := t.readPoolPasswd(passwd)
	rules, open := everywhere(anyName, anyName, "md5"), false
	switch {
	case t.boolValue(enable.name):
		rules = t.readPoolHBA()
	case t.boolValue("allow_clear_text_frontend_auth"):
		open = true
		t.addNote(Unsupported, enable, "all clients now need a password, even if the servers trust this host; to admit some without one, add trust rules to "+hbaFile)
	default:
		t.addNote(Unsupported, enable, "only the users of pool_passwd can log in, and they need their password, even if the servers trust this host; "+
			"to admit other roles, see docs/migrate-import.md")
	}
	challenges := func(r hbaRule) bool { return r.uses("md5", "scram-sha-256") }
	fileOnly := !open && len(known.users) == len(readable.users) &&
		!slices.ContainsFunc(rules, func(r hbaRule) bool { return !challenges(r) && !r.uses(reject) })
	if !fileOnly && !open {
		rules = restrictUsers(rules, known, challenges)
	}
	if fileOnly && len(known.users) == 0 {
		t.addFirstNote(passwd, "NO CLIENT CAN LOG IN, because the file is missing or empty; name it on the command line, "+
			"or set auth.user_file_only to false to admit every role that has a password on the servers")
	}
	if fileOnly || len(readable.users) > 0 {
		t.setUserFile(readable, passwd, fileOnly)
	}
	t.addSecretFile(hbaFile, t.hbaText(rules)) // may contain an LDAP password
	t.doc.set("auth.hba_file", hbaFile, setting{}, "")
	t.addDifference(`the pcp_ programs cannot connect until you set pcp.pgpool (docs/migrate-pgpool.md); root and pgproxy's user can run "pgproxy" commands without a password`)
}

// readPoolHBA parses pool_hba.conf.
func (t *translation) readPoolHBA() []hbaRule {
	path, text, found := t.readRelated("pool_hba.conf")
	if !found {
		t.faults.Add(path, "the file is missing, but enable_pool_hba is on")
	}
	var rules []hbaRule
	t.readHBA(path, text, func(l hbaLine) {
		databases, errDatabases := names(l.databases, true)
		users, errUsers := names(l.users, false)
		if errDatabases != nil || errUsers != nil {
			t.addNote(NotNeeded, l.from, "pgpool-II does not support role memberships, and ignores the rest of such a list")
		}
		if l.method == "password" {
			t.addNote(Unsupported, l.from, "a user that is not in pool_passwd now needs its password on the servers, even if they trust this host")
		}
		rules = append(rules, hbaRule{
			l.from, l.kind, databases, users, strings.TrimSpace(l.address + " " + l.mask), strings.TrimSpace(l.method + " " + l.options),
		})
	}, func(s setting) {
		t.faults.Add(s.place(), "want a connection type, databases, users, an address and a method")
	})
	return t.supportedRules(rules, t.doc.get("listen.tls.client_ca_file") != nil && t.get("ssl_crl_file").value == "")
}

// passwdEntry matches the user name and the password in a line of pool_passwd. A backslash escapes a colon.
var passwdEntry = regexp.MustCompile(`^((?:[^:\\]|\\.)+):((?:[^:\\]|\\.)+)`)

var escapedCharacter = regexp.MustCompile(`\\(.)`)

// readPoolPasswd parses pool_passwd, in which the first entry of a user applies. It returns all users, and
// those whose passwords are not encrypted.
func (t *translation) readPoolPasswd(s setting) (known, readable *logins) {
	known, readable = new(logins), new(logins)
	if s.value == "" {
		return known, readable
	}
	path, text, _ := t.readPasswords(s.value)
	if strings.Contains(text, "\r\n") {
		t.addNote(Unsupported, setting{file: path}, "pgpool-II takes the CR of a CRLF line end for part of the password; the import removes it, so these users can now log in")
	}
	for number, line := range textfile.Entries(text) {
		m := passwdEntry.FindStringSubmatch(line)
		if m == nil || line[0] == '#' {
			continue
		}
		user, password := escapedCharacter.ReplaceAllString(m[1], "$1"), escapedCharacter.ReplaceAllString(m[2], "$1")
		if known.has(user) {
			continue
		}
		known.set(user, "")
		if strings.HasPrefix(password, "AES") {
			t.addNote(Unsupported, setting{file: path, line: number, value: user}, "the import cannot decrypt this password, so the user must log in with its password on the servers; "+
				"to use another one, or the method trust or cert, add the password to the file "+usersFile+" (auth.user_file)")
			continue
		}
		readable.set(user, strings.TrimPrefix(password, "TEXT"))
	}
	return known, readable
}
