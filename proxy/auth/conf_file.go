package auth

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/text/textfile"
)

// These limits apply to a pg_hba.conf or pg_ident.conf together with the files that it includes. maxConfRules
// also applies to a password file. Package inputlimit defines the limits on size and nesting.
const (
	maxConfRules = 50_000
	maxConfWords = 500_000
)

var (
	errTooManyRules = fmt.Errorf("more than %d entries", maxConfRules)
	errTooManyWords = fmt.Errorf("the file has more than %d words; the words of a file included with @ count each time it is included", maxConfWords)
)

// confFiles provides access to the files and directories that a pg_hba.conf or pg_ident.conf includes.
type confFiles struct {
	read func(path string) ([]byte, error)
	list func(dir string) (names []string, err error)
	// ofServer is true if the files are PostgreSQL's own. They are not decoded, because the server would not decode them.
	ofServer bool
}

// hostFiles reads from the real file system.
var hostFiles = confFiles{read: readRegular, list: listDir}

// listDir returns the sorted names of a directory's entries.
func listDir(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	names := make([]string, len(entries))
	for i, e := range entries {
		names[i] = e.Name()
	}
	return names, nil
}

// readRegular reads an included file, which must be a regular file.
func readRegular(path string) ([]byte, error) {
	f, err := inputlimit.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if st, err := f.Stat(); err != nil {
		return nil, err
	} else if !st.Mode().IsRegular() {
		return nil, fmt.Errorf("open %s: not a regular file", path)
	}
	return inputlimit.ReadAll(f, path, inputlimit.MaxFile)
}

// confLine holds the position of a line, and which parts of the line error messages may quote.
type confLine struct {
	file     string
	number   int // line number; the first one if backslashes join several lines
	quotable quotable
}

func (l confLine) place() string { return fmt.Sprintf("%s:%d", l.file, l.number) }

// confReader tokenizes a pg_hba.conf or pg_ident.conf and the files that it includes, like tokenize_auth_file
// in PostgreSQL's hba.c.
type confReader struct {
	files    confFiles
	quotable func(fields [][]token) quotable
	each     func(l confLine, fields [][]token) // called for each rule, in file order

	errs         inputlimit.Faults
	includes     inputlimit.Includes
	patterns     inputlimit.Patterns
	rules, words int
}

// errorf records an error for a line and hides any arguments that may be secret. All messages that quote the
// file must use it.
func (r *confReader) errorf(l confLine, format string, args ...any) {
	r.errs.Add(l.place(), l.quotable.sprintf(format, args...))
}

// stop records that a limit was exceeded, which ends parsing. The error is not checked for secrets, so it
// must not contain text from the file.
func (r *confReader) stop(l confLine, limit error) { r.errs.Stop(l.place(), limit.Error()) }

// errorCount returns the number of errors recorded so far.
func (r *confReader) errorCount() int { return len(r.errs.List()) }

// lines tokenizes data, the contents of the named file, and calls each for every line that has fields. from
// is the line that includes the file.
func (r *confReader) lines(from confLine, name string, data []byte, each func(l confLine, fields [][]token)) {
	text := string(data)
	if !r.files.ofServer {
		text = textfile.Decode(data)
	}
	if err := r.includes.Enter(name, len(text)); err != nil {
		r.stop(from, err)
		return
	}
	defer r.includes.Leave()
	for number, line := range splitLines(text) {
		if r.errs.Stopped() {
			return
		}
		l := confLine{file: name, number: number}
		fields, words, err := splitFields(line, maxConfWords-r.words)
		switch r.words += words; {
		case strings.Contains(line, "\x00"):
			r.stop(l, textfile.ErrNUL)
		case errors.Is(err, errTooManyWords):
			r.stop(l, err)
		case err != nil:
			r.errorf(l, "%s", publicText(err.Error()))
		case len(fields) > 0:
			each(l, fields)
		}
	}
}

