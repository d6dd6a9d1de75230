package pgconf

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"

	"golang.org/x/sys/unix"
)

// FindLibrary looks for a library as the server does. dir is the directory of PostgreSQL's libraries, or "" if the
// server also searches others. It returns the name of the library's file, or reports that it is missing or unreadable.
// Both results are zero for a library that may be elsewhere.
func FindLibrary(dir, name string) (file string, missing bool) {
	if filepath.IsAbs(name) {
		dir, name = filepath.Split(name)
	}
	if name = strings.TrimPrefix(name, "$libdir/"); name == "" || dir == "" || strings.Contains(name, "/") {
		return "", false
	}
	for _, file := range []string{name + ".so", name} {
		if unix.Access(filepath.Join(dir, file), unix.R_OK) == nil {
			return file, false
		}
	}
	return "", true
}

// CheckLibraries returns an error if the list in a setting names a library that FindLibrary reports as missing.
func CheckLibraries(setting, list, dir string) error {
	for _, name := range Elements(list) {
		if name = strings.TrimPrefix(name, "$libdir/"); name == "" {
			return fmt.Errorf("%s has an empty name", setting)
		}
		if _, missing := FindLibrary(dir, name); missing && filepath.IsAbs(name) {
			return fmt.Errorf("%s names %s, which is missing", setting, name)
		} else if missing {
			return fmt.Errorf("%s names %s, which is not in %s", setting, name, dir)
		}
	}
	return nil
}

// listElement matches one element of a list, which may be quoted like an identifier.
var listElement = regexp.MustCompile(`"((?:[^"]|"")*)"|[^,\s"](?:[^,]*[^,\s])?`)

// Elements splits a list of libraries or directories as the server does. A quoted element may be empty or contain commas.
func Elements(value string) []string { return splitList(value, func(s string) string { return s }) }

// Identifiers is like Elements for a setting such as search_path, whose unquoted elements are folded to lower case.
func Identifiers(value string) []string { return splitList(value, strings.ToLower) }

func splitList(value string, unquoted func(string) string) (all []string) {
	for _, m := range listElement.FindAllStringSubmatch(value, -1) {
		if m[0][0] == '"' {
			all = append(all, strings.ReplaceAll(m[1], `""`, `"`))
		} else {
			all = append(all, unquoted(m[0]))
		}
	}
	return all
}
