package configs

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
	"syscall"
	"unicode/utf8"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
)

// Secrets do not belong in the configuration file, but people put them there, and a typo can turn any part of
// one into a key or another value. Error messages therefore hide text by position: they never quote text that
// follows a marker such as "password:" on the same line or in the same value. File.faultAt is the only
// function that formats a value.

// hidden replaces text that may be part of a secret.
var hidden inputlimit.Hidden

// secretMarker matches text that introduces a secret, such as "password: ", "PGPASSWORD=", "--token x",
// "secret_file=", "url:" or a URL with a password. It does not match a well-formed key such as "password_file: ", or
// a path that ends in such a word.
var secretMarker = regexp.MustCompile(`(?i)(?:^|[^/.\w])\w*(?:passw(?:or)?d|pwd|secrets?|token|bearer)` +
	`(?:["']?\s*[:=]|["',]+[ \t]*[^\s#,}\]]|[ \t]+[^\s#,}\]]|_file(?::[^\s]|\s*=|["',]+[ \t]*[^\s:]|[ \t]+[^\s:]))|\w:[^\s/@]+@|\burl["']?\s*[:=]`)

// secrets records which parts of a file may be secret.
type secrets struct {
	from   map[int]int       // for each line with a secretMarker, the column at which it ends
	values map[string]string // values that may contain a secret, by path
	// files holds the paths of secret file keys whose value does not look like an absolute path, and so may
	// be the secret itself.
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
		if at := secretMarker.FindStringIndex(line); at != nil {
			s.from[number] = utf8.RuneCountInString(line[:at[1]])
		}
	}
	return s
}

// mentionsSecret is a fast prefilter. It reports true for every text that secretMarker matches.
func mentionsSecret(text string) bool {
	text = strings.ToLower(text)
	for _, part := range []string{"passw", "pwd", "secret", "token", "bearer", "@", "url"} {
		if strings.Contains(text, part) {
			return true
		}
	}
	return false
}

// covers reports whether a key or value at p may be, or contain, part of a secret.
func (s secrets) covers(p position, text string) bool {
	column, ok := s.from[p.line]
	return ok && p.column >= column || mentionsSecret(text) && secretMarker.MatchString(text)
}

// record remembers the value at path if it may be a secret.
func (s secrets) record(path string, p position, value string) {
	// A document that consists of a single value may be a secret file that was passed by mistake.
	if path == "" || s.covers(p, value) || hookPath.MatchString(path) || strings.HasPrefix(path, "on_event") && strings.Contains(value, "://") ||
		conninfoKey.MatchString(path) && mentionsSecret(value) {
		s.values[path] = value
	}
	// A base64 secret can begin with a slash, but secrets from pgproxy keygen always end with "=".
	if secretFileKey.MatchString(path) && (!strings.HasPrefix(value, "/") || strings.HasSuffix(value, "=")) {
		s.files[path] = true
	}
}

var (
	secretFileKey = regexp.MustCompile(`\.(password|secret|token|url|header)_file$`)
	conninfoKey   = regexp.MustCompile(`^agent\.(connect|replication\.options)$`)
	// hookPath matches the paths at which a single value is a misplaced part of a hook's command or URL.
	hookPath = regexp.MustCompile(`^on_event(\[\d+\](\.command)?)?$`)
)

// sprintf formats an error message for path. It hides all arguments if the value at path may be secret.
// Otherwise it hides only arguments that equal such a value. If a secret file is missing and its name may be
// the secret itself, sprintf returns a fixed message instead.
func (s secrets) sprintf(path, format string, args ...any) string {
	_, all := s.values[path]
	shown := make([]any, len(args))
	for i, arg := range args {
		if err, ok := arg.(error); ok && s.files[path] && isMissing(err) {
			return "no such file or directory; the value must be a path (absolute, or relative to the configuration file), not the secret itself"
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
