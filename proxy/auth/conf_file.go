package auth

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/inputlimit"
	"github.com/pgproxy/pgproxy/internal/textfile"
)

// Limits on a pg_hba.conf or pg_ident.conf together with the files that it names. A password file may have maxConfRules
// entries. Package inputlimit has the limits on size and nesting.
const (
	maxConfRules = 50_000
	maxConfWords = 500_000
)

var (
	errTooManyRules = fmt.Errorf("more than %d entries", maxConfRules)
	errTooManyWords = fmt.Errorf("more than %d words, counting each list whenever it is named", maxConfWords)
)

// confFiles are the files that a pg_hba.conf or a pg_ident.conf names.
type confFiles struct {
	read func(path string) ([]byte, error)
	list func(dir string) (names []string, err error)
}

// hostFiles are those of this host.
var hostFiles = confFiles{read: readRegular, list: listDir}

// listDir returns the names of a directory's entries in their order.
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

// readRegular reads a file that another one names.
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
	return readAll(f, path)
}

// confLine is the place of a line, and what error messages may quote of it.
type confLine struct {
	file     string
	number   int // of the first line, where a backslash joins several
	quotable quotable
}

func (l confLine) place() string { return fmt.Sprintf("%s:%d", l.file, l.number) }

// confReader reads a file of PostgreSQL's form with all that it includes (hba.c, tokenize_auth_file).
type confReader struct {
	files    confFiles
	quotable func(fields [][]token) quotable
	each     func(l confLine, fields [][]token) // is given the lines in their order

	errs         inputlimit.Faults
	includes     inputlimit.Includes
	patterns     inputlimit.Patterns
	rules, words int
}

// at records an error in a line. Only at and stop may format text of the file, because they hide secrets.
func (r *confReader) errorf(l confLine, format string, args ...any) {
	r.errs.Add(l.place(), l.quotable.sprintf(format, args...))
}

// stop records that a limit is exceeded, which ends the reading. The limit's error quotes nothing.
func (r *confReader) stop(l confLine, limit error) { r.errs.Stop(l.place(), limit.Error()) }

// faultCount returns the number of errors so far.
func (r *confReader) errorCount() int { return len(r.errs.List()) }

// lines calls each for the lines of a file that have fields. from is the line that names the file.
func (r *confReader) lines(from confLine, name, text string, each func(l confLine, fields [][]token)) {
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
		subject := publicText(text) // the reader may quote this line
		if !l.quotable.all {
			subject = publicText(fmt.Sprint("field ", field))
		}
		r.errorf(l, "%s has %s, as word processors and web pages have it: replace it by an ordinary one", subject, mark)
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
		if len(fields[i]) == 0 && r.errorCount() == before && i != 1 && i != 2 { // no databases, no users: the line is for nobody
			r.errorf(l, "list %s is empty", was)
		}
	}
	if r.errorCount() == before {
		l.quotable = r.quotable(fields) // a list may have brought a secret
		r.each(l, fields)
	}
}

// include reads the lines of the files that a line includes.
func (r *confReader) include(l confLine, directive publicText, name string) {
	failed := func(err error) {
		if !l.quotable.all { // the error contains the name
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
			r.lines(l, p, string(text), r.line)
		}
	}
}

// countFiles counts files that were looked at but not read.
func (r *confReader) countFiles(l confLine, n int) {
	if err := r.includes.Count(n, 0); err != nil {
		r.stop(l, err)
	}
}

// expand replaces each "@file" by the tokens of that file.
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
		r.lines(l, path, string(text), func(inner confLine, fields [][]token) {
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

// beside returns the path of a file that another one names.
func resolvePath(from, name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(filepath.Dir(from), name)
}

// readAll reads a text file of bounded length.
func readAll(r io.Reader, name string) ([]byte, error) {
	b, err := inputlimit.ReadAll(r, name, inputlimit.MaxFile)
	if err != nil {
		return nil, err
	}
	if b, err = textfile.UTF8(b); err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	return b, nil
}

// splitLines yields each line with its number, and joins lines that end in a backslash. A backslash before an empty
// line ends there (tokenize_auth_file does so: the backslash must be new).
func splitLines(text string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		var line []byte
		number, first := 0, 1
		for part := range strings.SplitSeq(text, "\n") {
			number++
			joined := len(line) // after the last backslash was taken off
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

// token is a word of a line. A quoted one has lost its special meaning.
type token struct {
	text   string
	quoted bool
}

// is tells if the token is the keyword.
func (t token) is(keyword string) bool { return !t.quoted && t.text == keyword }

// splitFields cuts a line into fields, each a list of tokens. A field goes on
// after a comma that ends a token, also over blanks; a comma that follows a
// blank does not join (PostgreSQL, next_field_expand). It fails if there are more than limit tokens.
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

// nextToken takes one token from the front of s; nil: there is none. A double
// quote may stand anywhere in a token; two of them inside quotes are one.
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

// typeset finds a character that looks like a quote or a blank and is none. PostgreSQL would take it for a part of the name.
// It returns the number of the field, from 1, the token, and a name for the character, which is "" if there is none.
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

// isBlank is PostgreSQL's pg_isblank.
func isBlank(c byte) bool { return c == ' ' || c == '\t' || c == '\r' }
