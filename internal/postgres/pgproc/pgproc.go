// Package pgproc finds the processes of a PostgreSQL server from its data directory. It works only on Linux.
package pgproc

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"
)

// In returns the IDs of the PostgreSQL processes whose working directory is dir. Every process of a server
// works in the data directory, even after the postmaster has died. The result excludes zombies and other
// programs, such as an operator's shell. In fails if pgproxy has run out of file descriptors; an error does
// not mean that there are no processes.
func In(dir string) ([]int, error) {
	all, err := All()
	if err != nil {
		return nil, err
	}
	postmaster := postmasterExecutable(dir)
	return slices.DeleteFunc(all, func(pid int) bool {
		process := filepath.Join("/proc", strconv.Itoa(pid))
		link := filepath.Join(process, "cwd")
		cwd, err := os.Readlink(link)
		// Readlink fails if the process belongs to another user or has exited.
		return err != nil || cwd != dir+" (deleted)" && (cwd != dir || !SameFile(link, dir)) || !runsPostgres(process, postmaster)
	}), nil
}

// All returns the IDs of all processes on this machine or in this container.
func All() (pids []int, err error) {
	all, err := procfs.AllProcs()
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	for _, p := range all {
		pids = append(pids, p.PID)
	}
	return pids, nil
}

// MayBePostmaster reports whether a process that In returned may be the postmaster. The postmaster's children
// can be ruled out because they replace their command line with a title such as "postgres: checkpointer".
func MayBePostmaster(pid int) bool {
	args := Args(pid)
	return len(args) > 0 && !strings.HasPrefix(args[0], "postgres: ")
}

// runsPostgres reports whether a process, given by its /proc directory, runs PostgreSQL. The executable's
// name only has to contain "postgres", because packages and forks use names such as .postgres-wrapped and
// postgres.bin. Under an emulator the name is unrelated, so the path in postmaster (from
// postmasterExecutable) also matches.
func runsPostgres(process, postmaster string) bool {
	program, err := os.Readlink(filepath.Join(process, "exe"))
	return err == nil && (strings.Contains(filepath.Base(program), "postgres") || program == postmaster)
}

// postmasterExecutable returns the executable of the process named in dir's postmaster.pid. It returns "" if
// there is no such process, or if its working directory is not dir.
func postmasterExecutable(dir string) string {
	l, err := ReadLockFile(PIDFile(dir))
	process := filepath.Join("/proc", strconv.Itoa(l.PID))
	if err != nil || !SameFile(filepath.Join(process, "cwd"), dir) {
		return ""
	}
	program, err := os.Readlink(filepath.Join(process, "exe"))
	if err != nil {
		return ""
	}
	return program
}

// SameFile reports whether two paths refer to the same file. Comparing names is not enough, because a server
// in a container can have a different directory with the same name.
func SameFile(a, b string) bool {
	one, err := os.Stat(a)
	if err != nil {
		return false
	}
	two, err := os.Stat(b)
	return err == nil && os.SameFile(one, two)
}
