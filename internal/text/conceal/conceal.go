// Package conceal removes the value of a setting that may hold a secret from the output of a server or a command. It does not
// need to know the output's language or wording.
package conceal

import (
	"regexp"
	"slices"
	"strings"
)

// Hidden replaces the removed text.
const Hidden = "(hidden)"

// harmless matches the parts of a value that stay, because they also occur in ordinary messages or explain an error.
var harmless = regexp.MustCompile(`^(?:` + strings.Join([]string{
	`.{0,3}`, `[a-z]{1,11}`, `--[a-z-]+`, // an ordinary word, or the name of an option
	`\d{1,5}[a-zA-Z]{0,3}`, `\d+(?:\.\d+){3}(?:/\d+)?`, // a port or a quantity; an address
	`/[a-z]+(?:/[\w./%-]*)?`, // an absolute path
	`(?:pg_wal/)?(?:[0-9A-F]{24}(?:\.[\w.]+)?|[0-9A-F]{8}\.history)`, // a WAL file
	`pg_[a-z]+|[a-z_]+_command`,                                      // one of PostgreSQL's programs or settings
}, "|") + `)$`)

var (
	// words match the parts of a value that a shell or a program may print separately.
	words = []*regexp.Regexp{regexp.MustCompile(`[^\s'"]+`), regexp.MustCompile("[^\\s'\"`;|&<>(),=:@\\\\]+")}
	// labeled matches a word that a value introduces as a secret, and that is therefore not harmless in any form but a path.
	labeled = regexp.MustCompile(`(?i)(?:^|[\s'";&?])[\w-]*(?:pass(?:word|wd|phrase)?|secret|token|key)(?:\s*=\s*|\s+)['"]?([^\s'"/-][^\s'"]*)|://[^\s:@]*:([^\s@]+)@`)
	// placeholder matches what PostgreSQL replaces before it runs or quotes a command.
	placeholder = regexp.MustCompile(`%[%fpr]`)
	space       = regexp.MustCompile(`\s+`)
	wordStart   = regexp.MustCompile(`^\w`)
	wordEnd     = regexp.MustCompile(`\w$`)
)

// In returns text without the values, and without those of their words that are not harmless.
func In(text string, values ...string) string {
	secret := make([]bool, len(text))
	for _, value := range values {
		for _, part := range secretParts(value) {
			for _, at := range pattern(part).FindAllStringIndex(text, -1) {
				for i := at[0]; i < at[1]; i++ {
					secret[i] = true
				}
			}
		}
	}
	var out strings.Builder
	for i := range len(text) {
		if !secret[i] {
			out.WriteByte(text[i])
		} else if i == 0 || !secret[i-1] {
			out.WriteString(Hidden)
		}
	}
	return out.String()
}

// secretParts returns the parts of value that must not appear in a text.
func secretParts(value string) []string {
	value = strings.TrimSpace(strings.ToValidUTF8(value, "%p")) // A pattern cannot have invalid bytes.
	parts := strings.Split(value, "\n")                         // A message may have only some of the lines.
	parts = append(parts, value)
	for _, word := range words {
		parts = append(parts, word.FindAllString(value, -1)...)
	}
	parts = slices.DeleteFunc(parts, harmless.MatchString)
	for _, m := range labeled.FindAllStringSubmatch(value, -1) {
		parts = append(parts, m[1]+m[2])
	}
	return parts
}

// pattern matches part with any text for its placeholders, and with its lines joined. A short part matches only a whole word.
func pattern(part string) *regexp.Regexp {
	pieces := slices.DeleteFunc(placeholder.Split(part, -1), func(piece string) bool { return piece == "" })
	for i, piece := range pieces {
		pieces[i] = space.ReplaceAllLiteralString(regexp.QuoteMeta(piece), `[\s;]+`)
	}
	expr := strings.Join(pieces, ".*?")
	if short := len(part) < 12; short && wordStart.MatchString(part) && wordEnd.MatchString(part) {
		expr = `\b` + expr + `\b`
	}
	return regexp.MustCompile(expr)
}
