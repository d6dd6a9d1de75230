package shellquote

import (
	"os/exec"
	"testing"
)

// TestWord checks that a shell reads each quoted string back unchanged, as one word.
func TestWord(t *testing.T) {
	for text, want := range map[string]string{
		"":                     `''`,
		"app_1-x.y":            `app_1-x.y`,
		"two words":            `'two words'`,
		"O'Hara":               `'O'\''Hara'`,
		"$HOME `id` \\ * ~ #;": "'$HOME `id` \\ * ~ #;'",
		"a\nb":                 "'a\nb'",
	} {
		got := Word(text)
		if got != want {
			t.Errorf("Word(%q) = %s, want %s", text, got, want)
		}
		if out, err := exec.Command("/bin/sh", "-c", `printf '%s|' `+got).Output(); err != nil || string(out) != text+"|" {
			t.Errorf("a shell takes %s for %q, %v", got, out, err)
		}
	}
}
