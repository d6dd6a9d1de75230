package pgproc

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"
)

// read calls a method of procfs.Proc. It returns the zero value if the process has exited or hides the file.
func read[T any](pid int, method func(procfs.Proc) (T, error)) (value T) {
	if p, err := procfs.NewProc(pid); err == nil {
		if v, err := method(p); err == nil {
			return v
		}
	}
	return value
}

// Stat returns /proc/PID/stat (proc_pid_stat(5)). It is zero if the process is unknown.
func Stat(pid int) procfs.ProcStat { return read(pid, procfs.Proc.Stat) }

// CPUTime returns the user and system CPU time of a process.
func CPUTime(s procfs.ProcStat) time.Duration {
	return time.Duration(s.CPUTime() * float64(time.Second))
}

// IO returns the I/O counters of a process and its finished children (proc_pid_io(5)). They are zero if they are unknown.
func IO(pid int) procfs.ProcIO { return read(pid, procfs.Proc.IO) }

// Args returns the command line of a process, without empty arguments at its end. It is empty for a zombie and for a
// process that has exited.
func Args(pid int) []string { return read(pid, procfs.Proc.CmdLine) }

// Maps returns the memory mappings of a process (proc_pid_maps(5)). It returns nil if they are unknown.
func Maps(pid int) []*procfs.ProcMap { return read(pid, procfs.Proc.ProcMaps) }

// Title returns Args as one line. PostgreSQL's child processes replace it with a text such as "postgres: checkpointer".
func Title(pid int) string { return strings.TrimSpace(strings.Join(Args(pid), " ")) }

// Children returns the IDs of a process's children, including zombies.
func Children(parent int) ([]int, error) {
	all, err := All()
	return slices.DeleteFunc(all, func(pid int) bool { return parent == 0 || Stat(pid).PPID != parent }), err
}

// Asleep reports whether a process waits for something other than the disk or a child. If two calls return the same
// number of wakeups, it has not run in between.
func Asleep(pid int) (wakeups uint64, asleep bool) {
	if Stat(pid).State == "S" {
		children, err := Children(pid)
		asleep = err == nil && len(children) == 0
	}
	return read(pid, procfs.Proc.NewStatus).VoluntaryCtxtSwitches, asleep
}

// An OpenFile is a file descriptor of a process.
type OpenFile struct {
	Link string // its entry in /proc
	Path string // the file's path as that process sees it
}

// OpenFiles returns the open files of a process. It returns nil if the process has exited or belongs to another user.
func OpenFiles(pid int) (all []OpenFile) {
	links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	for _, link := range links {
		if path, err := os.Readlink(link); err == nil {
			all = append(all, OpenFile{link, path})
		}
	}
	return all
}

// Writable reports whether the file is open for writing.
func (f OpenFile) Writable() bool {
	info, err := os.Lstat(f.Link)
	return err == nil && info.Mode()&0o200 != 0
}

// Each calls visit for each process of the server in dir whose title contains word.
func Each(dir, word string, visit func(pid int, title string) error) error {
	pids, err := In(dir)
	for _, pid := range pids {
		if title := Title(pid); strings.HasPrefix(title, "postgres: ") && slices.Contains(strings.Fields(title), word) {
			err = errors.Join(err, visit(pid, title))
		}
	}
	return err
}
