package drbd

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/volumes"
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
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		pid := filepath.Base(dir)
		if descendsFrom(pid, except) {
			continue
		}
		links, _ := filepath.Glob(dir + "/fd/*")
		mapped, _ := os.ReadFile(dir + "/maps") // Each line ends with the path of its file.
		if !slices.ContainsFunc(append(links, dir+"/cwd", dir+"/root", dir+"/exe"), inMount) && !strings.Contains(string(mapped), " "+mount+"/") {
			continue
		}
		if name, _ := nameAndParent(pid); name != "" && len(names) < maxNamed {
			names = append(names, fmt.Sprintf("%s (%s)", name, pid))
		}
	}
	return strings.Join(names, ", ")
}

// descendsFrom reports whether a process or one of its ancestors runs one of the programs.
func descendsFrom(pid string, programs []string) bool {
	for name := ""; pid != ""; {
		if name, pid = nameAndParent(pid); slices.Contains(programs, name) {
			return true
		}
	}
	return false
}

// nameAndParent returns the name of a process and the ID of its parent. Both are "" if there is no such process.
func nameAndParent(pid string) (name, parent string) {
	stat, _ := os.ReadFile("/proc/" + pid + "/stat")
	// The format is "PID (NAME) STATE PARENT ...", and the name may contain parentheses.
	_, text, _ := strings.Cut(string(stat), "(")
	end := strings.LastIndex(text, ")")
	if fields := strings.Fields(text[end+1:]); end >= 0 && len(fields) > 1 {
		return text[:end], fields[1]
	}
	return "", ""
}
