// Package redact removes what may be a secret or a client's statement from the text of a bug report. It works on text, so
// that it also covers what earlier releases have written.
package redact

import (
	"regexp"
	"strings"
)

// hidden stands for removed text.
const hidden = "(hidden)"

// beforeSecret matches text after which a line may quote a secret.
var beforeSecret = regexp.MustCompile(strings.Join([]string{
	// An error includes the output of an operator's command. That of PostgreSQL's own programs is kept.
	`(?:exit status \d+|signal: [a-z /]+(?: \(core dumped\))?|no result within [\w.]+): (pg_\w+: )?`,
	// PostgreSQL quotes a failed archive_command.
	`command was: `,
	// Connection strings, HBA options, arguments and URLs can have a password.
	`(?i:passw(?:or)?d|pwd|secrets?|token)\W{0,2}=`, `\w://`,
}, "|"))

// reloadedValues matches the old and new values that follow the first group in a message about a reload.
var reloadedValues = regexp.MustCompile(`\b(changed=|changed":|changed: |applied: ).* -> .*`)

// Text cuts each line of text off where it may begin to quote a secret.
func Text(text string) string {
	var out strings.Builder
	for line := range strings.Lines(reloadedValues.ReplaceAllString(text, "${1}"+hidden)) {
		for _, at := range beforeSecret.FindAllStringSubmatchIndex(line, -1) {
			if ownProgram := at[2] >= 0; !ownProgram {
				line = line[:at[1]] + hidden + "\n"
				break
			}
		}
		out.WriteString(line)
	}
	return out.String()
}

// aboutClient matches the lines of the pgproxy log that may have a statement or the server's response to one.
var aboutClient = regexp.MustCompile(` (?:client|peer|statement)=|"(?:client|peer|statement)":|level=DEBUG|"level":"DEBUG"`)

// Log is like Text for the last n lines of a pgproxy log. It omits debug lines and lines about clients.
func Log(log string, n int) string {
	var lines []string
	for line := range strings.Lines(log) {
		if !aboutClient.MatchString(line) {
			lines = append(lines, line)
		}
	}
	return Text(strings.Join(lines[max(0, len(lines)-n):], ""))
}
