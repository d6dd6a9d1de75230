package lb

import (
	"bytes"
	"strings"
)

// maxSummary limits the length of Verdict.Summary, in bytes.
const maxSummary = 200

// summarize returns the beginning of a fingerprint as SQL, with a question mark for each constant or list of
// constants. It returns "" if the tokens are uncertain, because part of a string could then pass for a word.
func summarize(fingerprint []byte) string {
	rest, flags := fingerprint[:len(fingerprint)-1], fingerprint[len(fingerprint)-1]
	if flags&(flagBroken|flagAmbiguousString|flagUnsafeBytes) != 0 {
		return ""
	}
	b := make([]byte, 0, maxSummary+8)
	for previous := byte('('); len(rest) > 0 && len(b) <= maxSummary; {
		tag := rest[0]
		if needsSpace(previous, tag) {
			b = append(b, ' ')
		}
		previous, rest = tag, rest[1:]
		var text []byte
		switch tag {
		case tagWord:
			n := 0
			for n < len(rest) && class[rest[n]]&classIdentCont != 0 {
				n++
			}
			b, rest = append(b, rest[:min(n, maxSummary)]...), rest[n:]
		case tagQuoted:
			text, rest, _ = bytes.Cut(rest, []byte{0})
			b = append(append(append(b, '"'), text[:min(len(text), maxSummary)]...), '"')
		case tagText:
			_, rest, _ = bytes.Cut(rest, []byte{0})
			b = append(b, '?')
		case tagLiteral:
			b = append(b, '?')
		default:
			b = append(b, tag)
		}
	}
	if len(b) > maxSummary {
		b = append(b[:maxSummary], "..."...)
	}
	return strings.ToValidUTF8(string(b), "")
}

// needsSpace reports whether a summary has a space between two tokens, given their first bytes.
func needsSpace(previous, next byte) bool {
	in := func(set string, c byte) bool { return strings.IndexByte(set, c) >= 0 }
	return !in("([.:", previous) && !in("),[].:;", next) && !(in(operatorCharacters, previous) && in(operatorCharacters, next))
}
