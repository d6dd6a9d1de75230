package drbd

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/prometheus/procfs"

	"github.com/pgproxy/pgproxy/internal/host/volumes"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// ownPrograms are the programs that release the disk in a switchover, together with their child processes.
var ownPrograms = []string{"postgres", "postmaster", "pgproxy"}

// maxNamed limits the number of processes that processesUsing names.
const maxNamed = 10

// mountsBelow names the file systems in the text of /proc/mounts that are mounted within mount.
func mountsBelow(table, mount string) (names []string) {
	for _, m := range volumes.ParseMounts(table) {
		if strings.HasPrefix(m.Point, mount+"/") && len(names) < maxNamed {
			names = append(names, "the mount "+m.Point)
		}
	}
	return names
}

// processesUsing lists the processes and file systems that keep mount busy, or returns "" if there are none. It leaves
// out the programs in except and their descendants. It reads only /proc, and so never accesses the mounted file system.
func processesUsing(mount string, except []string) string {
	inMount := func(link string) bool {
		target, err := os.Readlink(link)
		return err == nil && (target == mount || strings.HasPrefix(target, mount+"/"))
	}
	table, _ := os.ReadFile("/proc/self/mounts")
	names := mountsBelow(string(table), mount)
	pids, _ := pgproc.All() // The result only adds detail to an error.
	for _, pid := range pids {
		if descendsFrom(pid, except) {
			continue
		}
		dir := fmt.Sprint("/proc/", pid)
		links, _ := filepath.Glob(dir + "/fd/*")
		mapped := slices.ContainsFunc(pgproc.Maps(pid), func(m *procfs.ProcMap) bool { return strings.HasPrefix(m.Pathname, mount+"/") })
		if !slices.ContainsFunc(append(links, dir+"/cwd", dir+"/root", dir+"/exe"), inMount) && !mapped {
			continue
		}
		if name := pgproc.Stat(pid).Comm; name != "" && len(names) < maxNamed {
			names = append(names, fmt.Sprintf("%s (%d)", name, pid))
		}
	}
	return strings.Join(names, ", ")
}

// descendsFrom reports whether a process or one of its ancestors runs one of the programs.
func descendsFrom(pid int, programs []string) bool {
	for p := pgproc.Stat(pid); p.PID != 0; p = pgproc.Stat(p.PPID) {
		if slices.Contains(programs, p.Comm) {
			return true
		}
	}
	return false
}
