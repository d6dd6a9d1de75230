package pgproc

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Stat is a part of /proc/PID/stat (see proc(5)). It is zero if the process is unknown.
type Stat struct {
	State  byte // a letter such as R, S, D or T
	Parent int
	CPU    time.Duration // user and system CPU time
}

// ParseStat parses a line of the form "PID (NAME) STATE ...". NAME may contain any character.
func ParseStat(line string) Stat {
	fields := strings.Fields(line[strings.LastIndexByte(line, ')')+1:])
	if len(fields) < 13 {
		return Stat{}
	}
	const tick = 10 * time.Millisecond // USER_HZ is 100 on all supported architectures
	user, _ := strconv.Atoi(fields[11])
	system, _ := strconv.Atoi(fields[12])
	return Stat{State: fields[0][0], Parent: number(fields[1]), CPU: time.Duration(user+system) * tick}
}

// Asleep reports whether a process waits for something other than the disk or a child. If two calls return the same
// number of wakeups, it has not run in between.
func Asleep(pid int) (wakeups uint64, asleep bool) {
	all, err := All()
	isChild := func(other int) bool { return ParseStat(procFile(other, "stat")).Parent == pid }
	asleep = err == nil && ParseStat(procFile(pid, "stat")).State == 'S' && !slices.ContainsFunc(all, isChild)
	return counter(procFile(pid, "status"), "voluntary_ctxt_switches"), asleep
}

// counter returns the number in the line "key: number" of a text, or 0 if the kernel lacks that counter.
func counter(text, key string) uint64 {
	_, rest, _ := strings.Cut("\n"+text, "\n"+key+":")
	value, _, _ := strings.Cut(rest, "\n")
	n, _ := strconv.ParseUint(strings.TrimSpace(value), 10, 64)
	return n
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
		cmdline, readErr := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		title := strings.TrimRight(string(cmdline), "\x00 ")
		if readErr == nil && strings.HasPrefix(title, "postgres: ") && slices.Contains(strings.Fields(title), word) {
			err = errors.Join(err, visit(pid, title))
		}
	}
	return err
}
