package importer

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/pgproxy/pgproxy/proxy/auth"
)

// promptless finds rules that let clients in who show no password.
var promptless = regexp.MustCompile(`(?m)^(local|host).*\s(trust|cert|peer|ident)\b`)

// hbaPreface keeps pgproxy's own roles out, as the rules without a file do.
const hbaPreface = `# Who may connect, in the syntax of pg_hba.conf. Made by pgproxy import from %s.

# Nobody uses pgproxy's own roles.
local  all  %[2]s       reject
host   all  %[2]s  all  reject

`

// setRules makes hba.conf of lines in the syntax of pg_hba.conf. from is their first line.
func (t *translation) setRules(source string, lines string) {
	own := monitorRole
	if t.agents {
		own += "," + ReplicationRole
	}
	t.rules = fmt.Appendf(nil, hbaPreface, source, own)
	t.rules = append(t.rules, strings.TrimSpace(lines)+"\n"...)
}

// rulesOf returns the lines of a file in the syntax of pg_hba.conf. One that pgproxy does
// not take becomes a comment, and is reported.
func (t *translation) rulesOf(path, text string) string {
	var b strings.Builder
	for i, line := range strings.Split(text, "\n") {
		line = nameList.ReplaceAllStringFunc(strings.TrimRight(line, " \t\r"), func(name string) string {
			return name[:1] + "@" + t.absolute(name[2:])
		})
		content := strings.TrimSpace(line)
		if content == "" || content[0] == '#' {
			b.WriteString(line + "\n")
			continue
		}
		if _, err := auth.ParseHBA(strings.NewReader(line), path); err != nil {
			why := reason(err)
			t.note(Unsupported, setting{file: path, line: i + 1, value: withoutOptions(content)}, why+"; it is a comment in "+hbaFile)
			fmt.Fprintf(&b, "# Left out: %s\n#%s\n", why, line)
			continue
		}
		b.WriteString(line + "\n")
	}
	return b.String()
}

// firstOption matches the first field of a rule that is an option, or may be a mistyped one.
var firstOption = regexp.MustCompile(`(?i)\s+(\S*=|ldap\w|radius\w)`)

// withoutOptions returns the part of a rule that a note may quote. Notes are printed and become comments in pgproxy.yaml, and
// an option may be a password. A line that is no rule may be the rest of one.
func withoutOptions(rule string) string {
	if !strings.HasPrefix(rule, "host") && !strings.HasPrefix(rule, "local") && !strings.HasPrefix(rule, "include") {
		return "a line that is no rule"
	}
	if at := firstOption.FindStringIndex(rule); at != nil {
		return rule[:at[0]] + " ..."
	}
	return rule
}

// nameList finds names of files with users or databases: they are relative to their file.
var nameList = regexp.MustCompile(`[\s,]@[^\s,"/][^\s,"]*`)

// place is the beginning of an error about a line.
var place = regexp.MustCompile(`^.*?:1: `)

// reason returns the first error about a line, without its place.
func reason(err error) string {
	if joined, ok := err.(interface{ Unwrap() []error }); ok && len(joined.Unwrap()) > 0 {
		err = joined.Unwrap()[0]
	}
	if inner := errors.Unwrap(err); inner != nil && place.FindString(err.Error()) == "" {
		err = inner
	}
	return place.ReplaceAllString(err.Error(), "")
}
