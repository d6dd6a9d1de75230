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

// ParseBool parses a Boolean as the server does (parse_bool in bool.c). It accepts 0, 1 and any unique prefix of true,
// false, yes, no, on and off, ignoring case.
func ParseBool(value string) (on, ok bool) {
	switch strings.ToLower(value) {
	case "1", "on", "t", "tr", "tru", "true", "y", "ye", "yes":
		return true, true
	case "0", "of", "off", "f", "fa", "fal", "fals", "false", "n", "no":
		return false, true
	}
	return false, false
}

// IsOn reports whether the server reads value as true.
func IsOn(value string) bool {
	on, _ := ParseBool(value)
	return on
}

// IsOff reports whether the server reads value as false.
func IsOff(value string) bool {
	on, ok := ParseBool(value)
	return ok && !on
}
