package local

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
)

// LibraryDirectory is an SQL expression for the directory of PostgreSQL's libraries. It is NULL if the server also
// searches other directories.
const LibraryDirectory = `(SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR' AND current_setting('dynamic_library_path') = '$libdir')`

// FindLibrary looks for a library in dir, the value of LibraryDirectory. It returns the name of its file, or reports
// that it is missing. Both results are zero for a library that may be elsewhere.
func FindLibrary(dir, name string) (file string, missing bool) {
	if name = strings.TrimPrefix(name, "$libdir/"); name == "" || dir == "" || strings.Contains(name, "/") {
		return "", false
	}
	for _, file := range []string{name + ".so", name} {
		if disk.Exists(filepath.Join(dir, file)) {
			return file, false
		}
	}
	return "", true
}

// CheckLibraries returns an error if the list in a setting names a library that is not in dir, the value of
// LibraryDirectory.
func CheckLibraries(setting, list, dir string) error {
	for name := range strings.SplitSeq(list, ",") {
		name = strings.TrimPrefix(strings.Trim(name, ` "`), "$libdir/")
		if _, missing := FindLibrary(dir, name); missing {
			return fmt.Errorf("%s names %s, which is not in %s", setting, name, dir)
		}
	}
	return nil
}
