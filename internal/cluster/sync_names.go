package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// SyncMethod is the method by which a primary selects its synchronous standbys.
type SyncMethod uint8

// The methods of synchronous_standby_names.
const (
	SyncNone  SyncMethod = iota // commits do not wait for any standby
	SyncFirst                   // commits wait for the first Num listed standbys that are connected
	SyncAny                     // commits wait for any Num of the listed standbys
)

var syncMethodNames = []string{"none", "first", "any"}

// String returns the name of the method.
func (m SyncMethod) String() string { return enumName(syncMethodNames, m) }

// MarshalText encodes the method as its name.
func (m SyncMethod) MarshalText() ([]byte, error) { return []byte(m.String()), nil }

// UnmarshalText decodes the name of a method.
func (m *SyncMethod) UnmarshalText(text []byte) error {
	return parseEnum(m, syncMethodNames, text, "synchronous method")
}

// SyncNames is a parsed value of synchronous_standby_names.
type SyncNames struct {
	Method SyncMethod
	Num    int      // number of standbys that a commit waits for; 0 with SyncNone
	Names  []string // application names; "*" matches every standby
}

// ParseSyncNames parses synchronous_standby_names according to PostgreSQL's grammar (syncrep_gram.y,
// syncrep_scanner.l). The forms are "", "a, b", "2 (a, b)", "FIRST 2 (a, b)" and "ANY 2 (a, b)". A name is an
// identifier, a number, * or any text in double quotes. FIRST and ANY are names only if they are quoted.
func ParseSyncNames(s string) (SyncNames, error) {
	if s == "" {
		return SyncNames{}, nil
	}
	tokens, err := scanSyncNames(s)
	if err != nil {
		return SyncNames{}, fmt.Errorf("parse synchronous_standby_names %q: %w", s, err)
	}
	n, err := syncConfig(tokens)
	if err != nil {
		return SyncNames{}, fmt.Errorf("parse synchronous_standby_names %q: %w", s, err)
	}
	return n, nil
}

// String formats n as a value of synchronous_standby_names.
func (n SyncNames) String() string {
	if n.Method == SyncNone {
		return ""
	}
	quoted := make([]string, len(n.Names))
	for i, name := range n.Names {
		quoted[i] = `"` + strings.ReplaceAll(name, `"`, `""`) + `"`
	}
	return fmt.Sprintf("%s %d (%s)", strings.ToUpper(n.Method.String()), n.Num, strings.Join(quoted, ", "))
}

// syncConfig parses either a plain list of names, or an optional method and a number followed by a list in
// parentheses.
func syncConfig(tokens []syncToken) (SyncNames, error) {
	n := SyncNames{Method: SyncFirst, Num: 1}
	switch {
	case tokens[0].kind == syncFirstWord:
		tokens = tokens[1:]
	case tokens[0].kind == syncAnyWord:
		n.Method, tokens = SyncAny, tokens[1:]
	case tokens[0].kind == syncNumber && tokens[1].kind == '(':
	default:
		return n, n.list(tokens, syncEnd)
	}
	if tokens[0].kind != syncNumber {
		return SyncNames{}, fmt.Errorf("expected the number of standbys, but found %q", tokens[0].text)
	}
	num, err := strconv.ParseInt(tokens[0].text, 10, 32)
	if err != nil || num < 1 {
		return SyncNames{}, fmt.Errorf("invalid number of standbys %q", tokens[0].text)
	}
	n.Num = int(num)
	if tokens[1].kind != '(' {
		return SyncNames{}, fmt.Errorf("expected an opening parenthesis, but found %q", tokens[1].text)
	}
	return n, n.list(tokens[2:], ')')
}

// list parses comma-separated names up to a token of the kind end, which must be the last token.
func (n *SyncNames) list(tokens []syncToken, end syncKind) error {
	for {
		if k := tokens[0].kind; k != syncName && k != syncNumber {
			return fmt.Errorf("expected a standby name, but found %q", tokens[0].text)
		}
		n.Names = append(n.Names, tokens[0].text)
		next := tokens[1].kind
		tokens = tokens[2:]
		atEnd := tokens[0].kind == syncEnd
		switch {
		case next == ',':
		case next == end && atEnd:
			return nil
		default:
			return errors.New("unexpected text after the names, or a missing parenthesis")
		}
	}
}

