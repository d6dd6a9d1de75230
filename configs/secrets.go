package configs

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
	"syscall"
	"unicode/utf8"

	"github.com/pgproxy/pgproxy/internal/inputlimit"
)

// No secret belongs into the file, but people write them there, and a typing error can turn any part of one into a key or
// into another value. So faults hide text by its position: nothing is quoted that follows, on the same line or in the same
// value, something that announces a secret. File.faultAt is the only function that formats a value.

// hidden replaces text that may be part of a secret.
var hidden inputlimit.Hidden

// announcesSecret matches "password: ", "PGPASSWORD=", "--token x", "secret_file=" and the like, and a URL with a password.
// It does not match a well-formed key such as "password_file: ", or a path that ends in such a word.
var announcesSecret = regexp.MustCompile(`(?i)(?:^|[^/.\w])\w*(?:passw(?:or)?d|pwd|secrets?|token|bearer)` +
	`(?:["']?\s*[:=]|[ \t]+[^\s#,}\]]|_file(?::[^\s]|\s*=|[ \t]+[^\s:]))|\w:[^\s/@]+@`)

// secrets knows which parts of a file may be secret.
type secrets struct {
	from   map[int]int       // by line, the column at which a secret is announced
	values map[string]string // by path, the values that may contain one
	// files are the paths of keys for secret files whose value is not an absolute path. It may be the secret itself.
	files map[string]bool
}

func findSecrets(text string) secrets {
	s := secrets{from: make(map[int]int), values: make(map[string]string), files: make(map[string]bool)}
	number := 0
	for line := range strings.Lines(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)) {
		number++
		if !mentionsSecret(line) {
			continue
		}
		if at := announcesSecret.FindStringIndex(line); at != nil {
			s.from[number] = utf8.RuneCountInString(line[:at[1]])
		}
	}
	return s
}

// mentionsSecret is a fast test that is true for every text that announcesSecret matches.
func mentionsSecret(text string) bool {
	text = strings.ToLower(text)
	for _, part := range []string{"passw", "pwd", "secret", "token", "bearer", "@"} {
		if strings.Contains(text, part) {
			return true
		}
	}
	return false
}

// covers reports whether a key or value at p may be, or contain, part of a secret.
func (s secrets) covers(p position, text string) bool {
	column, ok := s.from[p.line]
	return ok && p.column >= column || mentionsSecret(text) && announcesSecret.MatchString(text)
}

// note records the value of the key at path.
func (s secrets) note(path string, p position, value string) {
	// A document that is one value may be a secret file that was named by mistake.
	if path == "" || s.covers(p, value) {
		s.values[path] = value
	}
	// A secret in base64 can begin with a slash, but one of pgproxy keygen ends with "=".
	if secretFileKey.MatchString(path) && (!strings.HasPrefix(value, "/") || strings.HasSuffix(value, "=")) {
		s.files[path] = true
	}
}

var secretFileKey = regexp.MustCompile(`\.(password|secret|token)_file$`)

// sprintf formats the message of a fault at path. It hides the arguments if the value at path may be secret, and otherwise
// those that repeat such a value.
func (s secrets) sprintf(path, format string, args ...any) string {
	_, all := s.values[path]
	shown := make([]any, len(args))
	for i, arg := range args {
		if err, ok := arg.(error); ok && s.files[path] && isMissing(err) {
			return "no such file or directory; the value must be the name of a file, absolute or relative to this one, and not the secret itself"
		}
		if shown[i] = arg; all || s.repeats(fmt.Sprint(arg)) {
			shown[i] = hidden
		}
	}
	if message := fmt.Sprintf(format, shown...); message != hidden.String() {
		return message
	}
	return "invalid value " + hidden.String()
}

func isMissing(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENAMETOOLONG) || errors.Is(err, syscall.ENOTDIR)
}

// repeats reports whether text is one of the values that may be secret.
func (s secrets) repeats(text string) bool {
	for _, value := range s.values {
		if value != "" && value == text {
			return true
		}
	}
	return false
}