// line handles a rule or an include directive.
func (r *confReader) line(l confLine, fields [][]token) {
	l.quotable = r.quotable(fields)
	if field, text, mark := findTypographicChar(fields); mark != "" {
		// The message names the offending token only if the line contains nothing that may be secret.
		// Otherwise it gives the field number.
		subject := publicText(text)
		if !l.quotable.all {
			subject = publicText(fmt.Sprint("field ", field))
		}
		r.errorf(l, "%s contains %s, probably copied from a word processor or web page: replace it with the ASCII character", subject, mark)
		return
	}
	switch directive := publicText(fields[0][0].text); directive {
	case "include", "include_if_exists", "include_dir":
		if len(fields) != 2 || len(fields[1]) != 1 {
			r.errorf(l, "%s needs the name of one file or directory", directive)
			return
		}
		r.include(l, directive, fields[1][0].text)
		return
	}
	if r.rules++; r.rules > maxConfRules {
		r.stop(l, errTooManyRules)
		return
	}
	before := r.errorCount()
	for i := range fields {
		was := fields[i][0].text
		fields[i] = r.expand(l, fields[i])
		// The database and user lists (indexes 1 and 2) may be empty after their @files are expanded. The
		// rule then matches no client.
		if len(fields[i]) == 0 && r.errorCount() == before && i != 1 && i != 2 {
			r.errorf(l, "list %s is empty", was)
		}
	}
	if r.errorCount() == before {
		// Decide again what error messages may quote, because an expanded @file may have added a secret.
		l.quotable = r.quotable(fields)
		r.each(l, fields)
	}
}

// include parses the files that an include, include_if_exists or include_dir directive names.
func (r *confReader) include(l confLine, directive publicText, name string) {
	failed := func(err error) {
		if !l.quotable.all { // the original error contains the file name, which may be a secret
			err = errors.New("the file or directory cannot be read")
		}
		r.errorf(l, "%s: %s", directive, publicText(err.Error()))
	}
	path := resolvePath(l.file, name)
	paths := []string{path}
	if directive == "include_dir" {
		names, err := r.files.list(path)
		if err != nil {
			failed(err)
			return
		}
		paths = paths[:0]
		for _, n := range names {
			if strings.HasSuffix(n, ".conf") && n[0] != '.' {
				paths = append(paths, filepath.Join(path, n))
			}
		}
		r.countFiles(l, 1+len(names)-len(paths))
	}
	for _, p := range paths {
		if r.errs.Stopped() {
			return
		}
		switch text, err := r.files.read(p); {
		case errors.Is(err, os.ErrNotExist) && directive == "include_if_exists":
			r.countFiles(l, 1)
		case err != nil:
			failed(err)
		default:
			r.lines(l, p, text, r.line)
		}
	}
}

// countFiles counts n skipped or missing files toward the limit on included files.
func (r *confReader) countFiles(l confLine, n int) {
	if err := r.includes.Count(n, 0); err != nil {
		r.stop(l, err)
	}
}

// expand replaces each "@file" token with the tokens in that file.
func (r *confReader) expand(l confLine, field []token) []token {
	isFile := func(t token) bool { return !t.quoted && len(t.text) > 1 && t.text[0] == '@' }
	if !slices.ContainsFunc(field, isFile) {
		return field
	}
	var out []token
	for _, t := range field {
		if r.errs.Stopped() {
			break
		}
		if !isFile(t) {
			out = append(out, t)
			continue
		}
		path := resolvePath(l.file, t.text[1:])
		text, err := r.files.read(path)
		if err != nil {
			r.errorf(l, "read list %s: %v", t.text, err)
			continue
		}
		r.lines(l, path, text, func(inner confLine, fields [][]token) {
			if l.quotable.all {
				inner.quotable = quotableOf(fields)
			}
			for _, f := range fields {
				out = append(out, r.expand(inner, f)...)
			}
		})
	}
	return out
}

// resolvePath resolves name relative to the directory of the including file, unless name is absolute.
func resolvePath(from, name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(filepath.Dir(from), name)
}

