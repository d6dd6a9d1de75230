package update

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
)

// deleted ends the path of an unlinked file in /proc (proc_pid_exe(5)).
const deleted = " (deleted)"

// Replaced reports whether the program of a process has been removed or replaced since the process started.
func Replaced(pid int) bool {
	link := fmt.Sprintf("/proc/%d/exe", pid)
	target, _ := os.Readlink(link) // The process may have exited.
	path, unlinked := strings.CutSuffix(target, deleted)
	if !unlinked {
		return false
	}
	// dpkg puts the same file back if an installation fails. SameFile is false after an error.
	running, _ := os.Stat(link)
	installed, _ := os.Stat(path)
	return !os.SameFile(running, installed)
}

// oldLibraries returns the sorted names of the unlinked libraries among the mappings of a process. Shared memory is
// unlinked too, but is not executable.
func oldLibraries(maps []*procfs.ProcMap) (names []string) {
	for _, m := range maps {
		path, unlinked := strings.CutSuffix(m.Pathname, deleted)
		if name := filepath.Base(path); unlinked && m.Perms.Execute && strings.Contains(name, ".so") {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
