package pgconf

import (
	"fmt"
	"path/filepath"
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
	for name := range strings.SplitSeq(list, ",") {
		name = strings.TrimPrefix(strings.Trim(name, ` "`), "$libdir/")
		if _, missing := FindLibrary(dir, name); missing && filepath.IsAbs(name) {
			return fmt.Errorf("%s names %s, which is missing", setting, name)
		} else if missing {
			return fmt.Errorf("%s names %s, which is not in %s", setting, name, dir)
		}
	}
	return nil
}
