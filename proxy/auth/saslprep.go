package auth

import (
	"strings"
	"unicode/utf8"

	"github.com/xdg-go/stringprep"
)

// nonASCIISpaces maps the characters in table C.1.2 of RFC 3454 to a space, as RFC 4013 requires.
var nonASCIISpaces = func() stringprep.Mapping {
	m := stringprep.Mapping{}
	for _, set := range stringprep.TableC1_2 {
		for r := set[0]; r <= set[1]; r++ {
			m[r] = []rune{' '}
		}
	}
	return m
}()

// saslprep is the SASLprep profile (RFC 4013) with the mappings in PostgreSQL's order. As a result, U+200B,
// which is in both mapping tables, becomes a space.
var saslprep = stringprep.Profile{
	Mappings:  []stringprep.Mapping{nonASCIISpaces, stringprep.TableB1},
	Normalize: true,
	Prohibits: stringprep.SASLprep.Prohibits,
	CheckBiDi: true,
}

// prepPassword normalizes a password for SCRAM like PostgreSQL's pg_saslprep. It returns the password
// unchanged if it is ASCII, is not valid UTF-8, or contains prohibited characters.
func prepPassword(password string) string {
	if strings.IndexFunc(password, func(r rune) bool { return r >= utf8.RuneSelf }) < 0 || !utf8.ValidString(password) {
		return password
	}
	if prepared, err := saslprep.Prepare(password); err == nil && prepared != "" {
		return prepared
	}
	return password
}
