package member

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/pgproc"
)

// NoRestartFile returns the path of the drop-in with which pgproxy init and join keep systemd from restarting a unit.
// Drop-ins apply in the order of their names, and this one must be the last.
func NoRestartFile(unit string) string { return "/etc/systemd/system/" + unit + ".d/zz-pgproxy.conf" }

// serviceGroup matches the control group of a system service in /proc/PID/cgroup.
var serviceGroup = regexp.MustCompile(`(?m):/system\.slice/(?:[^/\n]+\.slice/)*([^/\n]+\.service)$`)

// ServerService returns the system service in which the server of a data directory is running, or "". That may be any
// service, such as cron.service. root is "/" except in tests. It does not ask systemd, because that needs D-Bus or root.
func ServerService(root, dataDirectory string) string {
	lock, _ := pgproc.ReadLockFile(pgproc.PIDFile(dataDirectory)) // A stopped server is in no unit.
	groups, _ := os.ReadFile(filepath.Join(root, "proc", strconv.Itoa(lock.PID), "cgroup"))
	if m := serviceGroup.FindSubmatch(groups); m != nil {
		return string(m[1])
	}
	return ""
}

// ServerUnit is like ServerService, but returns only a service that is named after PostgreSQL.
func ServerUnit(root, dataDirectory string) string {
	if unit := ServerService(root, dataDirectory); strings.HasPrefix(unit, "postgres") {
		return unit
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
