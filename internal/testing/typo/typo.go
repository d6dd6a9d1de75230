// Package typo generates mistyped versions of a file, for tests that check that no message quotes a secret.
package typo

import (
	"regexp"
	"slices"
	"strings"
)

// Secret marks the secrets in a file. No typo divides it, and no message contains it otherwise.
const Secret = "zqx"

// token matches a word, Secret, or any other character.
var token = regexp.MustCompile(`(?s)` + Secret + `|[a-z0-9]+|.`)

// strays are the characters that are typed by mistake.
var strays = []string{" ", "\n", ",", ":", "=", `"`, "'"}

// Of returns each text that results from one typo in a line that contains Secret. The typo omits a word or a
// character, misspells a word, adds a stray character, or replaces a punctuation mark with one. The line break before
// the line counts as part of it.
func Of(text string) (all []string) {
	for _, at := range token.FindAllStringIndex(text, -1) {
		before, word, after := text[:at[0]], text[at[0]:at[1]], text[at[1]:]
		rest, _, _ := strings.Cut(after, "\n")
		if line := before[strings.LastIndexByte(before, '\n')+1:] + word + rest; !strings.Contains(line, Secret) {
			continue
		}
		var typos []string
		for _, stray := range strays {
			if typos = append(typos, stray+word); len(word) == 1 {
				typos = append(typos, stray)
			}
		}
		if word != Secret {
			typos = append(typos, "", word[1:], word[:len(word)-1], word[:len(word)/2]+word[len(word)/2+1:])
		}
		for _, typo := range typos {
			all = append(all, before+typo+after)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}
