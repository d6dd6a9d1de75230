package importer

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/text/textfile"
)

// Verdict describes how the import handled a parameter.
type Verdict int

// The possible verdicts for a parameter.
const (
	VerdictUnknown Verdict = iota // no supported version of pgpool-II or PgBouncer has the parameter
	Taken                         // the parameter was converted to pgproxy.yaml
	NotNeeded                     // pgproxy does not need the parameter
	Unsupported                   // pgproxy does not have the feature, or behaves differently
)

// Note tells the operator how the import handled one setting.
type Note struct {
	Verdict Verdict
	Place   string // file:line of the setting, or only the file if no line applies
	Setting string // "name = value", or only the name if the value is secret
	Text    string // the equivalent key, the reason, or advice on what to do instead
}

// File is an output file that the caller should write.
type File struct {
	Name   string
	Data   []byte
	Secret bool // true if only the file's owner may read it
}

// Host is a host that will run pgproxy, with the files for its /etc/pgproxy.
type Host struct {
	Name  string // member name; empty if there is only one host
	Files []File
}

// Result is the output of Import.
type Result struct {
	Product string
	Hosts   []Host
	Roles   File // SQL script that sets the passwords of pgproxy's own roles
	// ClusterRoles holds the script that replaces Roles in each cluster other than main, by cluster name.
	ClusterRoles map[string]File
	Notes        []Note
	This         string // name of the host that the input came from, if pgpool_node_id identifies it
	Agents       bool   // true if pgproxy's agents will manage the servers
}

// Options gives Import access to the input files and to new secrets.
type Options struct {
	ReadFile func(path string) ([]byte, error)
	// Secret returns the content for the named secret file, in the format of pgproxy keygen.
	Secret func(name string) string
	// Others maps the base names of related files, such as pool_hba.conf, to their paths. A file that is not
	// listed is looked up relative to the main configuration file.
	Others map[string]string
}

// These limits apply to the input of one import. Options.ReadFile limits the size of each file.
const (
	maxLine     = 64 << 10 // bytes in one line
	maxLines    = 100_000
	maxSections = 20_000  // entries in each of [databases] and [users]
	maxKeys     = 200_000 // settings in those entries; each list item counts as one
	maxServers  = 128     // servers (as in pgpool-II), and also watchdog members
)

// sectionLine matches a section header of pgbouncer.ini. It identifies the product, because pgpool.conf has
// no sections.
var sectionLine = regexp.MustCompile(`(?m)^\s*\[(pgbouncer|databases|users|peers)\]`)

// Import converts the pgpool.conf or pgbouncer.ini at path, together with its related files. If the files are
// invalid, the error lists each problem with its line number.
func Import(path string, o Options) (*Result, error) {
	t := &translation{path: path, Options: o, settings: make(map[string]setting), lookupSQL: make(map[string]string)}
	text, err := t.readText(path)
	if err != nil {
		return nil, err
	}
	if err := t.includes.Enter(path, len(text)); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if sectionLine.MatchString(text) || filepath.Ext(path) == ".ini" {
		t.product = "PgBouncer"
		t.pgbouncer(text)
	} else {
		t.product = "pgpool-II"
		t.pgpool(text)
	}
	if err := t.faults.Err(); err != nil {
		return nil, err
	}
	if mode := t.doc.get("backend_tls.mode"); mode != "verify-ca" && mode != "verify-full" {
		t.addDifference("if a server asks for a cleartext password over TCP, as with ldap, pam, radius or a cloud's tokens, pgproxy refuses to send it; " +
			"backend_tls.mode: verify-full allows it")
	}
	t.addDifference("pgproxy opens a few server connections outside the pools, as the role " + monitorRole +
		", and serves metrics and a status page on port 9719 to the networks of its hosts (metrics.networks adds others)")
	return t.result()
}

// translation holds the state of one import.
type translation struct {
	Options
	path    string // path of the main configuration file
	product string

	settings     map[string]setting // effective value of each parameter in the input, by name
	defaults     map[string]string  // the product's default for every parameter, by name
	doc          document           // the part of pgproxy.yaml that all hosts share
	hosts        []member
	files        []File            // output files that all hosts share, besides the new secrets
	lookupSQL    map[string]string // SQL that creates the lookup function, for every cluster by name; may be ""
	closedSocket bool              // true if the old Unix socket was restricted to some operating system users
	unusedFamily string            // network of the IP version on which the product did not listen, or ""
	withoutTCP   bool              // true if pgproxy has a TCP port although the product had none
	thisHost     string
	useAgents    bool

	notes  []Note
	faults inputlimit.Faults

	includes            inputlimit.Includes
	lineCount, keyCount int // totals over all files read so far
}

