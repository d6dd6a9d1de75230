package agent

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// settingLine matches a line in the syntax of postgresql.conf: a name, and a value that is quoted or contains
// no spaces (PostgreSQL manual, "Setting Parameters").
var settingLine = regexp.MustCompile(`^\s*([A-Za-z0-9_.-]+)\s*(?:=|\s)\s*(?:'((?:[^'\\]|''|\\.)*)'|([^\s'#]+))\s*(?:#.*)?$`)

var unquote = regexp.MustCompile(`''|\\(.)`)

// parseSetting returns the name and the unquoted value in a line. It returns false if the line has no setting.
func parseSetting(line string) (name, value string, ok bool) {
	m := settingLine.FindStringSubmatch(line)
	if m == nil {
		return "", "", false
	}
	return m[1], m[3] + unquote.ReplaceAllStringFunc(m[2], func(s string) string { return s[1:] }), true
}

// readSettings reads a file in the syntax of postgresql.conf, with all files that it includes. A missing file
// counts as empty. Names are converted to lower case if the file name ends in .conf.
func readSettings(path string) (map[string]string, error) { return readIncluded(path, 0) }

// maxDepth is the maximum nesting depth of included files, the same as in PostgreSQL.
const maxDepth = 10

func readIncluded(path string, depth int) (map[string]string, error) {
	all := make(map[string]string)
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return all, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read settings: %w", err)
	}
	for line := range strings.Lines(string(content)) {
		name, value, ok := parseSetting(strings.TrimRight(line, "\r\n"))
		if !ok {
			// The line is empty, is a comment, or has a syntax error that the server reports itself.
			continue
		}
		if strings.HasSuffix(path, ".conf") {
			name = strings.ToLower(name)
		}
		var files []string
		switch name {
		case "include", "include_if_exists":
			files = []string{resolveRelative(path, value)}
		case "include_dir":
			if files, err = filepath.Glob(filepath.Join(resolveRelative(path, value), "[^.]*.conf")); err != nil {
				return nil, fmt.Errorf("read settings: include_dir %s: %w", value, err)
			}
		default:
			all[name] = value
		}
		for _, f := range files {
			if depth == maxDepth {
				return nil, fmt.Errorf("read settings: includes are nested too deeply at %s", f)
			}
			included, err := readIncluded(f, depth+1)
			if err != nil {
				return nil, err
			}
			maps.Copy(all, included)
		}
	}
	return all, nil
}

// resolveRelative resolves path relative to the directory of file, unless path is absolute.
func resolveRelative(file, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(filepath.Dir(file), path)
}

// isOff reports whether the value of a setting is one of the usual spellings of off.
func isOff(value string) bool {
	return slices.Contains([]string{"off", "false", "no", "0"}, strings.ToLower(value))
}
