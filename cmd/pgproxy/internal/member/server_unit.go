package member

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"

	"github.com/pgproxy/pgproxy/internal/pgproc"
)

// NoRestartFile returns the path of the drop-in with which pgproxy init and join keep systemd from restarting a unit.
// Drop-ins apply in the order of their names, and this one must be the last.
func NoRestartFile(unit string) string { return "/etc/systemd/system/" + unit + ".d/zz-pgproxy.conf" }

// serverGroup matches the control group of a system service for PostgreSQL in /proc/PID/cgroup. A server in any other
// service, such as cron.service, is not that service's main process.
var serverGroup = regexp.MustCompile(`(?m):/system\.slice/(?:[^/\n]+\.slice/)*(postgres[^/\n]*\.service)$`)

// ServerUnit returns PostgreSQL's own systemd unit if the server of a data directory is running in one, and
// otherwise "". root is "/" except in tests. It does not ask systemd, because that needs D-Bus or root.
func ServerUnit(root, dataDirectory string) string {
	lock, _ := pgproc.ReadLockFile(pgproc.PIDFile(dataDirectory)) // A stopped server is in no unit.
	groups, _ := os.ReadFile(filepath.Join(root, "proc", strconv.Itoa(lock.PID), "cgroup"))
	if m := serverGroup.FindSubmatch(groups); m != nil {
		return string(m[1])
	}
	return ""
}

// unguardedUnit is like ServerUnit, but returns "" if the unit has its NoRestartFile.
func unguardedUnit(root, dataDirectory string) string {
	unit := ServerUnit(root, dataDirectory)
	if _, err := os.Stat(filepath.Join(root, NoRestartFile(unit))); err == nil {
		return ""
	}
	return unit
}
