package importer

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pgproxy/pgproxy/internal/inputlimit"
	"github.com/pgproxy/pgproxy/internal/textfile"
)

// Verdict says what has become of a parameter.
type Verdict int

// The verdicts.
const (
	VerdictUnknown Verdict = iota // the product has no such parameter
	Taken                         // pgproxy.yaml has it
	NotNeeded                     // pgproxy does by itself what it was for
	Unsupported                   // pgproxy does not do that
)

// Note is what has become of one setting.
type Note struct {
	Verdict Verdict
	Place   string // file:line; "" where nothing was written
	Setting string // name = value; the value of a secret is left out
	Text    string // the key, the reason, or what to do instead
}

// File is a file to write.
type File struct {
	Name   string
	Data   []byte
	Secret bool // only its owner may read it
}

// Host is one host on which pgproxy will run, with the files for its /etc/pgproxy.
type Host struct {
	Name  string // "": there is only one
	Files []File
}

// Result is what Import has made.
type Result struct {
	Product string
	Hosts   []Host
	Roles   File // SQL that gives pgproxy's own roles their passwords
	Notes   []Note
	This    string // the host whose file was read, where the files say so
	Agents  bool   // pgproxy will control the servers
}

// Options are what Import needs from outside.
type Options struct {
	ReadFile func(path string) ([]byte, error)
	Secret   func(name string) string // the content of a secret file: as pgproxy keygen makes it
	// Others are files that belong to the main one and are not beside it, by their last name.
	Others map[string]string
}

// Limits on the input, over all files. Options.ReadFile limits the size of each file.
const (
	maxLine     = 64 << 10 // bytes
	maxLines    = 100_000
	maxSections = 20_000  // entries of [databases], and of [users]
	maxKeys     = 200_000 // in those entries; each item of a list counts
	maxServers  = 128     // as in pgpool-II; also of watchdog members
)

// sectionLine finds out which product a file belongs to: pgpool.conf has no sections.
var sectionLine = regexp.MustCompile(`(?m)^\s*\[(pgbouncer|databases|users|peers)\]`)

// Import translates pgpool.conf or pgbouncer.ini, with the files that belong to it. The
// error has the faults of the files, each with its line.
func Import(path string, o Options) (*Result, error) {
	t := &translation{path: path, Options: o}
	text, err := t.text(path)
	if err != nil {
		return nil, err
	}
	if err := t.includes.Enter(path, len(text)); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if sectionLine.MatchString(text) {
		t.product = "PgBouncer"
		t.pgbouncer(text)
	} else {
		t.product = "pgpool-II"
		t.pgpool(text)
	}
	if err := t.faults.Err(); err != nil {
		return nil, err
	}
	return t.result()
}

// translation is the work on one configuration.
type translation struct {
	Options
	path    string // of the main file
	product string

	given    map[string]setting // by name, each as the product has it in force
	defaults map[string]string  // by name, of all parameters
	doc      document           // what all hosts have in common
	hosts    []member
	rules    []byte // hba.conf
	known    []login
	this     string
	agents   bool

	notes  []Note
	faults inputlimit.Faults

	includes            inputlimit.Includes
	lineCount, keyCount int // of all files so far
}

// member is one host of a cluster.
type member struct {
	name string
	own  []entry // of its pgproxy.yaml
}

// text returns the text of a file, whose lines end with a line feed. What is not UTF-8 is
// taken for Windows-1252's common part, Latin-1: comments have it.
func (t *translation) text(path string) (string, error) {
	data, err := t.ReadFile(path)
	if err != nil {
		return "", err
	}
	if data, err = textfile.UTF8(data); err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	if i := bytes.IndexByte(data, 0); i >= 0 {
		return "", fmt.Errorf("%s:%d: a zero byte: this is no text", path, 1+bytes.Count(data[:i], []byte("\n")))
	}
	if !utf8.Valid(data) {
		runes := make([]rune, len(data))
		for i, b := range data {
			runes[i] = rune(b)
		}
		data = []byte(string(runes))
	}
	text := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(data))
	number := 0
	for line := range strings.Lines(text) {
		if number++; len(line) > maxLine {
			return "", fmt.Errorf("%s:%d: the line is longer than %d bytes", path, number, maxLine)
		}
	}
	if t.lineCount += number; t.lineCount > maxLines {
		return "", fmt.Errorf("%s: the files have more than %d lines in all", path, maxLines)
	}
	return text, nil
}

// lines splits the text of a configuration. Copied from a web page it has spaces that do not break.
func lines(text string) []string { return strings.Split(strings.ReplaceAll(text, "\u00a0", " "), "\n") }

// beside returns the text of a file that may be there, in the directory of the main one
// where name is relative.
func (t *translation) beside(name string) (path, text string, found bool) {
	if path = t.Others[filepath.Base(name)]; path == "" {
		path = t.near(name)
	}
	text, err := t.text(path)
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			t.faults.Add(t.path, err.Error())
		}
		return path, "", false
	}
	return path, text, true
}

// near returns the path of a file that belongs to the main one, as messages show it.
func (t *translation) near(name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(filepath.Dir(t.path), name)
}

// absolute returns a path that the configuration has, from the directory of the main file.
func (t *translation) absolute(name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	dir, err := filepath.Abs(filepath.Dir(t.path))
	if err != nil { // the working directory is gone
		dir = filepath.Dir(t.path)
	}
	return filepath.Join(dir, name)
}

// fault reports a line that cannot be understood.
func (t *translation) fault(s setting, format string, args ...any) {
	t.faults.Add(s.place(), s.name+": "+fmt.Sprintf(format, args...))
}

// note reports what has become of a setting.
func (t *translation) note(v Verdict, s setting, text string) {
	t.notes = append(t.notes, Note{Verdict: v, Place: s.place(), Setting: s.String(), Text: text})
}

// warn reports first of all what the cluster as a whole would miss.
func (t *translation) warn(s setting, text string) {
	t.notes = slices.Insert(t.notes, 0, Note{Verdict: Unsupported, Place: s.place(), Setting: s.String(), Text: text})
}