// splitLines yields each logical line with its line number. A trailing backslash continues a line. As in
// PostgreSQL's tokenize_auth_file, an empty line always ends the continuation.
func splitLines(text string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		var line []byte
		number, first := 0, 1
		for part := range strings.SplitSeq(text, "\n") {
			number++
			joined := len(line) // length of the earlier parts, without their continuation backslashes
			line = bytes.TrimRight(append(line, part...), "\r")
			if len(line) > joined && line[len(line)-1] == '\\' {
				line = line[:len(line)-1]
				continue
			}
			if !yield(first, string(line)) {
				return
			}
			line, first = line[:0], number+1
		}
		if len(line) > 0 {
			yield(first, string(line))
		}
	}
}

// token is one word of a line. quoted is true if it begins with a double quote. In the database, user and
// address fields, a quoted token is not treated as a keyword.
type token struct {
	text   string
	quoted bool
}

// is reports whether the token is the given keyword and is not quoted.
func (t token) is(keyword string) bool { return !t.quoted && t.text == keyword }

// splitFields splits a line into fields, each of which is a list of tokens. It fails if the line has more
// than limit tokens. As in PostgreSQL's next_field_expand, a list continues only if the comma directly
// follows a token: "a, b" is one field, but "a ,b" is two.
func splitFields(line string, limit int) (fields [][]token, tokens int, err error) {
	comma := false
	for rest := line; ; {
		tok, tail, endsInComma, err := nextToken(rest)
		if err != nil {
			return nil, tokens, err
		}
		if tok == nil {
			return fields, tokens, nil
		}
		if tokens++; tokens > limit {
			return nil, tokens, errTooManyWords
		}
		if comma {
			fields[len(fields)-1] = append(fields[len(fields)-1], *tok)
		} else {
			fields = append(fields, []token{*tok})
		}
		rest, comma = tail, endsInComma
	}
}

// nextToken returns the first token of s, or nil if there is none. comma is true if a comma ends the token.
// Double quotes may appear anywhere in a token, and inside quotes two of them stand for one.
func nextToken(s string) (tok *token, rest string, comma bool, err error) {
	i := 0
	for i < len(s) && (isBlank(s[i]) || s[i] == ',') {
		i++
	}
	var text strings.Builder
	var quoted, inQuote, wasQuote, sawQuote bool
	start := i
	for ; i < len(s); i++ {
		c := s[i]
		if !inQuote {
			if isBlank(c) {
				break
			}
			if c == '#' {
				i = len(s) - 1
				continue
			}
			if c == ',' {
				comma = true
				i++
				break
			}
		}
		if c != '"' || wasQuote {
			text.WriteByte(c)
		}
		if inQuote && c == '"' {
			wasQuote = !wasQuote
		} else {
			wasQuote = false
		}
		if c == '"' {
			inQuote = !inQuote
			sawQuote = true
			if i == start {
				quoted = true
			}
		}
	}
	if inQuote {
		return nil, "", false, errors.New("unterminated quoted string")
	}
	if !sawQuote && text.Len() == 0 {
		return nil, "", false, nil
	}
	return &token{text: text.String(), quoted: quoted}, s[i:], comma, nil
}

// findTypographicChar finds the first unquoted token with a typographic quote or a non-breaking space, which
// PostgreSQL would treat as part of a name. It returns the 1-based field number, the token and a description
// of the character. The description is "" if there is no such token.
func findTypographicChar(fields [][]token) (field int, text string, mark publicText) {
	for i, f := range fields {
		for _, t := range f {
			switch {
			case t.quoted:
			case strings.ContainsAny(t.text, "“”„‟‘’«»"):
				return i + 1, t.text, "a typographic quote"
			case strings.ContainsAny(t.text, "\u00a0\u202f\u2007"):
				return i + 1, strconv.Quote(t.text), "a non-breaking space"
			}
		}
	}
	return 0, "", ""
}

// isBlank is equivalent to PostgreSQL's pg_isblank.
func isBlank(c byte) bool { return c == ' ' || c == '\t' || c == '\r' }
