package configs

import (
	"bytes"
	"fmt"

	"github.com/goccy/go-yaml/lexer"
	"github.com/goccy/go-yaml/token"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/text/textfile"
)

// These limits on the YAML text are checked before the parser runs. The parser needs several hundred bytes
// for each token, stores the whole path in each node, and takes quadratic time in the number of keys of one
// mapping.
const (
	maxMarks   = 160_000 // characters that can begin a token
	maxGap     = 1000    // consecutive empty lines; the lexer trims them in quadratic time
	maxNesting = 16
	maxPath    = 256  // total length of the keys in one path, in bytes
	maxKeys    = 1000 // keys in one mapping
	// maxEmpty limits the keys without a value inside braces. For each one, the parser moves all later
	// tokens.
	maxEmpty = inputlimit.MaxFaults
	// maxUnsupported limits the anchors, aliases, tags, directives and document markers, which the decoder
	// reports one by one.
	maxUnsupported = inputlimit.MaxFaults
)

// maxHosts limits the lists of clusters, servers, members and virtual IPs, whose items are compared with each other.
const maxHosts = 1000

// tokenize returns the tokens of the text, or an error if the text exceeds a limit.
func tokenize(name string, data []byte) (token.Tokens, *Fault) {
	switch marks, gap := countMarks(data); {
	case bytes.IndexByte(data, 0) >= 0:
		return nil, &Fault{File: name, Message: textfile.ErrNUL.Error()}
	case gap > maxGap:
		return nil, &Fault{File: name, Message: fmt.Sprintf("the file has more than %d empty lines in a row", maxGap)}
	case marks > maxMarks:
		return nil, &Fault{File: name, Message: fmt.Sprintf("the file has more than %d YAML punctuation marks and pairs of lines", maxMarks)}
	}
	tokens := lexer.Tokenize(string(data))
	var s shape
	for _, tk := range tokens {
		if message := s.add(tk); message != "" {
			return nil, &Fault{File: name, Line: tk.Position.Line, Column: tk.Position.Column, Message: message}
		}
	}
	return tokens, nil
}

// countMarks returns the number of characters that can begin a token (marks) and the longest run of empty
// lines (gap). On a line that looks like a comment, punctuation is counted only from the first quote on. Such
// a line may really be part of a quoted value, which that quote would end. Punctuation yields up to two tokens
// and a line break only one, so two line breaks count as one mark.
func countMarks(data []byte) (marks, gap int) {
	lines, empty, blank, comment := 0, 0, true, false
	for i, c := range data {
		switch c {
		case '\n', '\r':
			if c == '\r' || i == 0 || data[i-1] != '\r' {
				if lines++; blank {
					empty++
				}
			}
			gap, blank, comment = max(gap, empty), true, false
			continue
		case ' ':
			continue
		case '"', '\'':
			marks, comment = marks+1, false
		case '[', ']', '{', '}', ',', ':', '-', '?', '#', '&', '*', '!', '|', '>', '%', '@', '`', '\t':
			if comment = comment || blank && c == '#'; !comment {
				marks++
			}
		}
		empty, blank = 0, false
	}
	return marks + lines/2, gap
}

// shape tracks the nesting of a YAML text token by token.
type shape struct {
	open               []collection // open collections, outermost first
	empty, unsupported int
}

// collection is a mapping or a list that has not ended yet.
type collection struct {
	column    int // column of the keys or dashes; 0 inside brackets or braces
	braces    bool
	hasValue  bool // inside braces, true if the current entry has a colon
	keys      int
	keyLength int // length of the current key
}

// add processes the next token. It returns an error message if a limit is exceeded, and "" otherwise.
func (s *shape) add(tk *token.Token) string {
	switch tk.Type {
	case token.SequenceStartType, token.MappingStartType:
		s.open = append(s.open, collection{braces: tk.Type == token.MappingStartType})
	case token.SequenceEndType, token.MappingEndType:
		s.endEntry(tk)
		s.open = s.open[:max(len(s.open)-1, 0)]
	case token.CollectEntryType:
		s.endEntry(tk)
	case token.SequenceEntryType:
		s.enter(tk.Position.Column).keys = 0
	case token.MappingKeyType:
		s.enter(tk.Position.Column).keys++
	case token.MappingValueType:
		s.key(tk)
	case token.AnchorType, token.AliasType, token.TagType, token.DirectiveType, token.DocumentHeaderType, token.DocumentEndType:
		s.unsupported++
	default:
		return ""
	}
	path := 0
	for _, c := range s.open {
		if path += c.keyLength; c.keys > maxKeys {
			return fmt.Sprintf("a section has more than %d keys", maxKeys)
		}
	}
	switch {
	case len(s.open) > maxNesting:
		return fmt.Sprintf("sections and lists are nested more than %d deep", maxNesting)
	case path > maxPath:
		return fmt.Sprintf("the full name of this key, including its sections, is longer than %d bytes", maxPath)
	case s.empty > maxEmpty:
		return fmt.Sprintf("more than %d keys without a value", maxEmpty)
	case s.unsupported > maxUnsupported:
		return "anchors, aliases, tags and multiple documents are not supported"
	}
	return ""
}

// key records the mapping key that precedes colon.
func (s *shape) key(colon *token.Token) {
	key := previous(colon)
	var c *collection
	if n := len(s.open); n > 0 && s.open[n-1].column == 0 && key.Prev != nil && key.Prev.Type != token.MappingValueType {
		c = &s.open[n-1]
	} else {
		c = s.enter(key.Position.Column)
	}
	c.keys, c.keyLength, c.hasValue = c.keys+1, len(key.Value), true
}

// endEntry handles the comma or bracket that ends an entry.
func (s *shape) endEntry(end *token.Token) {
	s.closeBlocks(0)
	if n := len(s.open); n > 0 && s.open[n-1].braces {
		c, last := &s.open[n-1], previous(end).Type
		if last == token.MappingValueType || !c.hasValue && last != token.MappingStartType && last != token.CollectEntryType {
			s.empty++
		}
		c.hasValue = false
	}
}

// enter returns the block collection at a column, which it opens if necessary.
func (s *shape) enter(column int) *collection {
	column = max(column, 1)
	s.closeBlocks(column)
	if n := len(s.open); n == 0 || s.open[n-1].column != column {
		s.open = append(s.open, collection{column: column})
	}
	return &s.open[len(s.open)-1]
}

// closeBlocks ends the block collections to the right of a column, inside the innermost brackets.
func (s *shape) closeBlocks(column int) {
	for n := len(s.open); n > 0 && s.open[n-1].column > column; n-- {
		s.open = s.open[:n-1]
	}
}

// previous returns the nearest token before tk that is not a comment, or the first token.
func previous(tk *token.Token) *token.Token {
	for tk.Prev != nil {
		if tk = tk.Prev; tk.Type != token.CommentType {
			break
		}
	}
	return tk
}
