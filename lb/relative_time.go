package lb

import (
	"bytes"
	"strconv"
)

// maxTimeLength is the number of letters and digits in the longest string that PostgreSQL parses as a date or time
// (MAXDATELEN). Any amount of white space and punctuation may stand between them.
const maxTimeLength = 128

// MayBeRelativeTime reports whether the value of a string constant or parameter may be a time such as 'now', which
// PostgreSQL derives from the start of the transaction.
func MayBeRelativeTime(value []byte) bool { return mayHoldTimes(value) && containsRelativeTime(value) }

// mayHoldTimes reports whether value may be a time, or an array, range or row that has one. It examines only the
// beginning of a long text or JSON value.
func mayHoldTimes(value []byte) bool {
	if len(value) <= maxTimeLength {
		return true
	}
	if value = bytes.TrimSpace(value); len(value) > 0 && (value[0] == '{' || value[0] == '[' || value[0] == '(') {
		return !beginsJSONObject(bytes.TrimLeft(value, "[ \t\r\n"))
	}
	significant := 0
	for _, c := range value {
		if class[c]&classIdentCont != 0 {
			if significant++; significant > maxTimeLength {
				return false
			}
		}
	}
	return true
}

// beginsJSONObject reports whether value begins with a brace, a quoted key and a colon, which no array does.
func beginsJSONObject(value []byte) bool {
	rest, brace := bytes.CutPrefix(value, []byte("{"))
	rest, quote := bytes.CutPrefix(bytes.TrimSpace(rest), []byte(`"`))
	if !brace || !quote {
		return false
	}
	end := bytes.IndexAny(rest, `"\`)
	return end >= 0 && bytes.HasPrefix(rest[end:], []byte(`":`))
}

// containsRelativeTime reports whether a word in value starts with now, today, tomorrow or yesterday (manual,
// "Special Values"). It must be fast, because it runs for the string constants of every query.
func containsRelativeTime(value []byte) bool {
	for i, c := range value {
		switch c | 0x20 {
		case 'n', 't', 'y':
			if i > 0 && (value[i-1]|0x20)-'a' < 26 {
				continue // not at the start of a word
			}
			rest := value[i:]
			if beginsWord(rest, "now") || beginsWord(rest, "today") || beginsWord(rest, "tomorrow") || beginsWord(rest, "yesterday") {
				return true
			}
		}
	}
	return false
}

// beginsWord reports whether s starts with word, which must consist of lower-case letters. It ignores case, and the quotes
// and backslashes that the input of an array, range or row removes.
func beginsWord(s []byte, word string) bool {
	for _, c := range s {
		switch {
		case c == '"' || c == '\\':
		case c|0x20 != word[0]:
			return false
		case len(word) == 1:
			return true
		default:
			word = word[1:]
		}
	}
	return false
}

// noteRelativeTime sets flagRelativeTime if value may be a relative time.
func (l *lexer) noteRelativeTime(value []byte) {
	if MayBeRelativeTime(value) {
		l.flags |= flagRelativeTime
	}
}

// noteEncodedTime is noteRelativeTime for the string constant l.s[start:end], which has escapes or is continued. backslash
// is true if a backslash begins an escape. It does not decode the rest of a long value that cannot hold a time.
func (l *lexer) noteEncodedTime(start, end int, backslash bool) {
	var buf [4 * maxTimeLength]byte
	value := buf[:0]
	for i := start; i < end; {
		c := l.s[i]
		switch i++; {
		case c == '\'' && l.s[i] == '\'':
			i++
		case c == '\'':
			i = l.continuation(i)
			continue
		case c == '\\' && backslash:
			c, i = unescape(l.s[:end], i)
		}
		if value = append(value, c); len(value) == len(buf) && !mayHoldTimes(value) {
			return
		}
	}
	l.noteRelativeTime(value)
}

// unescape decodes the escape whose backslash precedes offset i (manual, 4.1.2.2), and returns the offset after it. It
// returns 0xff for a Unicode character outside ASCII.
func unescape(s []byte, i int) (c byte, next int) {
	first, most, base := i+1, 0, 16
	switch c = s[i]; c {
	case 'b', 'f', 'n', 'r', 't', 'v':
		return ' ', i + 1
	case 'x':
		most = 2
	case 'u':
		most = 4
	case 'U':
		most = 8
	case '0', '1', '2', '3', '4', '5', '6', '7':
		first, most, base = i, 3, 8
	}
	for next = min(first+most, len(s)); next > first; next-- {
		if n, err := strconv.ParseUint(string(s[first:next]), base, 32); err == nil {
			if most > 3 {
				n = min(n, 0xff)
			}
			return byte(n), next
		}
	}
	return c, i + 1
}
