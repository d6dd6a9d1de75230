package pgconf

import (
	"regexp"
	"strconv"
	"strings"
)

var (
	// assignment matches a name, an optional equal sign, and a value that is quoted or has no spaces. It accepts
	// more unquoted values than the server does.
	assignment = regexp.MustCompile(`^\s*([^\s='#]+)(?:\s*=?\s*'((?:[^'\\]|''|\\.)*)'|(?:\s*=|\s)\s*([^\s='#][^\s'#]*))\s*(?:#.*\s*)?$`)

	escape       = regexp.MustCompile(`''|\\[0-7]{1,3}|\\.`)
	debianEscape = regexp.MustCompile(`''|\\.`)
)

// ParseLine returns the lower-case name and the unquoted value in a line. It returns two empty strings for an empty
// line, a comment or a syntax error.
func ParseLine(line string) (name, value string) {
	m := assignment.FindStringSubmatch(line)
	if m == nil {
		return "", ""
	}
	return strings.ToLower(m[1]), m[3] + escape.ReplaceAllStringFunc(m[2], unescape)
}

// unescape decodes a match of escape (DeescapeQuotedString in guc-file.l).
func unescape(s string) string {
	if n, err := strconv.ParseUint(s[1:], 8, 16); err == nil {
		return string([]byte{byte(n)})
	}
	if i := strings.IndexByte("bfnrt", s[1]); i >= 0 {
		return "\b\f\n\r\t"[i : i+1]
	}
	return s[1:]
}

// parseDebianLine is like ParseLine, but keeps the case of the name, and a backslash only quotes the next character.
func parseDebianLine(line string) (name, value string) {
	m := assignment.FindStringSubmatch(line)
	if m == nil {
		return "", ""
	}
	return m[1], m[3] + debianEscape.ReplaceAllStringFunc(m[2], func(s string) string { return s[1:] })
}

// FormatLine returns the line that assigns a value, including the line end.
func FormatLine(name, value string) string {
	return name + " = '" + strings.NewReplacer(`\`, `\\`, `'`, `''`, "\n", `\n`).Replace(value) + "'\n"
}

// IsOn reports whether the server reads value as true. It accepts unambiguous prefixes (parse_bool in bool.c).
func IsOn(value string) bool { return spells(value, "true", "yes", "on", "1") }

// IsOff reports whether the server reads value as false.
func IsOff(value string) bool { return spells(value, "false", "no", "off", "0") }

func spells(value string, words ...string) bool {
	value = strings.ToLower(value)
	for _, word := range words {
		if value != "" && value != "o" && strings.HasPrefix(word, value) {
			return true
		}
	}
	return false
}
