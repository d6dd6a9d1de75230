// Package shellquote quotes strings for a POSIX shell.
package shellquote

import "strings"

// safeCharacters contains characters that never have a special meaning to a shell.
const safeCharacters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-."

// Word returns text as a single shell word, adding quotes only if necessary.
func Word(text string) string {
	if text != "" && strings.Trim(text, safeCharacters) == "" {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
