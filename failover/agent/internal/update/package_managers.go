package update

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/prometheus/procfs"
)

// packageManagers are the process names of package managers.
var packageManagers = []string{"apt", "apt-get", "aptitude", "dpkg", "unattended-upgr", "dnf", "yum", "rpm", "zypper"}

// lockFiles are locked while dpkg or rpm installs packages, whichever program drives them.
var lockFiles = []string{"/var/lib/dpkg/lock-frontend", "/var/lib/dpkg/lock", "/var/lib/rpm/.rpm.lock", "/usr/lib/sysimage/rpm/.rpm.lock"}

// PackageManagerRunning reports whether a package manager is at work. The locks also reveal a daemon such as PackageKit,
// and a process that hidepid hides.
func PackageManagerRunning() bool {
	processes, _ := procfs.AllProcs() // If they cannot be listed, the locks remain.
	return slices.ContainsFunc(lockFiles, locked) || slices.ContainsFunc(processes, isPackageManager)
}

// locked reports whether a process has a write lock from fcntl on a file. Only root may open the lockFiles, so it reads
// proc_locks(5). It ignores the device, for which stat gives another number on btrfs and overlayfs.
func locked(path string) bool {
	var stat syscall.Stat_t
	if syscall.Stat(path, &stat) != nil {
		return false
	}
	locks, _ := os.ReadFile("/proc/locks") // If it is hidden, the process names remain.
	for line := range strings.Lines(string(locks)) {
		if f := strings.Fields(line); len(f) > 5 && f[1] != "FLOCK" && f[3] == "WRITE" && strings.HasSuffix(f[5], fmt.Sprintf(":%d", stat.Ino)) {
			return true
		}
	}
	return false
}

// isPackageManager reports whether a process is a package manager. It excludes
// unattended-upgrade-shutdown, which always runs and installs nothing. The kernel truncates that name to the
// same string as unattended-upgrade.
func isPackageManager(process procfs.Proc) bool {
	// The process may have exited, and the name is then empty.
	name, _ := process.Comm()
	if !slices.Contains(packageManagers, name) {
		return false
	}
	command, _ := process.CmdLine()
	// A zombie has an empty command line.
	return len(command) > 0 && !strings.Contains(strings.Join(command, " "), "unattended-upgrade-shutdown")
}
