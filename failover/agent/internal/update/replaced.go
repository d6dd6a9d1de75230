package update

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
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

// oldLibraries returns the sorted names of the unlinked libraries in the text of /proc/PID/maps. Shared memory is
// unlinked too, but is not executable.
func oldLibraries(maps string) (names []string) {
	for line := range strings.Lines(maps) {
		line, unlinked := strings.CutSuffix(line, deleted+"\n")
		if name := filepath.Base(line); unlinked && strings.Contains(line, " r-xp ") && strings.Contains(name, ".so") {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