// syncKind is the kind of a token. It is one of the constants below, or the punctuation character itself.
type syncKind byte

const (
	syncEnd       syncKind = iota // end of input; the scanner appends two of these so that the parser can look ahead
	syncName                      // a name, without its quotes
	syncNumber                    // a number, which is also valid as a name
	syncFirstWord                 // the keyword FIRST
	syncAnyWord                   // the keyword ANY
)

type syncToken struct {
	kind syncKind
	text string
}

func scanSyncNames(s string) ([]syncToken, error) {
	var tokens []syncToken
	for i := 0; i < len(s); {
		switch c := s[i]; {
		case strings.IndexByte(" \t\n\r\f\v", c) >= 0:
			i++
		case c == ',' || c == '(' || c == ')':
			tokens = append(tokens, syncToken{syncKind(c), s[i : i+1]})
			i++
		case c == '*':
			tokens = append(tokens, syncToken{syncName, "*"})
			i++
		case c == '"':
			name, n, ok := cutQuoted(s[i:])
			if !ok {
				return nil, errors.New("quote is not closed")
			}
			tokens = append(tokens, syncToken{syncName, name})
			i += n
		case isDigit(c):
			n := prefixLen(s[i:], isDigit)
			tokens = append(tokens, syncToken{syncNumber, s[i : i+n]})
			i += n
		case isIdentStart(c):
			n := prefixLen(s[i:], func(c byte) bool { return isIdentStart(c) || isDigit(c) || c == '$' })
			tokens = append(tokens, syncWord(s[i:i+n]))
			i += n
		default:
			return nil, fmt.Errorf("character %q outside of quotes", c)
		}
	}
	return append(tokens, syncToken{}, syncToken{}), nil
}

func syncWord(word string) syncToken {
	switch {
	case len(word) == 5 && strings.EqualFold(word, "FIRST"):
		return syncToken{syncFirstWord, word}
	case len(word) == 3 && strings.EqualFold(word, "ANY"):
		return syncToken{syncAnyWord, word}
	}
	return syncToken{syncName, word}
}

// cutQuoted returns the quoted name at the start of s, and its length in bytes including the quotes. A
// doubled quote inside the name stands for one quote.
func cutQuoted(s string) (name string, n int, ok bool) {
	for n = 1; n < len(s); n++ {
		if s[n] != '"' {
			continue
		}
		if n+1 < len(s) && s[n+1] == '"' {
			n++
			continue
		}
		return strings.ReplaceAll(s[1:n], `""`, `"`), n + 1, true
	}
	return "", 0, false
}

func isIdentStart(c byte) bool {
	letter := c|0x20 >= 'a' && c|0x20 <= 'z'
	return letter || c == '_' || c >= 0x80
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }

func prefixLen(s string, is func(byte) bool) int {
	n := 0
	for n < len(s) && is(s[n]) {
		n++
	}
	return n
}

// Sync records which standbys have the primary's commits, so that a failover can tell whether it would lose
// any (S5). Each acknowledged commit is on at least Num of Standbys, or on all of them if there are fewer
// than Num. If Num is 0, a commit may be only on a standby outside the cluster.
type Sync struct {
	Method SyncMethod `json:"method,omitempty"`
	Num    int        `json:"num,omitempty"`
	// Standbys are backend names. The list is empty if no standby is known to have the commits, because the
	// primary is new or has no standby.
	Standbys []string `json:"standbys,omitempty"`
	// Listed is the length of Standbys. It stays because every released format level stores it.
	Listed int `json:"listed,omitempty"`
}

// String formats the record, for example "none", "first 1 of [b]" or "any 1 of 2 [b c]". Apply stores the
// result in the State, so the wording must not change.
func (s Sync) String() string {
	switch s.Method {
	case SyncFirst:
		return fmt.Sprintf("first %d of %v", s.Num, s.Standbys)
	case SyncAny:
		return fmt.Sprintf("any %d of %d %v", s.Num, s.Listed, s.Standbys)
	case SyncNone:
	}
	return "none"
}

// Equal reports whether two records are identical.
func (s Sync) Equal(o Sync) bool {
	return s.Method == o.Method && s.Num == o.Num && s.Listed == o.Listed && slices.Equal(s.Standbys, o.Standbys)
}