// member is one host of the pgproxy cluster that the import configures.
type member struct {
	name    string
	entries []entry // pgproxy.yaml entries that are specific to this host
}

// readText returns the text of a file, with line endings converted to line feeds.
func (t *translation) readText(path string) (string, error) {
	data, err := t.ReadFile(path)
	if err != nil {
		return "", err
	}
	text := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(textfile.Decode(data))
	number := 0
	for line := range strings.Lines(text) {
		if number++; len(line) > maxLine {
			return "", fmt.Errorf("%s:%d: the line is longer than %d bytes", path, number, maxLine)
		} else if strings.Contains(line, "\x00") {
			return "", fmt.Errorf("%s:%d: %w", path, number, textfile.ErrNUL)
		}
	}
	if t.lineCount += number; t.lineCount > maxLines {
		return "", fmt.Errorf("%s: the files have more than %d lines in total", path, maxLines)
	}
	return text, nil
}

// lines splits a configuration file into lines. It also replaces non-breaking spaces, which occur in text
// copied from a web page.
func lines(text string) []string { return strings.Split(strings.ReplaceAll(text, "\u00a0", " "), "\n") }

// readRelated reads an optional text file such as pool_hba.conf. A missing file is not an error; other read
// errors are recorded.
func (t *translation) readRelated(name string) (path, text string, found bool) {
	path = t.relatedPath(name)
	text, err := t.readText(path)
	return path, text, t.wasRead(err)
}

// readPasswords is like readRelated, but keeps the line endings, because a CR may be part of a password.
func (t *translation) readPasswords(name string) (path, text string, found bool) {
	path = t.relatedPath(name)
	data, err := t.ReadFile(path)
	text = textfile.Decode(data)
	if strings.Count(text, "\r") > strings.Count(text, "\r\n") {
		t.addNote(Unsupported, setting{file: path}, t.product+" does not take a bare CR for a line end; the import does, so all users of this file can now log in")
	}
	return path, text, t.wasRead(err)
}

// wasRead reports whether err is nil. It records any error except that the file does not exist.
func (t *translation) wasRead(err error) bool {
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.faults.Add(t.path, err.Error())
	}
	return err == nil
}

// relatedPath returns the path of a file that the input names. Options.Others takes precedence.
func (t *translation) relatedPath(name string) string {
	if path := t.Others[filepath.Base(name)]; path != "" {
		return path
	}
	return t.resolvePath(name)
}

// resolvePath resolves name against the directory of the main file. The result appears in messages, and may
// be relative.
func (t *translation) resolvePath(name string) string { return besideFile(t.path, name) }

// setFile stores the absolute path of the file that s names, if it names one.
func (t *translation) setFile(key string, s setting) {
	if s.value != "" {
		t.doc.set(key, t.absolute(s.value), s, "")
	}
}

// absolute returns the absolute form of a path from the input. A relative path starts at the directory of the
// main file.
func (t *translation) absolute(name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	dir, err := filepath.Abs(filepath.Dir(t.path))
	if err != nil { // the working directory no longer exists
		dir = filepath.Dir(t.path)
	}
	return filepath.Join(dir, name)
}

// addError records an error about an invalid setting, which makes the import fail.
func (t *translation) addError(s setting, format string, args ...any) {
	for i, arg := range args {
		if text, ok := arg.(string); ok && secretInValue.MatchString(text) {
			args[i] = inputlimit.Hidden{}
		}
	}
	t.faults.Add(s.place(), s.name+": "+fmt.Sprintf(format, args...))
}

// addNote records how the import handled a setting.
func (t *translation) addNote(v Verdict, s setting, text string) {
	t.notes = append(t.notes, Note{Verdict: v, Place: s.place(), Setting: s.String(), Text: text})
}

// addDifference records a difference in behavior that no single setting causes.
func (t *translation) addDifference(text string) { t.addNote(Unsupported, setting{file: t.path}, text) }

// addSecretFile adds an output file that only its owner may read.
func (t *translation) addSecretFile(name, content string) {
	t.files = append(t.files, File{Name: name, Data: []byte(content), Secret: true})
}

// addFirstNote records an Unsupported note before all other notes. It is for warnings that affect the whole
// cluster.
func (t *translation) addFirstNote(s setting, text string) {
	t.notes = slices.Insert(t.notes, 0, Note{Verdict: Unsupported, Place: s.place(), Setting: s.String(), Text: text})
}
