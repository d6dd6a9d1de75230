// Package pgconf reads files in the syntax of postgresql.conf, together with the files that they include. It follows
// guc-file.l in the PostgreSQL source, but skips a line with a syntax error, which the server reports itself.
package pgconf

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
)

// Read returns the settings in the given files, by lower-case name. The last assignment wins. A missing file or
// directory counts as empty, because a running server keeps its settings without it. After an error, the result has
// the settings that precede the error.
func Read(paths ...string) (map[string]string, error) { return Disk().Settings(paths...) }

// ReadEnvironment is like Read for the file environment of a Debian cluster. As in pg_ctlcluster(1), names
// keep their case, and a backslash only quotes the next character.
func ReadEnvironment(path string) (map[string]string, error) {
	return Disk().settings(parseDebianLine, path)
}

// Files is a source of configuration files.
type Files struct {
	Read func(path string) ([]byte, error)
	List func(dir string) (paths []string, err error) // returns the files that include_dir includes, in order
}

// Disk returns the Files that Read uses.
func Disk() Files {
	return Files{
		Read: func(path string) ([]byte, error) {
			return emptyIfMissing(inputlimit.ReadFile(path, inputlimit.MaxFile))
		},
		List: func(dir string) ([]string, error) { return emptyIfMissing(List(dir)) },
	}
}

func emptyIfMissing[T any](content []T, err error) ([]T, error) {
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return content, err
}

// Settings is like Read, but takes the files from f. It returns the errors of f, except that include_if_exists skips
// a file that is missing or forbidden, as it does in the server.
func (f Files) Settings(paths ...string) (map[string]string, error) {
	return f.settings(ParseLine, paths...)
}

func (f Files) settings(parse func(line string) (name, value string), paths ...string) (map[string]string, error) {
	r := reader{files: f, parse: parse, settings: map[string]string{}}
	if err := r.readAll(paths); err != nil {
		return r.settings, fmt.Errorf("read settings: %w", err)
	}
	return r.settings, nil
}

type reader struct {
	files    Files
	parse    func(line string) (name, value string)
	includes inputlimit.Includes
	settings map[string]string
}

func (r *reader) readAll(paths []string) error {
	for _, path := range paths {
		if err := r.read(path, false); err != nil {
			return err
		}
	}
	return nil
}

func (r *reader) read(path string, optional bool) error {
	content, err := r.files.Read(path)
	if optional && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)) {
		return nil
	}
	if err != nil {
		return err
	}
	if err := r.includes.Enter(path, len(content)); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	defer r.includes.Leave()
	for line := range strings.Lines(string(content)) {
		switch name, value := r.parse(line); name {
		case "":
		case "include", "include_if_exists":
			err = r.read(Resolve(path, value), name == "include_if_exists")
		case "include_dir":
			var paths []string
			if paths, err = r.files.List(Resolve(path, value)); err == nil {
				err = r.readAll(paths)
			}
		default:
			r.settings[name] = value
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// IsInclude reports whether name is an include directive.
func IsInclude(name string) bool {
	return name == "include" || name == "include_if_exists" || name == "include_dir"
}

// Resolve returns the path of a target that file names. A relative target starts in the directory of file.
func Resolve(file, target string) string {
	if filepath.IsAbs(target) {
		return filepath.Clean(target)
	}
	return filepath.Join(filepath.Dir(file), target)
}

// List returns the paths of the files that include_dir includes from dir, in order.
func List(dir string) (paths []string, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if path := filepath.Join(dir, e.Name()); Listed(path) {
			if info, err := os.Stat(path); err != nil || !info.IsDir() { // reading the file reports the error
				paths = append(paths, path)
			}
		}
	}
	return paths, err
}

// Listed reports whether the file at path has a name that include_dir includes.
func Listed(path string) bool {
	return strings.HasSuffix(path, ".conf") && !strings.HasPrefix(filepath.Base(path), ".")
}
