package importer

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/pgproxy/pgproxy/proxy/auth"
)

// passwordlessRule matches HBA rules whose method does not ask the client for a password.
var passwordlessRule = regexp.MustCompile(`(?m)^(local|host).*\s(trust|cert|peer|ident)\b`)

// hbaPreface is the start of the generated hba.conf. Like pgproxy's built-in rules, it rejects clients that
// log in as one of pgproxy's own roles.
const hbaPreface = `# Who may connect, in the syntax of pg_hba.conf. Made by pgproxy import from %s.

# Nobody uses pgproxy's own roles.
local  all  %[2]s       reject
host   all  %[2]s  all  reject

`

// setHBA sets the content of hba.conf to hbaPreface followed by lines. source is the name of the input file,
// which the header comment mentions.
func (t *translation) setHBA(source string, lines string) {
	own := monitorRole
	if t.useAgents {
		own += "," + ReplicationRole
	}
	t.hba = fmt.Appendf(nil, hbaPreface, source, own)
	t.hba = append(t.hba, strings.TrimSpace(lines)+"\n"...)
}

// convertHBA checks each line of a file in pg_hba.conf syntax and returns the converted text. A rule that
// pgproxy does not accept is commented out and gets a note.
func (t *translation) convertHBA(path, text string) string {
	var b strings.Builder
	for i, line := range strings.Split(text, "\n") {
		line = relativeListFile.ReplaceAllStringFunc(strings.TrimRight(line, " \t\r"), func(name string) string {
			return name[:1] + "@" + t.absolute(name[2:])
		})
		content := strings.TrimSpace(line)
		if content == "" || content[0] == '#' {
			b.WriteString(line + "\n")
			continue
		}
		if _, err := auth.ParseHBA(strings.NewReader(line), path); err != nil {
			why := firstErrorText(err)
			t.addNote(Unsupported, setting{file: path, line: i + 1, value: withoutOptions(content)}, why+"; it is a comment in "+hbaFile)
			fmt.Fprintf(&b, "# Left out: %s\n#%s\n", why, line)
			continue
		}
		b.WriteString(line + "\n")
	}
	return b.String()
}

// firstOption matches the first field of an HBA rule that is an option, or that looks like a mistyped option.
var firstOption = regexp.MustCompile(`(?i)\s+(\S*=|ldap\w|radius\w)`)

// withoutOptions returns the part of an HBA rule that a note may quote. Notes are printed and also written to
// pgproxy.yaml, so they must not include options, which may contain a password. A line that is not a rule is
// hidden completely, because it may be the continuation of a rule's options.
func withoutOptions(rule string) string {
	if !strings.HasPrefix(rule, "host") && !strings.HasPrefix(rule, "local") && !strings.HasPrefix(rule, "include") {
		return "a line that is no rule"
	}
	if at := firstOption.FindStringIndex(rule); at != nil {
		return rule[:at[0]] + " ..."
	}
	return rule
}

// relativeListFile matches an @file reference with a relative path in an HBA rule. Such a path starts at the
// directory of the original file, so the import makes it absolute.
var relativeListFile = regexp.MustCompile(`[\s,]@[^\s,"/][^\s,"]*`)

// errorPosition matches the "file:1: " prefix of an error about a single HBA line.
var errorPosition = regexp.MustCompile(`^.*?:1: `)

// firstErrorText returns the text of the first error about an HBA line, without its file position.
func firstErrorText(err error) string {
	if joined, ok := err.(interface{ Unwrap() []error }); ok && len(joined.Unwrap()) > 0 {
		err = joined.Unwrap()[0]
	}
	if inner := errors.Unwrap(err); inner != nil && errorPosition.FindString(err.Error()) == "" {
		err = inner
	}
	return errorPosition.ReplaceAllString(err.Error(), "")
}
