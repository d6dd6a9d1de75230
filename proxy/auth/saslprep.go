package auth

import (
	"cmp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/xdg-go/stringprep"
	"golang.org/x/text/unicode/norm"
)

// prepPassword prepares a password for SCRAM like PostgreSQL's pg_saslprep. It returns the password
// unchanged if it is ASCII, is not valid UTF-8, or is prohibited.
//
// Unlike RFC 4013, PostgreSQL judges the password before the normalization, and not after it.
func prepPassword(password string) string {
	if !strings.ContainsFunc(password, func(r rune) bool { return r >= utf8.RuneSelf }) || !utf8.ValidString(password) {
		return password
	}
	var mapped []rune
	for _, r := range password {
		switch _, dropped := stringprep.TableB1[r]; {
		case stringprep.TableC1_2.Contains(r): // U+200B is in both tables.
			mapped = append(mapped, ' ')
		case !dropped && r != mongolianSoftHyphen:
			mapped = append(mapped, r)
		}
	}
	if len(mapped) == 0 || slices.ContainsFunc(mapped, isProhibited) || mixesDirections(mapped) {
		return password
	}
	return string(compose(decompose(mapped)))
}

// mongolianSoftHyphen is in table B.1 of RFC 3454, but not in stringprep.TableB1.
const mongolianSoftHyphen = '\u1806'

// isProhibited reports whether RFC 4013 prohibits r, or Unicode 3.2 lacks it.
func isProhibited(r rune) bool {
	return slices.ContainsFunc(stringprep.SASLprep.Prohibits, func(set stringprep.Set) bool { return set.Contains(r) })
}

// mixesDirections reports whether text violates the rules for right-to-left characters (RFC 3454, section 6).
func mixesDirections(text []rune) bool {
	rightToLeft, leftToRight := stringprep.TableD1.Contains, stringprep.TableD2.Contains
	return slices.ContainsFunc(text, rightToLeft) &&
		(slices.ContainsFunc(text, leftToRight) || !rightToLeft(text[0]) || !rightToLeft(text[len(text)-1]))
}

// decompose returns the form NFKD of text (Unicode Standard, section 3.11). It passes single characters to package norm,
// which would split a run of more than 30 combining marks. PostgreSQL does not.
func decompose(text []rune) (out []rune) {
	for _, r := range text {
		out = append(out, []rune(norm.NFKD.String(string(r)))...)
	}
	for start, end := 0, 0; end <= len(out); end++ {
		if end == len(out) || combiningClass(out[end]) == 0 {
			slices.SortStableFunc(out[start:end], func(a, b rune) int { return cmp.Compare(combiningClass(a), combiningClass(b)) })
			start = end + 1
		}
	}
	return out
}

// compose turns the form NFKD into NFKC.
func compose(text []rune) (out []rune) {
	starter := -1
	for _, r := range text {
		class, last := combiningClass(r), len(out)-1
		if starter >= 0 && (starter == last || combiningClass(out[last]) < class) {
			if pair := []rune(norm.NFC.String(string([]rune{out[starter], r}))); len(pair) == 1 {
				out[starter] = pair[0]
				continue
			}
		}
		if class == 0 {
			starter = len(out)
		}
		out = append(out, r)
	}
	return out
}

func combiningClass(r rune) uint8 { return norm.NFD.PropertiesString(string(r)).CCC() }
